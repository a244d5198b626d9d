//! Records an attempt's outcome.

use super::charge::charge;
use super::end_attempt;
use crate::amounts::Amounts;
use crate::error::{CommandRejection, DecideError};
use crate::plan::faults::added_steps_message;
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::effects::assessment;
use crate::rules::functions::adoption;
use crate::rules::steps::added_steps::{AddedStepInfo, add_steps};
use crate::rules::tasks::results;
use crate::rules::{leases, sources, workspace};
use crate::state::event::{ArtifactSummary, Change, LateResult};
use crate::state::outcome::{
    EffectResult, Failure, FailureClass, MESSAGE_BYTES_MAX, Outcome, Success, truncate,
};
use crate::state::record::{Effect, Key, LastAttempt, Record, StepGroup, StepStatus};
use crate::state::view::{Attempt, View};

/// The failure message for a success that arrived after the task began to stop.
const LATE: &str = "it succeeded after the task began to stop; its result is not used";

/// The failure message for a success that arrived after the lease expired.
const LATE_FOR_LEASE: &str = "it succeeded after the lease had ended; its result is not used";

pub(crate) fn decide(
    view: &View,
    at: &Attempt,
    outcome: &Outcome,
    added: &[AddedStepInfo],
    cost: &Amounts,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    if is_already_recorded(view, at, outcome)? {
        return Ok(Decision::unchanged());
    }
    match view.attempt(at) {
        Ok(_) => {}
        Err(halt @ DecideError::Rejected(CommandRejection::Fenced { .. })) => {
            return reject_late_result(view, at, outcome, cost, given)?.ok_or(halt);
        }
        Err(halt) => return Err(halt),
    }
    let claim = view.claim(&at.step)?.ok_or_else(|| running::fenced(at))?;
    let cost = &charge(view, &at.step, claim, outcome, cost)?;
    let success = match outcome {
        Outcome::Succeeded(success) => success,
        Outcome::Failed(failure) => {
            return end_attempt::after_failure(view, &at.step, claim, failure, cost, given);
        }
    };
    if leases::has_expired(view, view.definition(&at.step)?, given.now)? {
        let effect = EffectResult::Confirmed(success.output.clone());
        let failure = Failure { effect, ..Failure::new(FailureClass::Cancelled, LATE_FOR_LEASE) };
        return end_attempt::after_failure(view, &at.step, claim, &failure, cost, given);
    }
    if running::are_attempts_cancelled(view, &at.step)? {
        let effect = EffectResult::Confirmed(success.output.clone());
        let failure = Failure { effect, ..Failure::new(FailureClass::Cancelled, LATE) };
        return end_attempt::after_failure(view, &at.step, claim, &failure, cost, given);
    }
    if workspace::is_outdated(view, at)? {
        let effect = EffectResult::Confirmed(success.output.clone());
        let message = "the workspace changed while the step was running";
        let failure = Failure { effect, ..Failure::new(FailureClass::Retryable, message) };
        return end_attempt::after_failure(view, &at.step, claim, &failure, cost, given);
    }
    if view.definition(&at.step)?.plan.function
        && let Some(ended) = adoption::check_result(view, at, claim, given)?
    {
        return Ok(ended);
    }
    match succeed(view, at, success, added, cost)? {
        Ok(decision) => Ok(decision),
        Err(fault) => {
            let effect = EffectResult::Confirmed(success.output.clone());
            let failure = Failure { effect, ..Failure::new(FailureClass::Permanent, fault) };
            end_attempt::after_failure(view, &at.step, claim, &failure, cost, given)
        }
    }
}

/// Returns true if this outcome was already recorded, and the worker is retrying after a lost
/// response.
///
/// That excludes an attempt that ended for another reason, such as a takeover. It also excludes a
/// running attempt, because a step that failed without an attempt reruns with the same number.
fn is_already_recorded(view: &View, at: &Attempt, outcome: &Outcome) -> Result<bool, DecideError> {
    view.require([Key::Header, Key::Step(at.step.clone()), Key::Definition(at.step.clone())])?;
    view.require([Key::Claim(at.step.clone())])?;
    if view.claim(&at.step)?.is_some_and(|claim| claim.attempt == at.attempt) {
        return Ok(false);
    }
    let state = view.step(&at.step)?;
    let settled =
        matches!(state.status, StepStatus::Succeeded { .. }) && state.attempt == at.attempt;
    let failed = state.failure.as_ref().filter(|failure| failure.attempt == at.attempt);
    Ok(match outcome {
        Outcome::Succeeded(_) => {
            settled
                || failed.is_some_and(|failure| {
                    let is_late = [LATE, LATE_FOR_LEASE].contains(&failure.message.as_str());
                    failure.class == FailureClass::Permanent || is_late
                })
        }
        Outcome::Failed(reported) => {
            let message = truncate(&reported.message, MESSAGE_BYTES_MAX);
            failed.is_some_and(|failure| failure.message == message)
        }
    })
}

/// Records, once, a result that a worker reported after losing its claim. The outcome is discarded,
/// but the cost is counted.
///
/// The report must come from the principal that made the claim. An attempt that its own worker
/// ended has already reported its cost, but reports again when a handler that it left
/// running has returned.
fn reject_late_result(
    view: &View,
    at: &Attempt,
    outcome: &Outcome,
    cost: &Amounts,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let own = |last: &LastAttempt| {
        last.attempt == at.attempt
            && last.epoch == at.epoch
            && last.worker == at.worker
            && last.taken_from.as_ref() == Some(&given.actor)
    };
    let was_left_running = |effect: &Effect| {
        effect.is_running
            && (effect.attempt, &effect.worker) == (at.attempt, &at.worker)
            && effect.principal.as_ref() == Some(&given.actor)
    };
    let state = view.step(&at.step)?;
    let none = Amounts::default();
    let cost = if state.last.as_ref().is_some_and(|last| own(last) && !last.late) {
        cost
    } else if state.effects > 0 && view.effects(&at.step)?.values().any(was_left_running) {
        &none
    } else {
        return Ok(None);
    };
    let class = match outcome {
        Outcome::Succeeded(_) => None,
        Outcome::Failed(failure) => Some(failure.class),
    };
    let assumed = state.last.as_ref().map(|last| last.counted.clone()).unwrap_or_default();
    let (cost_usd_micros, meters) = cost.or(&assumed).split_usd();
    let refused = Change::LateResultRefused(LateResult {
        step: at.step.clone(),
        attempt: at.attempt,
        worker: at.worker.clone(),
        class,
        cost_usd_micros,
        meters,
    });
    Ok(Some(refused.into()))
}

fn succeed(
    view: &View,
    at: &Attempt,
    success: &Success,
    added: &[AddedStepInfo],
    cost: &Amounts,
) -> Result<Result<Decision, String>, DecideError> {
    let definition = view.definition(&at.step)?;
    let round = view.step(&at.step)?.round;
    let claim = view.claim(&at.step)?.ok_or_else(|| running::fenced(at))?;
    let mut decision = Decision::default();
    if !success.added_steps.is_empty() {
        match add_steps(view, definition, &success.added_steps, added)? {
            Ok(addition) => decision = addition,
            Err(faults) => return Ok(Err(added_steps_message(&faults))),
        }
    }
    let output_sha256 = digest(&success.output);
    match assessment::confirmed_with(view, at, &output_sha256)? {
        Ok(confirmed) => decision.changes.extend(confirmed),
        Err(fault) => return Ok(Err(fault)),
    }
    // Undo and `finally` steps clean up; they do not produce the task's result.
    if let (Some(result), StepGroup::Main) = (&success.result, definition.step_group()) {
        results::set(view, Some(&at.step), result, &mut decision)?;
    }
    let mut artifacts = success.artifacts.clone();
    if let Some((saved, diff)) = workspace::save(view, at)? {
        decision.changes.push(saved);
        artifacts.retain(|own| diff.as_ref().is_none_or(|diff| diff.name != own.name));
        artifacts.extend(diff);
    }
    let (cost_usd_micros, meters) = cost.split_usd();
    decision.changes.push(Change::StepSucceeded {
        step: at.step.clone(),
        attempt: at.attempt,
        round,
        worker: claim.worker.clone(),
        build: claim.build.clone(),
        started_at: claim.started_at,
        output_sha256,
        artifacts: artifacts.iter().map(ArtifactSummary::from).collect(),
        cost_usd_micros,
        meters,
        checkpoint: success.checkpoint.clone().or_else(|| definition.plan.checkpoint.clone()),
    });
    decision.changes.extend(leases::withdraw_budget_hold(view, &at.step)?);
    decision.changes.extend(sources::refusal(view, &at.step)?);
    let output = Record::Payload(success.output.clone());
    decision.payloads.push((Key::Output(at.step.clone(), round), output));
    if !artifacts.is_empty() {
        decision.payloads.push((Key::Artifacts(at.step.clone()), Record::Artifacts(artifacts)));
    }
    Ok(Ok(decision))
}
