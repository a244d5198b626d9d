//! Lists builds and the open functions on them, and replays a function against other code.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use serde_json::json;
use standfast_domain::commit::batch::trial::{Trial, TrialVerdict};
use standfast_domain::ids::Build;
use standfast_domain::rules::functions::FunctionAction;
use standfast_domain::time::Time;
use standfast_engine::queries::builds::{self, BuildStatus, BuildSummary};
use standfast_protocol::builds::{
    BuildList, BuildView, FunctionPage, FunctionQuery, Mismatch, OpenFunction, ReplayRequest,
    ReplayResponse,
};
use standfast_protocol::limits::COMPLETE_BYTES_MAX;
use standfast_protocol::paths;

use super::claims::claim_view;
use super::functions::{other_action, raw_call, sdk_support, sync_response};
use crate::Api;
use crate::middleware::auth::{Authorized, AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;

/// Enough to repeat and then cancel the most open calls that a function can have.
const REQUESTS_MAX: usize = 200;

/// Lists the builds, with the number of tasks that each still has.
#[utoipa::path(get, path = paths::BUILDS, tag = "workers", operation_id = "builds",
    responses((status = 200, body = BuildList, description = "The builds")))]
pub(crate) async fn list(
    State(api): State<Api>,
    _: Authorized<required::List>,
) -> Result<Json<BuildList>, ApiError> {
    let mut list = BuildList::default();
    let found = builds::summarize_builds(api.engine(), api.registry()).await?;
    list.builds = found.into_iter().map(build_view).collect();
    Ok(Json(list))
}

fn build_view(BuildSummary { build, record, status, workers, count }: BuildSummary) -> BuildView {
    let mut view = BuildView::default();
    (view.build, view.status) = (build.to_string(), status.as_str().to_owned());
    (view.tasks, view.has_more_tasks) = (count.functions, count.is_capped);
    view.workers = u32::try_from(workers).unwrap_or(u32::MAX);
    view.draining =
        record.has_conflict && matches!(status, BuildStatus::Needed | BuildStatus::SafeToStop);
    view.first_seen = record.first_seen.map(Time::rfc3339);
    view
}

/// Lists the open functions, including those of child tasks.
#[utoipa::path(get, path = paths::FUNCTIONS, tag = "workers", params(FunctionQuery),
    responses((status = 200, body = FunctionPage, description = "A page of functions")))]
pub(crate) async fn open_functions(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<FunctionPage>, ApiError> {
    let query: FunctionQuery = extract::query(&uri)?;
    let scope = CursorScope::new(&json!(["functions", query.build]));
    let build = parse_build("?build", query.build)?;
    let from = query.cursor.map(|cursor| scope.position(&cursor)).transpose()?;
    let found =
        builds::open_functions(api.engine(), &caller.identity, build.as_ref(), from).await?;
    let mut page = FunctionPage::default();
    page.functions = found.functions.into_iter().map(function_view).collect();
    (page.hidden, page.next_cursor) = (found.hidden, found.next.map(|next| scope.cursor(&next)));
    Ok(Json(page))
}

fn function_view(found: builds::OpenFunction) -> OpenFunction {
    let builds::OpenFunction { task, parent, plan, state } = found;
    let mut view = OpenFunction::default();
    view.parent = parent.map(|it| it.to_string());
    (view.task, view.step) = (task.to_string(), plan.id.to_string());
    (view.function, view.queue) = (plan.uses.as_str().to_owned(), plan.queue.to_string());
    (view.build, view.pinned) = (state.build.to_string(), state.is_pinned);
    let mismatch = state.incompatibility.zip(state.mismatch);
    view.mismatch = mismatch.map(|(found, call)| Mismatch::new(&found.build, call, &found.problem));
    view
}

fn parse_build(field: &str, build: Option<String>) -> Result<Option<Build>, ApiError> {
    build.map(Build::new).transpose().map_err(|error| bad_parameter(field, error.to_string()))
}

/// Decides whether a build could take a function over. Changes nothing.
#[utoipa::path(post, path = paths::REPLAY, tag = "steps", request_body = ReplayRequest,
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The function's step ID"),
    ),
    responses((status = 200, body = ReplayResponse, description = "The state of the trial")))]
pub(crate) async fn replay(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ReplayResponse>, ApiError> {
    let request: ReplayRequest = extract::json(&headers, body, COMPLETE_BYTES_MAX).await?;
    let ReplayRequest { build, requests, returned, error, .. } = request;
    if requests.len() > REQUESTS_MAX {
        let message = format!("expected at most {REQUESTS_MAX}, found {}", requests.len());
        return Err(bad_parameter("/requests", message));
    }
    let (step, build) = (path.step()?, parse_build("/build", build)?.unwrap_or_default());
    let context = api.claims().function_context(&records.task, &step).await?;
    let sdk = requests.last().map(sdk_support).transpose()?.unwrap_or_default();
    let describes = requests.last().is_some_and(|request| request.describe);
    let mut actions = Vec::new();
    for request in requests {
        let (action, mut calls) = (other_action(&request)?, Vec::new());
        for call in request.calls {
            calls.push(context.read_for_trial(raw_call(call)?)?);
        }
        actions.push((action.unwrap_or(FunctionAction::Call(calls)), request.from));
    }
    let outcome = error.map(Err).or(returned.then_some(Ok(())));
    let trial = Trial { step, build, sdk, actions, outcome };
    let state = api.claims().try_replay(&records.task, &trial).await?;
    let (now, mut response) = (api.engine().now().await?, ReplayResponse::default());
    response.version = state.version;
    response.claim = state.claim.map(|claimed| claim_view(claimed, now));
    response.response = state.response.map(|(synced, open)| {
        sync_response(synced, describes.then_some(open), context.is_root, now)
    });
    let verdict = match state.verdict {
        TrialVerdict::Undecided => "undecided",
        TrialVerdict::Compatible => "compatible",
        TrialVerdict::NotOpen => "ended",
        TrialVerdict::Incompatible { call, problem } => {
            response.mismatch = Some(Mismatch::new(&trial.build, call, problem));
            "incompatible"
        }
    };
    response.verdict = verdict.to_owned();
    Ok(Json(response))
}
