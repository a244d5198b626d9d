//! Lists a task's steps, or reads one with its input and output.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_engine::queries::steps::{StepPosition, StepWithData, list_steps, read_step};
use standfast_protocol::paths;
use standfast_protocol::steps::{StepPage, StepQuery, StepView};

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Lists a task's steps in plan order, followed by added steps and `finally` steps.
#[utoipa::path(get, path = paths::STEPS, tag = "steps",
    params(("id" = String, Path, description = "The task ID"), StepQuery),
    responses((status = 200, body = StepPage, description = "A page of steps")))]
pub(crate) async fn list(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    uri: Uri,
) -> Result<Json<StepPage>, ApiError> {
    let query: StepQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let list = CursorScope::new(&json!(["steps", records.task]));
    let from = match &query.cursor {
        Some(cursor) => {
            StepPosition::read(&list.position(cursor)?).ok_or_else(ApiError::bad_cursor)?
        }
        None => StepPosition::Chunk(0, 0),
    };
    let (steps, next) =
        list_steps(api.engine(), api.live_registry(), &records, from, limit).await?;
    let steps = steps.into_iter().map(views::step::view).collect();
    let next_cursor = next.map(|next| list.cursor(&next.write()));
    Ok(Json(StepPage { steps, next_cursor }))
}

/// Reads a step with its output.
#[utoipa::path(get, path = paths::STEP, tag = "steps",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = StepView, description = "The step")))]
pub(crate) async fn get(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    path: PathParams,
) -> Result<Json<StepView>, ApiError> {
    let step = path.step()?;
    let StepWithData { details, input, output } =
        read_step(api.engine(), api.live_registry(), api.blobs(), &records, &step).await?;
    Ok(Json(StepView { input, output, ..views::step::view(details) }))
}
