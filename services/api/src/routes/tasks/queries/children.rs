//! Lists a step's child tasks.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_domain::state::outcome::Payload;
use standfast_domain::state::record::TaskState;
use standfast_engine::commands::children::ChildResult;
use standfast_engine::queries::children::child_tasks;
use standfast_protocol::children::{ChildPage, ChildQuery, ChildView};
use standfast_protocol::paths;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::views::text::plain;
use crate::{Api, views};

/// Lists a step's child tasks and their results, in the order of their items.
#[utoipa::path(get, path = paths::CHILDREN, tag = "steps",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ChildQuery,
    ),
    responses((status = 200, body = ChildPage, description = "A page of child tasks")))]
pub(crate) async fn list_children(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    path: PathParams,
    uri: Uri,
) -> Result<Json<ChildPage>, ApiError> {
    let step = path.step()?;
    let query: ChildQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let (engine, task) = (api.engine(), &records.task);

    let list = CursorScope::new(&json!(["children", task, step]));
    let from: u32 = match &query.cursor {
        Some(cursor) => list.position(cursor)?.parse().map_err(|_| ApiError::bad_cursor())?,
        None => 0,
    };
    let (children, next) = child_tasks(engine, task, &step, from, limit).await?;
    let children = children.into_iter().map(view).collect();
    let next_cursor = next.map(|next| list.cursor(&next.to_string()));
    Ok(Json(ChildPage { children, next_cursor }))
}

fn view((child, state): (ChildResult, TaskState)) -> ChildView {
    let state = views::task::state(state);
    let output = match child.output {
        Some(Payload::Inline(output)) => Some(output),
        Some(Payload::Blob { .. }) | None => None,
    };
    let error = child.notice.and_then(|notice| notice.message);
    ChildView {
        id: child.task.to_string(),
        index: child.position.index.into(),
        state,
        output,
        error: error.as_deref().map(plain),
    }
}
