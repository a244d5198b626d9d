//! Finds and compares the requests of effects, so that an operator sees both before deciding.

use serde_json::Value;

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
/// The number of a step's latest attempts, rounds and versions that are searched for a request.
const SEARCHED_MAX: u32 = 16;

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

/// Searches the records of a step, in this task or another, for the request with a digest.
pub(crate) fn find(
    view: &View,
    task: Option<&TaskId>,
    step: &StepId,
    name: &str,
    sha256: &str,
) -> Result<Option<String>, DecideError> {
    let get = |key: Key| view.get(&key_in(task, key));
    let own = [Key::Definition(step.clone()), Key::Step(step.clone())];
    view.require(own.iter().map(|key| key_in(task, key.clone())))?;
    let (Some(Record::Definition(definition)), Some(Record::Step(state))) =
        (get(own[0].clone())?, get(own[1].clone())?)
    else {
        return Ok(None);
    };
    let latest = |last: u32| last.saturating_sub(SEARCHED_MAX)..=last;
    let sent = latest(state.attempt).map(|n| Key::Request(step.clone(), name.to_owned(), n));
    let resolved = latest(state.round).map(|n| Key::Resolution(step.clone(), n));
    let given = latest(state.last_modified_input()).map(|n| Key::ModifiedInput(step.clone(), n));
    let keys = Vec::from_iter(sent.chain(resolved).chain(given));
    view.require(keys.iter().map(|key| key_in(task, key.clone())))?;
    for key in keys {
        let shown = match get(key)? {
            Some(Record::Value(input)) => value_with_digest(&definition.request(input), sha256),
            record => record.and_then(|record| with_digest(record, sha256)),
        };
        if shown.is_some() {
            return Ok(shown);
        }
    }
    let mut version = &**definition;
    for _ in 0..SEARCHED_MAX {
        if let Some(shown) = value_with_digest(&version.request(&version.plan.with), sha256) {
            return Ok(Some(shown));
        }
        let revision = (version.revised > 0).then(|| get(Key::Revision(version.revised)));
        let Some(Some(Record::Revision(revision))) = revision.transpose()? else { break };
        let Some(replaced) = revision.replaced(step) else { break };
        version = &replaced.definition;
    }
    Ok(None)
}

/// Formats a record if it holds the request with a digest.
pub(crate) fn with_digest(record: &Record, sha256: &str) -> Option<String> {
    match record {
        Record::Value(value) | Record::Payload(Payload::Inline(value)) => {
            value_with_digest(value, sha256)
        }
        _ => None,
    }
}

/// Inputs and explicit requests have their digests in different encodings.
fn value_with_digest(value: &Value, sha256: &str) -> Option<String> {
    let is_meant = digest(value) == sha256 || crate::canonical::digest_hex(value) == sha256;
    is_meant.then(|| show(&Payload::Inline(value.clone())))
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
