//! Holds a function whose code no longer makes its recorded calls.

use serde_json::Value;

use super::sdk::invalid;
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::StepPlan;
use crate::rules::attempts::end_attempt;
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, JournalChange};
use crate::state::hold::{Hold, HoldReason};
use crate::state::outcome::{Failure, FailureClass, truncate};
use crate::state::record::{Claim, Definition, Delta};
use crate::state::view::View;

/// The number of bytes of a differing value, or of its path, that the hold shows.
const SHOWN_BYTES_MAX: usize = 160;
/// The number of equal bytes that are shown before a difference.
const CONTEXT_BYTES: usize = 40;

/// Holds a function that repeated a call with other arguments.
pub(super) fn changed(
    view: &View,
    function: &Definition,
    claim: &Claim,
    plan: &StepPlan,
    delta: &Option<Delta>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (id, recorded) = (&plan.id, view.definition(&plan.id)?);
    let input = delta.clone().map_or(Ok(plan.with.clone()), |delta| view.expand(delta))?;
    let found = difference("args", Some(&*view.defined_input(recorded)?), Some(&input));
    let found = found.unwrap_or_else(|| "its target or prompt differs".to_owned());
    hold(view, function, claim, id, &format!("changed on replay: {found}"), given)
}

/// Holds a function that did not repeat a call.
pub(super) fn missing(
    view: &View,
    function: &Definition,
    claim: &Claim,
    call: &StepId,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require_steps([call])?;
    let callers = [Some(function.plan.id.clone()), function.plan.id.cleanup_target()];
    let caller = view.definition(call).ok().and_then(Definition::called_by);
    if !callers.iter().flatten().any(|own| Some(own) == caller) {
        return Err(invalid(format!("`{call}` is not a call of this function")));
    }
    hold(view, function, claim, call, "is recorded, but the code did not make it on replay", given)
}

fn hold(
    view: &View,
    function: &Definition,
    claim: &Claim,
    call: &StepId,
    problem: &str,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (task, step) = (view.task(), function.plan.id.clone());
    if function.finally {
        // An ending task cannot be rewound, so there is nothing to wait for.
        let message = format!(
            "the cleanup could not run, because the code no longer makes call `{call}` as it was \
             recorded; release the task's resources manually"
        );
        let failure = Failure::new(FailureClass::Permanent, message);
        return end_attempt::after_failure(
            view,
            &step,
            claim,
            &failure,
            &Amounts::default(),
            given,
        );
    }
    let message = format!(
        "call `{call}` {problem}. The code has changed or is not deterministic. To run the current \
         code from that call, use `standfast rewind {task}/{call}`"
    );
    let failure = Failure::new(FailureClass::Cancelled, &message);
    Ok(Decision::from(vec![
        running::attempt_failed(&step, claim, &failure, &Amounts::default(), false),
        Change::JournalChanged(JournalChange::Mismatch { step: step.clone(), call: call.clone() }),
        Change::StepHeld { step, hold: Hold::new(HoldReason::ReplayMismatch, message, given.now) },
    ]))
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
