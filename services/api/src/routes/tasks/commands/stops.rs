//! Stopping: what it would do, doing it, and what it came to.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use standfast_domain::rules::Command;
use standfast_domain::state::record::{Key, StopMode as Mode};
use standfast_engine::ExecutionResult;
use standfast_engine::commands::stopping::{PlannedStop, PlannedStopResult, StopPlanSnapshot};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::stops::{DIGEST_CHARS_MIN, Settlement, StopPlan, StopPlanQuery};
use standfast_protocol::tasks::{StopMode, StopRequest, StopResponse};

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::queries::task_records::TaskRecords;
use crate::{Api, views};

/// Hex digits of a whole digest.
const DIGEST_CHARS: usize = 64;

/// Previews a stop, or a stronger stop while one is in progress.
#[utoipa::path(get, path = paths::STOP_PLAN, tag = "tasks",
    params(("id" = String, Path, description = "The task ID"), StopPlanQuery),
    responses((status = 200, body = StopPlan, description = "The preview and its digest")))]
pub(crate) async fn plan(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    uri: Uri,
) -> Result<Json<StopPlan>, ApiError> {
    let query: StopPlanQuery = extract::query(&uri)?;
    let plans = api.engine().stop_plans(&records.task, &[mode(query.mode)]).await?;
    let Some(planned) = plans.first() else {
        return Err(ApiError::internal(&"one mode gave no plan"));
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
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
) -> Result<Json<Settlement>, ApiError> {
    let settlement = api.engine().settlement(&records.task).await?;
    let now = api.engine().now().await?;
    let mut settlement = views::stop::settlement(&records, now, &settlement);
    settlement.text.extend(tasks_below(&api, &records).await?);
    Ok(Json(settlement))
}

/// Sums up the tasks below one, if its steps have run any.
async fn tasks_below(api: &Api, base: &TaskRecords) -> Result<Option<String>, ApiError> {
    if base.header.children == 0 {
        return Ok(None);
    }
    let below = api.engine().sum_up_below(&base.task, &base.header).await?;
    Ok(Some(views::stop::below(below)))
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
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::Stop>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StopResponse>, ApiError> {
    let request: StopRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let (mode, reason) = (mode(request.mode), request.reason);
    let wants = vec![Key::Header, Key::Gate];
    let actor = caller.principal();
    let done = match request.digest {
        None => {
            let command = Command::Stop { reason, mode };
            api.engine().execute(&records.task, command, actor.clone(), wants).await?
        }
        Some(digest) => {
            let by = PlannedStop { mode, reason, digest: read_digest(digest)? };
            match api.engine().stop_by_plan(&records.task, &by, actor, &wants).await? {
                PlannedStopResult::Stopped(done) => *done,
                PlannedStopResult::PlanChanged(planned) => {
                    return Err(plan_changed_error(&api, &records, &planned).await?);
                }
            }
        }
    };
    answer(&records, done)
}

fn answer(base: &TaskRecords, done: ExecutionResult) -> Result<Json<StopResponse>, ApiError> {
    let (header, gate) = (done.records.header(), done.records.gate());
    let (Ok(header), Ok(gate)) = (header, gate) else {
        return Err(ApiError::internal(&"a stop gave no records"));
    };
    let Some(stop) = gate.stop else {
        return Err(ApiError::internal(&"a stop was taken and is not there"));
    };
    Ok(Json(StopResponse {
        id: base.task.to_string(),
        state: views::task::state(header.state),
        stop: views::task::stop(&stop),
    }))
}

/// Checks how a digest is named: whole, or by enough of its first digits.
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
