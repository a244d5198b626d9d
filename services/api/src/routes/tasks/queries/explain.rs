//! Explains a task's state.

use axum::Json;
use axum::extract::State;
use standfast_engine::installation::schedulers;
use standfast_engine::queries::explanation::explain_task;
use standfast_engine::queries::summary::TaskSummary;
use standfast_protocol::explain::{MissingProcess, TaskExplanation};
use standfast_protocol::paths;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::problems::ApiError;
use crate::{Api, DeploymentMode, views};

/// Explains a task's state, side effects and next steps.
#[utoipa::path(get, path = paths::EXPLAIN, tag = "tasks",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = TaskExplanation, description = "The explanation")))]
pub(crate) async fn explain(
    State(api): State<Api>,
    on: AuthorizedTask<required::View>,
) -> Result<Json<TaskExplanation>, ApiError> {
    let facts =
        explain_task(api.engine(), api.live_registry(), &on.caller.identity, on.records).await?;
    let missing = missing_service(&api, &facts.summary).await?;
    views::explain::view(facts, missing).map(Json).map_err(|error| ApiError::internal(&error))
}

/// Returns the process that must be started before the task can make progress.
async fn missing_service(
    api: &Api,
    summary: &TaskSummary,
) -> Result<Option<MissingProcess>, ApiError> {
    if summary.records.header.state.is_final() {
        return Ok(None);
    }
    Ok(match api.deployment() {
        DeploymentMode::Folder { works: true } => None,
        DeploymentMode::Folder { works: false } => Some(MissingProcess::Nobody),
        DeploymentMode::Processes => (schedulers::count_live(api.engine()).await? == 0)
            .then_some(MissingProcess::NoScheduler),
    })
}
