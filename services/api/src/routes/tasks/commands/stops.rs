//! Previews a stop, requests it and reports its outcome.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use standfast_domain::state::record::StopMode as Mode;
use standfast_engine::commands::stopping::StopPlanSnapshot;
use standfast_engine::commands::task_control::{StopOutcome, stop_task};
use standfast_engine::queries::children::descendant_totals;
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::stops::{DIGEST_CHARS_MIN, Settlement, StopPlan, StopPlanQuery};
use standfast_protocol::tasks::{StopMode, StopRequest, StopResponse};

use crate::middleware::auth::{AuthorizedJob, AuthorizedTask, required};
use crate::middleware::extract::{self, bad_parameter, check_note};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Hex digits of a whole digest.
const DIGEST_CHARS: usize = 64;

/// Previews a stop, or a stronger stop while one is in progress.
#[utoipa::path(get, path = paths::STOP_PLAN, tag = "tasks",
    params(("id" = String, Path, description = "The task ID"), StopPlanQuery),
    responses((status = 200, body = StopPlan, description = "The preview and its digest")))]
pub(crate) async fn plan(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, .. }): AuthorizedJob<required::View>,
    uri: Uri,
) -> Result<Json<StopPlan>, ApiError> {
    let query: StopPlanQuery = extract::query(&uri)?;
    let plans = api.engine().stop_plans(&records.task, &[mode(query.mode)]).await?;
    let Some(planned) = plans.first() else {
        return Err(ApiError::internal(&"the engine returned no stop preview"));
    };
    Ok(Json(stop_plan_view(&api, &records, planned).await?))
}

async fn stop_plan_view(
    api: &Api,
    base: &TaskRecords,
    planned: &StopPlanSnapshot,
) -> Result<StopPlan, ApiError> {
    let mut plan = views::stop::plan(base, api.engine().now().await?, planned);
    if let Some(below) = tasks_below(api, base).await? {
        plan.text.insert(plan.text.len() - 1, below); // the last line is the command
    }
    Ok(plan)
}

/// Returns the outcome or progress of a stop.
#[utoipa::path(get, path = paths::SETTLEMENT, tag = "tasks",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = Settlement, description = "The state of each affected item")))]
pub(crate) async fn settlement(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, .. }): AuthorizedJob<required::View>,
) -> Result<Json<Settlement>, ApiError> {
    let settlement = api.engine().settlement(&records.task).await?;
    let now = api.engine().now().await?;
    let mut settlement = views::stop::settlement(&records, now, &settlement);
    settlement.text.extend(tasks_below(&api, &records).await?);
    Ok(Json(settlement))
}

/// Describes a task's descendants, if it has any.
async fn tasks_below(api: &Api, base: &TaskRecords) -> Result<Option<String>, ApiError> {
    Ok(descendant_totals(api.engine(), base).await?.map(views::stop::below))
}

/// Stops a task. Idempotent.
///
/// A stronger mode replaces a weaker one while attempts are running. With a digest, the task is
/// stopped only if that preview is still current.
#[utoipa::path(post, path = paths::STOP, tag = "tasks", request_body = StopRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = StopResponse, description = "The stop was accepted")))]
pub(crate) async fn stop(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, caller, .. }): AuthorizedJob<required::Stop>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StopResponse>, ApiError> {
    let request: StopRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let (mode, reason) = (mode(request.mode), request.reason);
    let digest = request.digest.map(read_digest).transpose()?;
    match stop_task(api.engine(), &caller.identity, &records.task, mode, reason, digest).await? {
        StopOutcome::Stopped(stop, state) => Ok(Json(StopResponse {
            id: records.task.to_string(),
            state: views::task::state(state),
            stop: views::task::stop(&stop),
        })),
        StopOutcome::PreviewChanged(preview) => {
            Err(plan_changed_error(&api, &records, &preview).await?)
        }
    }
}

/// Validates a digest or a prefix of one.
fn read_digest(digest: String) -> Result<String, ApiError> {
    let right = (DIGEST_CHARS_MIN..=DIGEST_CHARS).contains(&digest.len())
        && digest.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let message = format!(
        "expected the digest of a stop preview, or at least its first {DIGEST_CHARS_MIN} \
         lowercase hex digits"
    );
    if right { Ok(digest) } else { Err(bad_parameter("/digest", &message)) }
}

async fn plan_changed_error(
    api: &Api,
    base: &TaskRecords,
    planned: &StopPlanSnapshot,
) -> Result<ApiError, ApiError> {
    let detail = "nothing was stopped because the task changed after the preview; preview again \
        and pass the new digest";
    let plan = stop_plan_view(api, base, planned).await?;
    Ok(ApiError::new(ProblemKind::PlanMoved, detail).with_stop_plan(plan))
}

pub(crate) fn mode(mode: StopMode) -> Mode {
    match mode {
        StopMode::Drain => Mode::Drain,
        StopMode::Halt => Mode::Halt,
        StopMode::Undo => Mode::Undo,
    }
}
