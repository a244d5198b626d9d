//! Checks a worker's requests against the stored claim.
//!
//! The domain checks worker, attempt and epoch. The caller must also be the principal that claimed,
//! so that knowing another worker's numbers grants nothing.

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::EffectReporter;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::record::{Claim, Key, Record, StepGroup, StepState};
use standfast_domain::state::view::Attempt;

use crate::queries::records::{read_definition, read_record, read_task_records};
use crate::queries::step_status::StepSnapshot;
use crate::{Engine, EngineError, RequestError};

/// Rejects a caller if another principal holds a claim for which `applies` is true.
///
/// A missing claim is left to the domain, which distinguishes a repeated completion from a late
/// one.
pub async fn require_claimant(
    engine: &Engine,
    caller: &Identity,
    task: &TaskId,
    at: &Attempt,
    applies: impl Fn(&Claim) -> bool,
) -> Result<(), EngineError> {
    if let Some(Record::Claim(claim)) =
        read_record(engine, task, Key::Claim(at.step.clone())).await?
        && applies(&claim)
        && claim.principal != caller.principal
        && !caller.is_admin()
    {
        return Err(CommandRejection::Fenced { step: at.step.clone(), attempt: at.attempt }.into());
    }
    Ok(())
}

/// Lets a caller report a side effect if its attempt recorded the intent or holds the claim. An
/// attempt never changes its principal, so the check cannot become stale.
#[boxed]
pub async fn effect_reporter(
    engine: &Engine,
    caller: &Identity,
    task: &TaskId,
    at: Attempt,
    name: String,
) -> Result<EffectReporter, EngineError> {
    let Attempt { step, attempt, epoch, worker } = at;
    let keys = vec![Key::Claim(step.clone()), Key::Effects(step.clone())];
    let mut found = read_task_records(engine, task, keys).await?;
    let holds = match found.remove(&Key::Claim(step.clone())) {
        Some(Record::Claim(claim)) => {
            claim.attempt == attempt
                && claim.epoch == epoch
                && claim.worker == worker
                && claim.principal == caller.principal
        }
        _ => false,
    };

    let own = match found.remove(&Key::Effects(step.clone())) {
        Some(Record::Effects(effects)) => effects.get(&name).is_some_and(|effect| {
            effect.attempt == attempt
                && effect.worker == worker
                && effect.principal.as_ref() == Some(&caller.principal)
        }),
        _ => false,
    };
    if !holds && !own && !caller.is_admin() {
        return Err(CommandRejection::Fenced { step, attempt }.into());
    }
    Ok(EffectReporter { step, name, attempt, epoch, worker })
}

/// Returns whether the caller's token allows the queue of a step.
#[boxed]
pub async fn is_queue_allowed(
    engine: &Engine,
    caller: &Identity,
    (task, step): &(TaskId, StepId),
) -> Result<bool, RequestError> {
    let Some(allowed) = &caller.ceiling.queues else { return Ok(true) };
    match read_definition(engine, task, step).await {
        Err(RequestError::NotFound(_)) => Ok(false),
        definition => Ok(allowed.contains(&definition?.plan.queue)),
    }
}

/// Reads a step's current status. Returns `None` if its task was removed.
#[boxed]
pub async fn step_snapshot(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
) -> Result<Option<StepSnapshot>, RequestError> {
    let keys = vec![
        Key::Header,
        Key::Step(step.clone()),
        Key::Claim(step.clone()),
        Key::Definition(step.clone()),
    ];
    let mut found = read_task_records(engine, task, keys).await?;
    let claimed = found.remove(&Key::Claim(step.clone())).is_some();
    let (part, needs) = match found.remove(&Key::Definition(step.clone())) {
        Some(Record::Definition(definition)) => (definition.step_group(), definition.needs_count),
        _ => (StepGroup::Main, 0),
    };
    let record = match found.remove(&Key::Step(step.clone())) {
        Some(Record::Step(state)) => state,
        _ => StepState::pending(needs),
    };
    Ok(match found.remove(&Key::Header) {
        Some(Record::Header(header)) => {
            Some(StepSnapshot { header, group: part, state: record, is_claimed: claimed })
        }
        _ => None,
    })
}
