//! Finds and compares the requests of effects, so that an operator sees both before deciding.

use serde_json::Value;

use crate::canonical::digest_hex;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::rules::decision::digest;
use crate::state::hold::ComparedRequests;
use crate::state::ledger::Entry;
use crate::state::outcome::truncate;
use crate::state::record::{Effect, Key, Payload, Record, sender_of};
use crate::state::view::{View, key_in};

/// The number of bytes of a request that a hold or a ledger entry keeps.
const REQUEST_BYTES_MAX: usize = 1024;
/// The number of bytes of each request that a hold's message shows.
const SHOWN_BYTES_MAX: usize = 200;
/// The number of equal bytes that are shown before a difference.
const CONTEXT_BYTES: usize = 60;
/// The number of a step's latest attempts, rounds and inputs that are searched for a request.
const SEARCHED_MAX: u32 = 256;
/// The number of those that are read at a time.
const SEARCHED_PER_READ: usize = 16;

/// Returns the request of a ledger entry, if it is still stored.
pub(crate) fn of_entry(view: &View, entry: &Entry) -> Result<Option<String>, DecideError> {
    for holder in &entry.holders {
        let task = Some(&holder.task).filter(|task| *task != view.task());
        if let found @ Some(_) =
            find(view, task, &holder.step, &holder.name, &entry.request_sha256)?
        {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Searches the records of the task that has sent an effect under a key, if that is another one.
fn of_sender(
    view: &View,
    key: &str,
    name: &str,
    sha256: &str,
) -> Result<Option<String>, DecideError> {
    match sender_of(key).map(|(task, step)| (task, StepId::new(step))) {
        Some((task, Ok(step))) if task != *view.task() => {
            find(view, Some(&task), &step, name, sha256)
        }
        _ => Ok(None),
    }
}

/// Returns the request that a step's own effect was sent with, if it is still stored.
pub(crate) fn of_effect(
    view: &View,
    step: &StepId,
    name: &str,
    effect: &Effect,
) -> Result<Option<String>, DecideError> {
    match effect.sent_request.as_ref().and_then(|sent| sent.shown.clone()) {
        Some(shown) => Ok(Some(shown)),
        None => match find(view, None, step, name, effect.sent_sha256())? {
            None => {
                of_sender(view, &effect.key(view.task(), step, name), name, effect.sent_sha256())
            }
            found => Ok(found),
        },
    }
}

/// Formats the request with a digest, if a step of this task or another still has it.
pub(crate) fn find(
    view: &View,
    task: Option<&TaskId>,
    step: &StepId,
    name: &str,
    sha256: &str,
) -> Result<Option<String>, DecideError> {
    Ok(stored_request(view, task, step, name, sha256)?.map(|it| show(&Payload::Inline(it))))
}

/// Searches the records of a step for the request with a digest. Since it was sent, the step may
/// have got another input from a later round, an operator or a new definition.
pub fn stored_request(
    view: &View,
    task: Option<&TaskId>,
    step: &StepId,
    name: &str,
    sha256: &str,
) -> Result<Option<Value>, DecideError> {
    let owner = task.unwrap_or(view.task());
    view.require([Key::Definition, Key::Step].map(|key| key_in(task, key(step.clone()))))?;
    let (Some(definition), Some(state)) =
        (view.definition_of(owner, step)?, view.state_of(owner, step)?)
    else {
        return Ok(None);
    };
    // Inputs and explicit requests have their digests in different encodings.
    let matching =
        |it: &Value| (digest(it) == sha256 || digest_hex(it) == sha256).then(|| it.clone());
    let latest = |last: u32| (last.saturating_sub(SEARCHED_MAX)..=last).rev();
    let sent = latest(state.attempt).map(|n| Key::Request(step.clone(), name.to_owned(), n));
    let resolved = latest(state.round).map(|n| Key::Resolution(step.clone(), n));
    let given = latest(state.last_modified_input()).map(|n| Key::ModifiedInput(step.clone(), n));
    let keys = Vec::from_iter(resolved.chain(given).chain(sent).map(|key| key_in(task, key)));
    if let found @ Some(_) = matching(&definition.request(&definition.plan.with)) {
        return Ok(found);
    }
    for keys in keys.chunks(SEARCHED_PER_READ) {
        view.require(keys.iter().cloned())?;
        let found = keys.iter().find_map(|key| match view.get(key) {
            Ok(Some(Record::Value(input))) => matching(&definition.request(input)),
            Ok(Some(Record::Payload(Payload::Inline(request)))) => matching(request),
            _ => None,
        });
        if found.is_some() {
            return Ok(found);
        }
    }
    let mut revised = definition.revised;
    while revised > 0
        && let Some(Record::Revision(revision)) = view.get(&key_in(task, Key::Revision(revised)))?
        && let Some(version) = revision.replaced(step).map(|it| &it.definition)
        && version.revised < revised
    {
        if let found @ Some(_) = matching(&version.request(&version.plan.with)) {
            return Ok(found);
        }
        revised = version.revised;
    }
    Ok(None)
}

pub(crate) fn show(request: &Payload) -> String {
    match request {
        Payload::Inline(value) => truncate(&value.to_string(), REQUEST_BYTES_MAX),
        Payload::Blob { bytes, sha256, .. } => format!("({bytes} bytes with digest {sha256})"),
    }
}

impl ComparedRequests {
    /// Describes two requests, starting shortly before their first difference.
    pub fn describe(&self) -> String {
        let Self { earlier, new } = self;
        let earlier = earlier.as_deref().unwrap_or("(no longer stored)");
        let equal = earlier.bytes().zip(new.bytes()).take_while(|(old, new)| old == new).count();
        let is_hidden = earlier != new && equal + CONTEXT_BYTES > SHOWN_BYTES_MAX;
        let start = if is_hidden { new.floor_char_boundary(equal - CONTEXT_BYTES) } else { 0 };
        let cut = if start > 0 { "…" } else { "" };
        let [earlier, new] = [earlier, new].map(|it| truncate(&it[start..], SHOWN_BYTES_MAX));
        format!("Earlier request: {cut}{earlier}. New request: {cut}{new}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_requests_are_shown_from_their_difference() {
        let request = |cents| format!(r#"{{"a":"{}","cents":{cents}}}"#, "é".repeat(300));
        let text = ComparedRequests { earlier: Some(request(10)), new: request(9000) }.describe();
        assert!(text.contains(r#""cents":10}"#) && text.contains(r#""cents":9000}"#), "{text}");
    }
}
