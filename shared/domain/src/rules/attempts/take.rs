//! Lets an operator take over a step and supply its output.
//!
//! ```text
//! ready, running, retrying or out of retries ──(take)─────▶ held as `taken`
//! held as `taken`, or out of retries ──────────(respond)──▶ succeeded
//! ```

use serde_json::Value;

use super::end_attempt;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::Uses;
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::effects::manual;
use crate::rules::steps::transitions;
use crate::rules::{children, stop};
use crate::state::event::Change;
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::state::outcome::{Failure, FailureClass, MESSAGE_BYTES_MAX, Payload, truncate};
use crate::state::record::{Definition, Effect, Effects, Key, StepGroup, StepState, StepStatus};
use crate::state::view::View;

/// Takes over a step and fences any worker that is running it. The worker's result is ignored, but
/// its receipts are still accepted. If an irreversible effect is left uncertain, the step is held
/// for that first.
pub(crate) fn decide(
    view: &View,
    step: &StepId,
    reason: Option<&str>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Claim(step.clone())])?;
    view.require([Key::Step(step.clone()), Key::Definition(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    transitions::require_open(view, definition)?;
    let refuse = |why: &str| {
        let (step, why) = (step.clone(), why.to_owned());
        Err(CommandRejection::StepNotSteerable { step, why }.into())
    };
    let is_work = matches!(definition.plan.uses, Uses::Handler(_));
    if !is_work || definition.step_group() != StepGroup::Main {
        return refuse("only a handler step in `steps` can be taken over");
    }
    match &state.status {
        StepStatus::Ready { .. } | StepStatus::Retrying { .. } => {}
        StepStatus::Held { hold } => match hold.reason {
            HoldReason::Taken if hold.asked.contains(&given.actor.person()) => {
                return Ok(Decision::unchanged());
            }
            HoldReason::Taken | HoldReason::Failures | HoldReason::WorkerDied => {}
            reason => return refuse(&format!("resolve its `{reason}` hold first")),
        },
        StepStatus::Pending => return refuse("its dependencies have not finished"),
        StepStatus::Succeeded { .. } | StepStatus::Failed { .. } | StepStatus::Skipped { .. } => {
            return refuse("it has already finished");
        }
    }
    let why = reason.map_or_else(String::new, |reason| format!(": {reason}"));
    let message = truncate(&format!("taken by {}{why}", given.actor), MESSAGE_BYTES_MAX);
    let (mut changes, mut payloads) = (Vec::new(), Vec::new());
    let mut hold = Hold::new(HoldReason::Taken, message.clone(), given.now);
    hold.asked = vec![given.actor.person()];
    if let Some(claim) = view.claim(step)? {
        let failure = Failure::new(FailureClass::Cancelled, message);
        let cost = running::assumed_cost(definition, claim);
        let ended = end_attempt::end_uncharged(view, step, claim, &failure, &cost, given)?;
        changes = running::mark_taken(view, ended.changes)?;
        payloads = ended.payloads;
        hold = ended.hold.unwrap_or(hold);
    }
    changes.push(Change::StepHeld { step: step.clone(), hold });
    Ok(Decision { changes, payloads })
}

/// Completes a step with the output that an operator supplied.
pub(crate) fn settle(
    view: &View,
    definition: &Definition,
    state: &StepState,
    hold: &Hold,
    output: &Value,
    note: &Option<String>,
) -> Result<Decision, DecideError> {
    let (step, answer) = (&definition.plan.id, Answer::Respond);
    if let Uses::Approval(_) = definition.plan.uses {
        let why = format!("only an approver can approve `{step}`; answer `retry` to ask again");
        return Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
    }
    let effects = match state.effects {
        0 => Effects::new(),
        _ => {
            view.require([Key::Effects(step.clone())])?;
            view.effects(step)?
        }
    };
    if effects.values().any(Effect::is_open) {
        let why = format!(
            "a side effect of step `{step}` is uncertain; answer `happened` or `not_happened` \
             first"
        );
        return Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
    }
    let note = note.as_deref().map(|note| truncate(note, stop::NOTE_BYTES_MAX));
    let reason = hold.reason;
    let mut changes = vec![Change::HoldAnswered { step: Some(step.clone()), reason, answer, note }];
    changes.extend(children::leave(view, step, children::LeaveReason::Skipped)?);
    let output = Payload::Inline(output.clone());
    let Decision { changes: recorded, mut payloads } = manual::record(view, step, &output)?;
    let done = transitions::succeeded(definition, state, output);
    changes.extend(recorded.into_iter().chain(done.changes));
    payloads.extend(done.payloads);
    changes.extend(transitions::unpause(view, step)?);
    Ok(Decision { changes, payloads })
}
