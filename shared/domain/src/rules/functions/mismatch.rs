//! Takes a function back from a build whose code does not make its recorded calls.

use serde_json::Value;

use super::open_calls;
use super::sdk::invalid;
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, JournalChange};
use crate::state::outcome::{Failure, FailureClass, truncate};
use crate::state::record::{Call, Claim, Definition, Incompatibility};
use crate::state::view::View;

/// The number of bytes of a differing value, or of its path, that the hold shows.
const SHOWN_BYTES_MAX: usize = 160;
/// The number of bytes of an error that the hold shows. An SDK's errors end with their remedy.
const ERROR_BYTES_MAX: usize = 640;
/// The number of equal bytes that are shown before a difference.
const CONTEXT_BYTES: usize = 40;

const NOT_REPEATED: &str = "is recorded, but the code did not make it on replay";

/// Ends an attempt that repeated a call with other arguments.
pub(super) fn changed(
    view: &View,
    function: &Definition,
    claim: &Claim,
    id: &StepId,
    input: &Value,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let problem = describe_change(view, &*view.defined_input(view.definition(id)?)?, input)?;
    hand_back(view, function, claim, id, incompatibility(claim, problem), given)
}

/// Ends an attempt that has changed arguments which are not editable.
pub(super) fn not_editable(
    view: &View,
    function: &Definition,
    claim: &Claim,
    id: &StepId,
    old: &Value,
    new: &Value,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let problem = format!(
        "{}. If the recorded result still holds, list the parameter in the step's `editable`, or \
         run `standfast answer keep --waiting replay_mismatch --step {id}`",
        describe_change(view, old, new)?
    );
    hand_back(view, function, claim, id, incompatibility(claim, problem), given)
}

fn describe_change(view: &View, old: &Value, new: &Value) -> Result<String, DecideError> {
    let found = match difference("args", Some(old), Some(new)) {
        // The new arguments are not stored, so readers could not mask them.
        Some(_) if view.header()?.sensitive_in.is_some() => "its arguments differ".to_owned(),
        Some(found) => found,
        None => "its target or prompt differs".to_owned(),
    };
    Ok(format!("changed on replay: {found}"))
}

/// Ends an attempt that did not repeat a call, and may have made another one `instead`.
pub(super) fn missing(
    view: &View,
    function: &Definition,
    claim: &Claim,
    call: &StepId,
    instead: Option<&StepId>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let is_other_build = own_call(view, function, call)?.build != claim.build;
    let is_open_call = is_other_build && !view.step(call)?.is_settled();
    let problem = match is_open_call {
        true => "is open, but the code went on without making it",
        false => NOT_REPEATED,
    };
    let problem = instead.map_or(problem.to_owned(), |new| format!("{problem}; it made `{new}`"));
    let found = Incompatibility { is_open_call, ..incompatibility(claim, problem) };
    hand_back(view, function, claim, call, found, given)
}

/// Ends an attempt that is waiting for a `new` call where the journal has `call`. Its code can
/// reach no open call, whichever results are kept.
pub(super) fn inserted(
    view: &View,
    function: &Definition,
    claim: &Claim,
    call: &StepId,
    new: &StepId,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let is_other_build = own_call(view, function, call)?.build != claim.build;
    if !is_other_build || !view.step(call)?.is_settled() {
        return missing(view, function, claim, call, Some(new), given);
    }
    let open = &view.function(&function.plan.id)?.open;
    view.require_steps(open)?;
    let mut is_open_call = false;
    for id in open {
        is_open_call |= open_calls::must_be_repeated(view, id)?;
    }
    let found = incompatibility(claim, format!("{NOT_REPEATED}; it made `{new}`"));
    hand_back(view, function, claim, call, Incompatibility { is_open_call, ..found }, given)
}

/// Ends the attempt of a build that cannot replay the parent task.
pub(super) fn of_parent(
    view: &View,
    function: &Definition,
    claim: &Claim,
    parent: &TaskId,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let problem =
        format!("was started by task {parent}, which build `{}` cannot replay", claim.build);
    hand_back(view, function, claim, &function.plan.id, incompatibility(claim, problem), given)
}

/// Ends an attempt whose code has raised an error before it reached a recorded call.
pub(super) fn raised(
    view: &View,
    function: &Definition,
    claim: &Claim,
    call: &StepId,
    error: &str,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    own_call(view, function, call)?;
    let error = truncate(error, ERROR_BYTES_MAX);
    let found = incompatibility(claim, format!("was not reached, because the code raised {error}"));
    let found = Incompatibility { is_open_call: !view.step(call)?.is_settled(), ..found };
    hand_back(view, function, claim, call, found, given)
}

/// Ends the attempt of a build other than the one to which the function is pinned.
pub(super) fn pinned(
    view: &View,
    function: &Definition,
    claim: &Claim,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let journal = view.function(&function.plan.id)?;
    if !journal.is_pinned {
        return Ok(None);
    }
    let problem = format!("is on build `{}`, to which the task is pinned", journal.build);
    of_whole_journal(view, function, claim, problem, given)
}

/// Ends the attempt of another build than the function's own, which can replay none of its calls.
pub(super) fn of_whole_journal(
    view: &View,
    function: &Definition,
    claim: &Claim,
    problem: String,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let journal = view.function(&function.plan.id)?;
    if journal.build == claim.build {
        return Ok(None);
    }
    let first = view.journal(&function.plan.id, 0..journal.length.min(1))?;
    let Some(call) = first.into_iter().chain(&journal.open).next() else { return Ok(None) };
    hand_back(view, function, claim, call, incompatibility(claim, problem), given).map(Some)
}

/// Returns a call that an SDK has named, or rejects the request.
pub(super) fn own_call<'v>(
    view: &'v View,
    function: &Definition,
    call: &StepId,
) -> Result<&'v Call, DecideError> {
    view.require_steps([call])?;
    let callers = [Some(function.plan.id.clone()), function.plan.id.cleanup_target()];
    let is_own = |it: &&Definition| callers.iter().flatten().any(|own| Some(own) == it.called_by());
    let found = view.definition(call).ok().filter(is_own).and_then(|it| it.call.as_ref());
    found.ok_or_else(|| invalid(format!("`{call}` is not a call of this function")))
}

fn incompatibility(claim: &Claim, problem: String) -> Incompatibility {
    let (build, attempt) = (claim.build.clone(), claim.attempt);
    Incompatibility { build, attempt, problem, is_open_call: false }
}

/// Leaves the function to other builds. It is [held](super::offers) if none is connected.
fn hand_back(
    view: &View,
    function: &Definition,
    claim: &Claim,
    call: &StepId,
    found: Incompatibility,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (step, call) = (function.plan.id.clone(), call.clone());
    let Incompatibility { build, problem, .. } = &found;
    let message = format!("build `{build}` cannot replay it: call `{call}` {problem}");
    let (failure, cost) = (Failure::new(FailureClass::Cancelled, message), Amounts::default());
    let mut decision = end_attempt::end_without_charge(view, &step, claim, &failure, &cost, given)?;
    let mismatch = JournalChange::Mismatch { step, call, incompatibility: Some(Box::new(found)) };
    decision.changes.insert(0, Change::JournalChanged(mismatch));
    Ok(decision)
}

/// Describes the first difference between two values.
fn difference(path: &str, old: Option<&Value>, new: Option<&Value>) -> Option<String> {
    match (old, new) {
        _ if old == new => None,
        (Some(Value::Object(old)), Some(Value::Object(new))) => old
            .keys()
            .chain(new.keys())
            .find_map(|key| difference(&format!("{path}.{key}"), old.get(key), new.get(key))),
        (Some(Value::Array(old)), Some(Value::Array(new))) => (0..old.len().max(new.len()))
            .find_map(|n| difference(&format!("{path}[{n}]"), old.get(n), new.get(n))),
        _ => {
            let [old, new] = [old, new].map(|it| it.map_or("absent".to_owned(), Value::to_string));
            let equal = old.bytes().zip(new.bytes()).take_while(|(old, new)| old == new).count();
            let start = old.floor_char_boundary(equal.saturating_sub(CONTEXT_BYTES));
            let [path, old, new] =
                [path, &old[start..], &new[start..]].map(|it| truncate(it, SHOWN_BYTES_MAX));
            let cut = if start > 0 { "…" } else { "" };
            Some(format!("`{path}` was {cut}{old} and is now {cut}{new}"))
        }
    }
}
