//! Handles attempts that failed, expired or were handed back.

use super::running::{assumed_cost, attempt_failed, is_closing, mark_taken};
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::{OnFailure, Uses};
use crate::queries::results::step_failure_reason;
use crate::retry;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::effects::assessment;
use crate::rules::effects::assessment::EffectAssessment;
use crate::rules::effects::holds;
use crate::rules::effects::undo;
use crate::rules::leases;
use crate::rules::rewind::redo;
use crate::rules::steps::transitions;
use crate::rules::steps::transitions::ReadyReason;
use crate::state::event::Change;
use crate::state::hold::{Hold, HoldReason};
use crate::state::outcome::{Failure, FailureClass, MESSAGE_BYTES_MAX, truncate};
use crate::state::record::{Claim, Definition, Gate, Key, StepGroup, StepState};
use crate::state::view::{Attempt, View};
use crate::time::{Span, Time};

/// Ends an attempt without charging it. The step is ready again immediately, unless one of its
/// effects is uncertain.
pub(crate) fn hand_back(
    view: &View,
    at: &Attempt,
    why: &str,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.attempt(at)?;
    let Some(claim) = view.claim(&at.step)? else { return Ok(Decision::unchanged()) };
    let failure = Failure::new(FailureClass::Cancelled, format!("handed back: {why}"));
    end_without_charge(view, &at.step, claim, &failure, &Amounts::default(), given)
}

/// Holds a ready step, and ends its attempt without charging it. A hold for an effect of that
/// attempt takes precedence.
pub(crate) fn hold(
    view: &View,
    step: &StepId,
    hold: crate::state::hold::Hold,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let failure = Failure::new(FailureClass::Cancelled, hold.message.clone());
    let held = Change::StepHeld { step: step.clone(), hold };
    let Some(claim) = view.claim(step)? else { return Ok(held.into()) };
    let mut decision = end_without_charge(view, step, claim, &failure, &Amounts::default(), given)?;
    if let Some(last @ (Change::StepReady { .. } | Change::RetryScheduled { .. })) =
        decision.changes.last_mut()
    {
        *last = held;
    }
    Ok(decision)
}

/// Ends an attempt without charging it. Unless the task is ending, the step is ready again
/// immediately. It waits if an effect may still be in flight, if an operator must resolve one, or
/// if the failure has a `retry_after`.
pub(crate) fn end_without_charge(
    view: &View,
    step: &StepId,
    claim: &Claim,
    failure: &Failure,
    cost: &Amounts,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let after = end_uncharged(view, step, claim, failure, cost, given)?;
    let (mut changes, payloads) = (after.changes, after.payloads);
    if is_closing(&view.header()?.phase) {
        return Ok(Decision { changes, payloads });
    }
    let state = view.step(step)?;
    let next = StepState { attempt: state.attempt + 1, ..state.into_owned() };
    let (definition, step) = (view.definition(step)?, step.clone());
    let retry_at = failure.retry_after.map(|span| given.now.after(span));
    let not_before = after.not_before.max(retry_at).filter(|due| *due > given.now);
    changes.push(match (after.hold, not_before) {
        (Some(hold), _) => Change::StepHeld { step, hold },
        (None, Some(due)) => Change::RetryScheduled { step, due },
        (None, None) => {
            transitions::ready(view, definition, &next, given.now, ReadyReason::NextAttempt)?
        }
    });
    Ok(Decision { changes, payloads })
}

/// Ends an attempt without charging it, and returns how its effects constrain the next attempt.
pub(crate) fn end_uncharged(
    view: &View,
    step: &StepId,
    claim: &Claim,
    failure: &Failure,
    cost: &Amounts,
    given: &DecisionContext,
) -> Result<EffectAssessment, DecideError> {
    let mut after = assessment::assess_effects(view, step, claim, failure, given)?;
    after.changes.push(attempt_failed(step, claim, failure, cost, false));
    Ok(after)
}

/// Expires the claim of an unresponsive worker.
pub(crate) fn expire(
    view: &View,
    step: &StepId,
    attempt: u32,
    proven: bool,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Claim(step.clone())])?;
    view.require([Key::Step(step.clone()), Key::Definition(step.clone())])?;
    let Some(claim) = view.claim(step)?.filter(|claim| claim.attempt == attempt) else {
        return Ok(Decision::unchanged());
    };
    if !proven && claim.expires_at > given.now {
        return Ok(Decision::unchanged()); // it was renewed
    }
    let failure = if proven { silence(claim) } else { expiry(claim) };
    let definition = view.definition(step)?;
    let cost = assumed_cost(definition, claim);
    let Decision { changes, payloads } = after_failure(view, step, claim, &failure, &cost, given)?;
    Ok(Decision { changes: mark_taken(view, changes)?, payloads })
}

/// Returns the failure for an expired claim: the worker stopped responding, or ignored a timeout.
fn expiry(claim: &Claim) -> Failure {
    if !claim.is_renewal_capped() {
        return silence(claim);
    }
    let silent = claim.heartbeat_deadline().is_some_and(|silent| silent <= claim.ends_at);
    let message = match claim.heartbeat.filter(|_| silent) {
        Some(most) => format!("the handler reported no progress for {most}"),
        None => "the attempt timed out".to_owned(),
    };
    let message = format!("{message}, and worker {} did not stop it", claim.worker);
    Failure::new(FailureClass::Timeout, message)
}

fn silence(claim: &Claim) -> Failure {
    let message = format!(
        "worker {} stopped responding; its last heartbeat was at {}",
        claim.worker,
        crate::time::Time(claim.expires_at.0 - claim.length.0.cast_signed()).rfc3339()
    );
    Failure::new(FailureClass::Lost, message)
}

/// Decides what follows a failed attempt: a retry, a hold or the failure policy. Nothing follows if
/// the task is ending.
pub(crate) fn after_failure(
    view: &View,
    step: &StepId,
    claim: &Claim,
    failure: &Failure,
    cost: &Amounts,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let header = view.header()?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    if leases::has_expired(view, definition, given.now)? {
        // The expired lease forced the attempt to end, so the step is not charged for it.
        return end_without_charge(view, step, claim, failure, cost, given);
    }
    let ending = is_closing(&header.phase);
    let mut failed = attempt_failed(step, claim, failure, cost, !ending);
    let aftermath = assessment::assess_effects(view, step, claim, failure, given)?;
    let (mut changes, mut payloads) = (aftermath.changes, aftermath.payloads);
    if ending {
        if let Change::AttemptFailed { class, .. } = &mut failed {
            *class = FailureClass::Cancelled;
        }
        changes.push(failed);
        return Ok(Decision { changes, payloads });
    }
    changes.push(failed);
    let step = step.clone();
    if let Some(hold) = aftermath.hold {
        changes.push(Change::StepHeld { step, hold });
        return Ok(Decision { changes, payloads });
    }
    let after =
        StepState { attempt: state.attempt + 1, charged: state.charged + 1, ..state.into_owned() };
    let counted = shift_for_pauses(&after, &view.gate()?, given.now);
    let (task, now) = (view.task(), given.now);
    if let Some(at) = retry::next_attempt_at(task, definition, &counted, failure, now, given.jitter)
        && !transitions::is_abandoned(view, definition)?
    {
        let at = aftermath.not_before.map_or(at, |not_before| at.max(not_before));
        changes.push(match at <= given.now {
            true => {
                transitions::ready(view, definition, &after, given.now, ReadyReason::NextAttempt)?
            }
            false => Change::RetryScheduled { step, due: at },
        });
        return Ok(Decision { changes, payloads });
    }
    if let Some(hold) = aftermath.uncertain_hold {
        changes.push(Change::StepHeld { step, hold }); // no attempt is left to check the effect
        return Ok(Decision { changes, payloads });
    }
    let rest =
        apply_failure_policy(view, definition, &after, failure, FailureSource::Attempt, given)?;
    changes.extend(rest.changes);
    payloads.extend(rest.payloads);
    Ok(Decision { changes, payloads })
}

/// Returns a step's state with its timestamps shifted by the time that the task has been paused.
fn shift_for_pauses(state: &StepState, gate: &Gate, now: Time) -> StepState {
    let still = Span(gate.total_paused_ms(now).saturating_sub(state.paused_ms));
    StepState {
        first_ready_at: state.first_ready_at.map(|at| at.after(still)),
        give_up_at: state.total_deadline(gate, now),
        ..state.clone()
    }
}

/// Fails a step that timed out while no attempt was running. If an effect of an earlier attempt is
/// uncertain, the step is held for an operator instead, since no attempt is left to check it.
pub(crate) fn fail_timed_out(
    view: &View,
    definition: &Definition,
    state: &StepState,
    message: &str,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let step = &definition.plan.id;
    if let Some(hold) = holds::uncertain_hold(view, step, state, given.now)? {
        return Ok(Change::StepHeld { step: step.clone(), hold }.into());
    }
    fail_permanently(view, definition, state, FailureClass::Timeout, message, given)
}

/// Fails a step permanently without an attempt.
pub(crate) fn fail_permanently(
    view: &View,
    definition: &Definition,
    state: &StepState,
    class: FailureClass,
    message: &str,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    fail_without_attempt(view, definition, state, &Failure::new(class, message), given)
}

/// Like [`fail_permanently`], for a failure that may have error details.
pub(crate) fn fail_without_attempt(
    view: &View,
    definition: &Definition,
    state: &StepState,
    failure: &Failure,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    apply_failure_policy(view, definition, state, failure, FailureSource::Step, given)
}

/// Whether a step's final failure was reported by an attempt, or occurred without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailureSource {
    Attempt,
    Step,
}

/// Applies `on_failure` to a step's final failure.
fn apply_failure_policy(
    view: &View,
    definition: &Definition,
    state: &StepState,
    failure: &Failure,
    source: FailureSource,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let step = definition.plan.id.clone();
    let message = truncate(&failure.message, MESSAGE_BYTES_MAX);
    let failed = Change::StepFailed {
        step: step.clone(),
        class: failure.class,
        message: message.clone(),
        unattempted: source == FailureSource::Step,
        error: failure.error.clone().filter(|_| source == FailureSource::Step),
    };
    match definition.step_group() {
        StepGroup::Main => {}
        StepGroup::Undo => {
            return Ok(undo::hold_failed_undo(view, definition, &message, given).into());
        }
        StepGroup::Finally => return Ok(failed.into()),
    }
    let reason = match failure.class {
        FailureClass::Lost => HoldReason::WorkerDied,
        FailureClass::Retryable
        | FailureClass::Permanent
        | FailureClass::RateLimited
        | FailureClass::Timeout
        | FailureClass::Cancelled
        | FailureClass::Rejected => HoldReason::Failures,
    };
    let unapproved = matches!(definition.plan.uses, Uses::Approval(_));
    let stalls_calls = state.function.as_ref().is_some_and(|it| !it.inline.is_empty());
    let hold = Hold { unapproved, stalls_calls, ..Hold::new(reason, message.clone(), given.now) };
    let held = Change::StepHeld { step: step.clone(), hold };
    let usual = match definition.plan.on_failure {
        Some(_) => None,
        None if transitions::is_abandoned(view, definition)? => Some(OnFailure::Continue),
        None => transitions::raised(definition, failure.class)
            .or(transitions::usual_failure_policy(view.header()?)),
    };
    match definition.plan.on_failure.as_ref().or(usual.as_ref()) {
        Some(OnFailure::Continue) => Ok(failed.into()),
        Some(OnFailure::Fail) => {
            let reason = truncate(&step_failure_reason(&step, &message), MESSAGE_BYTES_MAX);
            Ok(vec![failed, Change::TaskFailing { reason }].into())
        }
        Some(OnFailure::Pause) => {
            let message = format!("step `{step}` failed with `on_failure: pause`");
            let by = Some(step);
            let pause = Hold { by, ..Hold::new(HoldReason::Paused, message, given.now) };
            Ok(vec![held, Change::TaskHeld { hold: pause }].into())
        }
        Some(OnFailure::Redo { step: from, max }) if state.redo_count < *max => {
            redo::open_round(view, definition, from, failure)
        }
        Some(OnFailure::Redo { .. }) | None => Ok(held.into()),
    }
}
