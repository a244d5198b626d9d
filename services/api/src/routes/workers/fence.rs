//! What all calls of an attempt's holder share: the fence before, and the step's state after.
//!
//! Whoever holds an attempt names it by worker, attempt and epoch; the engine checks that
//! fence. On top of it the caller must be the principal that claimed, so that knowing another
//! worker's numbers gives nothing.

use axum::Json;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId, WorkerId};
use standfast_domain::plan::faults::added_step_faults;
use standfast_domain::state::record::{Claim, Key, Record, StepGroup, StepState as Stored};
use standfast_domain::state::view::Attempt;
use standfast_engine::EngineError;
use standfast_protocol::claims::EndAttemptResponse;
use standfast_protocol::steps::StepState;

use crate::middleware::auth::Caller;
use crate::middleware::extract::PathParams;
use crate::middleware::problems::{ApiError, fault_views};
use crate::routes::tasks::queries::task_records;
use crate::{Api, views};

/// Makes the fence of a call, after checking that the caller is who claimed. A claim that is
/// gone is left to the engine, which knows a repeated completion from a late one.
pub(crate) async fn fence(
    api: &Api,
    caller: &Caller,
    place: &PathParams,
    holder: (&str, u32, u32),
) -> Result<(TaskId, Attempt), ApiError> {
    fence_by(api, caller, place, holder, |_| true).await
}

/// Makes the fence of a call against those claims that are meant.
pub(crate) async fn fence_by(
    api: &Api,
    caller: &Caller,
    place: &PathParams,
    holder: (&str, u32, u32),
    meant: impl Fn(&Claim) -> bool,
) -> Result<(TaskId, Attempt), ApiError> {
    let (task, at) = named_attempt(place, holder)?;
    let key = Key::Claim(at.step.clone());
    let found = task_records::read_task_records(api.engine(), &task, vec![key]).await?;
    if let Some(Record::Claim(claim)) = found.into_values().next()
        && meant(&claim)
        && claim.principal != *caller.principal()
        && !caller.is_admin()
    {
        return Err(CommandRejection::Fenced { step: at.step, attempt: at.attempt }.into());
    }
    Ok((task, at))
}

/// Parses the attempt that a request names, without checking who holds it.
pub(crate) fn named_attempt(
    path: &PathParams,
    (worker, attempt, epoch): (&str, u32, u32),
) -> Result<(TaskId, Attempt), ApiError> {
    let (task, step) = (path.task()?, path.step()?);
    match WorkerId::new(worker) {
        Ok(worker) => Ok((task, Attempt { step, attempt, epoch, worker })),
        Err(_) => Err(CommandRejection::Fenced { step, attempt }.into()),
    }
}

/// What names no task or step is over for a worker: it must end, as if it were fenced.
pub(crate) fn found_or_fenced<T>(
    place: &PathParams,
    result: Result<T, EngineError>,
) -> Result<T, ApiError> {
    match result {
        Err(EngineError::Refused(
            CommandRejection::TaskNotFound(_) | CommandRejection::StepNotFound(_),
        )) => Err(CommandRejection::Fenced { step: place.step()?, attempt: 0 }.into()),
        other => Ok(other?),
    }
}

/// Says where a step stands now, and what was wrong with the steps that the attempt tried to add.
pub(crate) async fn step_status(
    api: &Api,
    task: &TaskId,
    step: &StepId,
    attempt: u32,
) -> Result<Json<EndAttemptResponse>, ApiError> {
    let keys = vec![
        Key::Header,
        Key::Step(step.clone()),
        Key::Claim(step.clone()),
        Key::Definition(step.clone()),
    ];
    let mut found = task_records::read_task_records(api.engine(), task, keys).await?;
    let claimed = found.remove(&Key::Claim(step.clone())).is_some();
    let (part, needs) = match found.remove(&Key::Definition(step.clone())) {
        Some(Record::Definition(definition)) => (definition.step_group(), definition.needs_count),
        _ => (StepGroup::Main, 0),
    };
    let record = match found.remove(&Key::Step(step.clone())) {
        Some(Record::Step(state)) => state,
        _ => Stored::pending(needs),
    };
    let state = match found.remove(&Key::Header) {
        Some(Record::Header(header)) => views::step::state(&header.phase, part, &record, claimed),
        _ => StepState::Cancelled, // the task was removed meanwhile
    };
    let failure = record.failure.as_ref().filter(|failure| failure.attempt == attempt);
    let faults = failure.map_or_else(Vec::new, |failure| added_step_faults(&failure.message));
    Ok(Json(EndAttemptResponse { state, errors: fault_views(&faults) }))
}
