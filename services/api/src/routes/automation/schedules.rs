//! Manages schedules. A caller sees its own, and an admin all.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::Value;
use standfast_protocol::limits::{DEFINITION_BYTES_MAX, REQUEST_BYTES_MAX};
use standfast_protocol::paths;
use standfast_protocol::schedules::{
    BackfillRequest, BackfillResponse, DeleteResponse, ScheduleList, ScheduleRequest, ScheduleView,
    ScheduledRun,
};

use crate::Api;
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::views::automation::{run, schedule};

type Response<T> = Result<Json<T>, ApiError>;

/// Lists the schedules.
#[utoipa::path(get, path = paths::SCHEDULES, tag = "schedules",
    responses((status = 200, body = ScheduleList, description = "The schedules")))]
pub(crate) async fn list(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
) -> Response<ScheduleList> {
    let mut list = ScheduleList::default();
    list.schedules =
        api.automation().schedules(&caller.identity).await?.iter().map(schedule).collect();
    Ok(Json(list))
}

/// Reads a schedule.
#[utoipa::path(get, path = paths::SCHEDULE, tag = "schedules",
    params(("name" = String, Path, description = "The schedule's name")),
    responses((status = 200, body = ScheduleView, description = "The schedule")))]
pub(crate) async fn get(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
) -> Response<ScheduleView> {
    Ok(Json(schedule(&api.automation().schedule(&caller.identity, path.name()).await?)))
}

/// Creates or replaces a schedule. Its runs have the caller's permissions. Idempotent.
#[utoipa::path(put, path = paths::SCHEDULE, tag = "schedules", request_body = ScheduleRequest,
    params(("name" = String, Path, description = "The schedule's name")),
    responses((status = 200, body = ScheduleView, description = "The schedule")))]
pub(crate) async fn apply(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Response<ScheduleView> {
    save(&api, &caller, &path, &headers, body, false).await
}

/// Validates a schedule and returns its next run times, without saving it.
#[utoipa::path(post, path = paths::SCHEDULE_PREVIEW, tag = "schedules",
    request_body = ScheduleRequest,
    params(("name" = String, Path, description = "The schedule's name")),
    responses((status = 200, body = ScheduleView, description = "The schedule, if it were saved")))]
pub(crate) async fn preview(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Response<ScheduleView> {
    save(&api, &caller, &path, &headers, body, true).await
}

async fn save(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    headers: &HeaderMap,
    body: Body,
    is_preview: bool,
) -> Response<ScheduleView> {
    let definition: Value = extract::json(headers, body, DEFINITION_BYTES_MAX).await?;
    extract::check_depth(&definition, "")?;
    let creator = caller.creator();
    let automation = api.automation();
    Ok(Json(schedule(
        &automation
            .apply_schedule(&caller.identity, &creator, path.name(), &definition, is_preview)
            .await?,
    )))
}

/// Deletes a schedule. Tasks that it has started continue.
#[utoipa::path(delete, path = paths::SCHEDULE, tag = "schedules",
    params(("name" = String, Path, description = "The schedule's name")),
    responses((status = 200, body = DeleteResponse, description = "The schedule does not exist")))]
pub(crate) async fn remove(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
) -> Response<DeleteResponse> {
    let mut response = DeleteResponse::default();
    response.deleted = api.automation().delete_schedule(&caller.identity, path.name()).await?;
    Ok(Json(response))
}

/// Pauses a schedule. Idempotent.
#[utoipa::path(post, path = paths::SCHEDULE_PAUSE, tag = "schedules",
    params(("name" = String, Path, description = "The schedule's name")),
    responses((status = 200, body = ScheduleView, description = "The schedule is paused")))]
pub(crate) async fn pause(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
) -> Response<ScheduleView> {
    let paused = api.automation().set_schedule_paused(&caller.identity, path.name(), true).await?;
    Ok(Json(schedule(&paused)))
}

/// Resumes a schedule, without catching up. Idempotent.
#[utoipa::path(post, path = paths::SCHEDULE_RESUME, tag = "schedules",
    params(("name" = String, Path, description = "The schedule's name")),
    responses((status = 200, body = ScheduleView, description = "The schedule is not paused")))]
pub(crate) async fn resume(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
) -> Response<ScheduleView> {
    let resumed =
        api.automation().set_schedule_paused(&caller.identity, path.name(), false).await?;
    Ok(Json(schedule(&resumed)))
}

/// Starts a run now, subject to the overlap policy. The schedule may be paused.
#[utoipa::path(post, path = paths::SCHEDULE_TRIGGER, tag = "schedules",
    params(
        ("name" = String, Path, description = "The schedule's name"),
        ("Idempotency-Key" = Option<String>, Header, description = "Makes retries safe"),
    ),
    responses((status = 200, body = ScheduledRun, description = "What became of the run")))]
pub(crate) async fn trigger(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
    headers: HeaderMap,
) -> Response<ScheduledRun> {
    let key = extract::idempotency_key(&headers)?;
    let (of, time, outcome) =
        api.automation().trigger_schedule(&caller.identity, path.name(), key).await?;
    Ok(Json(run(&of, time, &outcome)))
}

/// Starts the runs of a past range, regardless of the overlap policy. Idempotent.
#[utoipa::path(post, path = paths::SCHEDULE_BACKFILL, tag = "schedules",
    request_body = BackfillRequest,
    params(("name" = String, Path, description = "The schedule's name")),
    responses((status = 200, body = BackfillResponse, description = "The runs")))]
pub(crate) async fn backfill(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Response<BackfillResponse> {
    let request: BackfillRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let (from, to) = (&request.from, request.to.as_deref());
    let (of, runs) =
        api.automation().backfill_schedule(&caller.identity, path.name(), from, to).await?;
    let mut response = BackfillResponse::default();
    response.runs = runs.iter().map(|(slot, outcome)| run(&of, *slot, outcome)).collect();
    Ok(Json(response))
}
