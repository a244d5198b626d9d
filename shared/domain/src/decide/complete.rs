//! Takes an attempt's outcome.

use std::collections::BTreeSet;

use super::{
    Decision, DecisionContext, digest, effect, end_attempt, lease, repeated_steps, results, submit,
};
use crate::amounts::Amounts;
use crate::digest::RecordsDigest;
use crate::error::{CommandRejection, DecideError};
use crate::event::{ArtifactSummary, Change, LateResult};
use crate::ids::StepId;
use crate::outcome::{
    EffectResult, Failure, FailureClass, MESSAGE_BYTES_MAX, Outcome, Success, truncate,
};
use crate::plan::faults::added_steps_message;
use crate::plan::{Fault, OnFailure, StepPlan, graph};
use crate::record::{Definition, Dependent, Key, LastAttempt, Record, StepGroup, StepStatus};
use crate::view::{Attempt, View};

/// Steps of a plan, those added later included.
pub const STEPS_MAX: u32 = 10_000;
/// Steps that one outcome may add: they are born in the commit that takes the outcome.
pub const ADDED_MAX: usize = 100;

/// What is recorded of a success that came too late.
const LATE: &str = "it succeeded after the task was told to end; its result is not used";

/// What is recorded of a success that came after the end of the lease.
const LATE_FOR_LEASE: &str = "it succeeded after the lease had ended; its result is not used";

/// What the engine found out about a step that an outcome adds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddedStepInfo {
    /// True if its `with` or `if` holds templates or an expression.
    pub templated: bool,
    /// Steps that its `if` names.
    pub named_in_if: BTreeSet<StepId>,
}

pub(super) fn decide(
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
    let claim = view.claim(&at.step)?.ok_or_else(|| end_attempt::fenced(at))?;
    let success = match outcome {
        Outcome::Succeeded(success) => success,
        Outcome::Failed(failure) => {
            return end_attempt::after_failure(view, &at.step, claim, failure, cost, given);
        }
    };
    if lease::is_over(view, view.definition(&at.step)?, given.now)? {
        let effect = EffectResult::Confirmed(success.output.clone());
        let failure = Failure { effect, ..Failure::new(FailureClass::Cancelled, LATE_FOR_LEASE) };
        return end_attempt::after_failure(view, &at.step, claim, &failure, cost, given);
    }
    if end_attempt::are_attempts_cancelled(view, &at.step)? {
        let effect = EffectResult::Confirmed(success.output.clone());
        let failure = Failure { effect, ..Failure::new(FailureClass::Cancelled, LATE) };
        return end_attempt::after_failure(view, &at.step, claim, &failure, cost, given);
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

/// True if this very outcome was taken before: the answer to it was lost. An attempt that was
/// ended by something else, such as a take-over, was not. Nor was one that runs: a step that has
/// failed without an attempt runs again with the same number.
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
        Outcome::Failed(told) => {
            let message = truncate(&told.message, MESSAGE_BYTES_MAX);
            failed.is_some_and(|failure| failure.message == message)
        }
    })
}

/// Records, once, that an attempt's worker told a result after the attempt was taken from it:
/// its outcome is not used, its cost is. It must come as whom it claimed; and an attempt that
/// its worker ended itself has told its cost.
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
    let state = view.step(&at.step)?;
    if !state.last.as_ref().is_some_and(|last| own(last) && !last.late) {
        return Ok(None);
    }
    let class = match outcome {
        Outcome::Succeeded(_) => None,
        Outcome::Failed(failure) => Some(failure.class),
    };
    let (cost_usd_micros, meters) = cost.split_usd();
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
    let claim = view.claim(&at.step)?.ok_or_else(|| end_attempt::fenced(at))?;
    let mut decision = Decision::default();
    if !success.added_steps.is_empty() {
        match add_steps(view, definition, &success.added_steps, added)? {
            Ok(addition) => decision = addition,
            Err(faults) => return Ok(Err(added_steps_message(&faults))),
        }
    }
    let output_sha256 = digest(&success.output);
    match effect::confirmed_with(view, at, &output_sha256)? {
        Ok(confirmed) => decision.changes.extend(confirmed),
        Err(fault) => return Ok(Err(fault)),
    }
    // Undo and `finally` steps clean up; they do not produce the task's result.
    if let (Some(result), StepGroup::Main) = (&success.result, definition.step_group()) {
        results::set(view, Some(&at.step), result, &mut decision)?;
    }
    let (cost_usd_micros, meters) = cost.split_usd();
    decision.changes.push(Change::StepSucceeded {
        step: at.step.clone(),
        attempt: at.attempt,
        round,
        worker: claim.worker.clone(),
        started_at: claim.started_at,
        output_sha256,
        artifacts: success.artifacts.iter().map(ArtifactSummary::from).collect(),
        cost_usd_micros,
        meters,
        checkpoint: success.checkpoint.clone().or_else(|| definition.plan.checkpoint.clone()),
    });
    decision.changes.extend(lease::withdraw_question(view, &at.step)?);
    let output = Record::Payload(success.output.clone());
    decision.payloads.push((Key::Output(at.step.clone(), round), output));
    if !success.artifacts.is_empty() {
        let artifacts = Record::Artifacts(success.artifacts.clone());
        decision.payloads.push((Key::Artifacts(at.step.clone()), artifacts));
    }
    Ok(Ok(decision))
}

/// Adds steps to the plan: each needs the adding step and may need others that are new or
/// settled. What the adding step's dependents wait for grows by them. Steps that it has added
/// in an earlier round are taken as the same ones.
fn add_steps(
    view: &View,
    by: &Definition,
    then: &[StepPlan],
    added: &[AddedStepInfo],
) -> Result<Result<Decision, Vec<Fault>>, DecideError> {
    let header = view.header()?;
    if by.finally {
        let message = "a `finally` step adds no steps: the plan has ended before it";
        return Ok(Err(vec![fault("/then", message)]));
    }
    if then.len() > ADDED_MAX || header.steps as usize + then.len() > STEPS_MAX as usize {
        let (most, found) = (format!("{ADDED_MAX} at a time and {STEPS_MAX} in all"), then.len());
        let message = format!("expected at most {most}, found {found} more");
        return Ok(Err(vec![fault("/then", message)]));
    }
    view.require(then.iter().map(|step| Key::Definition(step.id.clone())))?;
    view.require(then.iter().map(|step| Key::Step(step.id.clone())))?;
    let new: BTreeSet<&StepId> = then.iter().map(|step| &step.id).collect();
    let mut faults = Vec::new();
    for (n, step) in then.iter().enumerate() {
        if let Some(OnFailure::Redo { step: from, .. }) = &step.on_failure
            && !graph::upstream(then, &step.id).contains(from)
        {
            let message = format!("expected a new step upstream of this one, found `{from}`");
            faults.push(fault(format!("/then/{n}/on_failure/redo"), message));
        }
        for (place, need) in step.needs.iter().enumerate() {
            if new.contains(need) || *need == by.plan.id {
                continue;
            }
            view.require([Key::Definition(need.clone()), Key::Step(need.clone())])?;
            let known = view.get(&Key::Definition(need.clone()))?.is_some();
            if !known || !view.step(need)?.is_settled() {
                let message = format!("expected a new or a settled step, found `{need}`");
                faults.push(fault(format!("/then/{n}/needs/{place}"), message));
            }
        }
    }
    if !faults.is_empty() {
        return Ok(Err(faults));
    }
    // The same steps may have been added in another task, and have sent something there.
    let inheriting = then.iter().filter(|_| by.inherits).map(|step| &step.id);
    view.require(inheriting.clone().cloned().map(Key::Inherited))?;
    let mut inherits = BTreeSet::new();
    for step in inheriting {
        inherits.extend(view.inherited(step)?.map(|_| step));
    }
    let addition = addition(header.order_chunks, by, then, (added, &inherits));
    repeated_steps::split_known_steps(view, by, then, addition)
}

pub(super) fn fault(pointer: impl Into<String>, message: impl Into<String>) -> Fault {
    Fault { pointer: pointer.into(), message: message.into() }
}

fn addition(
    chunk: u32,
    by: &Definition,
    then: &[StepPlan],
    (added, inherits): (&[AddedStepInfo], &BTreeSet<&StepId>),
) -> Decision {
    let new: BTreeSet<&StepId> = then.iter().map(|step| &step.id).collect();
    let inner = |step: &StepPlan| -> Vec<StepId> {
        step.needs.iter().filter(|need| new.contains(need)).cloned().collect()
    };
    let within: Vec<StepPlan> =
        then.iter().map(|step| StepPlan { needs: inner(step), ..step.clone() }).collect();
    let dependents = graph::dependents(&within);
    let mut payloads = Vec::new();
    let mut facts = Vec::new();
    let none = AddedStepInfo::default();
    for (index, step) in within.iter().enumerate() {
        let waiting = dependents.get(&step.id).into_iter().flatten().map(|id| {
            let at = within.iter().position(|other| other.id == *id).unwrap_or(index);
            Dependent {
                step: id.clone(),
                needs: count(within[at].needs.len()),
                tolerant: added.get(at).unwrap_or(&none).named_in_if.contains(&step.id),
            }
        });
        let base = Definition {
            plan: StepPlan { needs: Vec::new(), ..step.clone() },
            needs_count: 0,
            dependents: Vec::new(),
            dependents_chunks: 0,
            finally: false,
            added_by: Some(by.plan.id.clone()),
            redo: submit::redo_set(&within, step),
            undo_of: None,
            templated: added.get(index).unwrap_or(&none).templated,
            effects_allowed: by.effects_allowed.clone(),
            approve: by.approve.clone(),
            inherits: inherits.contains(&step.id),
        };
        let mut needs = then[index].needs.clone();
        if !needs.contains(&by.plan.id) {
            needs.insert(0, by.plan.id.clone());
        }
        let base = Definition { needs_count: count(needs.len()), ..base };
        payloads.extend(submit::definition_records(base, &needs, waiting.collect()));
        facts.push((step.id.clone(), count(step.needs.len())));
    }
    let definitions_sha256 = RecordsDigest::of(&payloads);
    let names: Vec<StepId> = then.iter().map(|step| step.id.clone()).collect();
    payloads.push((Key::Order(chunk), Record::Names(names)));
    let added = Change::StepsAdded { by: by.plan.id.clone(), steps: facts, definitions_sha256 };
    Decision { changes: vec![added], payloads }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).expect("fewer than the limit of steps")
}
