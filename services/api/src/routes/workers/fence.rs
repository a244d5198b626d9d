//! The claim check and the response that all requests about an attempt share.

use axum::Json;
use standfast_domain::ids::{StepId, TaskId, WorkerId};
use standfast_domain::plan::faults::added_step_faults;
use standfast_domain::state::record::Claim;
use standfast_domain::state::view::Attempt;
use standfast_engine::EngineError;
use standfast_engine::queries::attempts::{require_claimant, step_snapshot};
use standfast_protocol::claims::EndAttemptResponse;
use standfast_protocol::steps::StepState;

use crate::middleware::auth::Caller;
use crate::middleware::extract::PathParams;
use crate::middleware::problems::{ApiError, fenced};
use crate::views::error_details::fault_views;
use crate::{Api, views};

/// The worker, attempt and epoch that a request names, before they are checked.
#[derive(Clone, Copy)]
pub(crate) struct ClaimHolder<'a> {
    pub worker: &'a str,
    pub attempt: u32,
    pub epoch: u32,
}

impl<'a> ClaimHolder<'a> {
    pub(crate) fn new(worker: &'a str, attempt: u32, epoch: u32) -> Self {
        Self { worker, attempt, epoch }
    }
}

/// Parses the attempt of a request and checks that the caller claimed it.
pub(crate) async fn fence(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    holder: ClaimHolder<'_>,
) -> Result<(TaskId, Attempt), ApiError> {
    fence_by(api, caller, path, holder, |_| true).await
}

/// Like [`fence`], but checks only a claim for which `applies` is true.
pub(crate) async fn fence_by(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    holder: ClaimHolder<'_>,
    applies: impl Fn(&Claim) -> bool,
) -> Result<(TaskId, Attempt), ApiError> {
    let (task, at) = named_attempt(path, holder)?;
    require_claimant(api.engine(), &caller.identity, &task, &at, applies).await?;
    Ok((task, at))
}

/// Parses the attempt that a request names, without checking who holds it.
pub(crate) fn named_attempt(
    path: &PathParams,
    holder: ClaimHolder<'_>,
) -> Result<(TaskId, Attempt), ApiError> {
    let ClaimHolder { worker, attempt, epoch } = holder;
    let (task, step) = (path.task()?, path.step()?);
    match WorkerId::new(worker) {
        Ok(worker) => Ok((task, Attempt { step, attempt, epoch, worker })),
        Err(_) => Err(fenced(step, attempt)),
    }
}

/// Reports a missing task or step as a lost claim, so that the worker ends the attempt.
pub(crate) fn found_or_fenced<T>(
    path: &PathParams,
    result: Result<T, EngineError>,
) -> Result<T, ApiError> {
    match result {
        Err(error) if error.is_not_found() => Err(fenced(path.step()?, 0)),
        other => Ok(other?),
    }
}

/// Responds with a step's state, and any errors in the steps that the attempt tried to add.
pub(crate) async fn step_status(
    api: &Api,
    task: &TaskId,
    step: &StepId,
    attempt: u32,
) -> Result<Json<EndAttemptResponse>, ApiError> {
    let step = step_snapshot(api.engine(), task, step).await?;
    let state = step.as_ref().map_or(StepState::Cancelled, views::step::snapshot_state);
    let failure = step.and_then(|step| step.state.failure).filter(|it| it.attempt == attempt);
    let faults = failure.map_or_else(Vec::new, |failure| added_step_faults(&failure.message));
    Ok(Json(EndAttemptResponse { state, errors: fault_views(&faults) }))
}
