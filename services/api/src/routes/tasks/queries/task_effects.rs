//! Lists a task's side effects.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_engine::queries::effects::{EffectPosition, list_effects};
use standfast_protocol::paths;
use standfast_protocol::task_effects::{EffectPage, EffectQuery};

use crate::Api;
use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::views::effect::view;

/// Lists a task's side effects in plan order, then by name.
#[utoipa::path(get, path = paths::TASK_EFFECTS, tag = "tasks",
    params(("id" = String, Path, description = "The task ID"), EffectQuery),
    responses((status = 200, body = EffectPage, description = "A page of side effects")))]
pub(crate) async fn effects(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    uri: Uri,
) -> Result<Json<EffectPage>, ApiError> {
    let query: EffectQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let list = CursorScope::new(&json!(["effects", records.task]));
    let from = match &query.cursor {
        Some(cursor) => {
            EffectPosition::read(&list.position(cursor)?).ok_or_else(ApiError::bad_cursor)?
        }
        None => EffectPosition::default(),
    };
    let (effects, next) = list_effects(api.engine(), &records, from, limit).await?;
    let now = api.engine().now().await?;
    let effects = effects.into_iter().map(|effect| view(&records, now, effect)).collect();
    let next_cursor = next.map(|next| list.cursor(&next.write()));
    Ok(Json(EffectPage { effects, next_cursor }))
}
