//! Reads and follows attempt logs.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use standfast_domain::ids::StepId;
use standfast_domain::masking::MASK;
use standfast_engine::queries::logs::read_log;
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::logs::{LogPage, LogQuery};
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::{AuthorizedTask, require_still_visible, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::masking::reveals;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::change_listener::ChangeListener;

/// Reads an attempt's log, optionally waiting for new text.
#[utoipa::path(get, path = paths::STEP_LOG, tag = "steps",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        LogQuery,
    ),
    responses((status = 200, body = LogPage, description = "A part of the log")))]
pub(crate) async fn log(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    path: PathParams,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Json<LogPage>, ApiError> {
    let query: LogQuery = extract::query(&uri)?;
    let longest = extract::wait(query.wait_ms)?;
    let step = path.step()?;

    let offset = query.offset.unwrap_or(0);
    let mut wait = match longest.is_zero() {
        true => None,
        false => Some(ChangeListener::begin(&api, Some(longest.min(Duration::from_secs(30))))?),
    };
    loop {
        let chunk =
            read_log(api.engine(), api.blobs(), &records, &step, query.attempt, offset).await?;
        let mut page = LogPage {
            attempt: chunk.attempt,
            ended: chunk.ended,
            dropped_bytes: chunk.offset.saturating_sub(offset),
            text: chunk.text,
            offset: chunk.offset,
            next_offset: chunk.next_offset,
        };
        if !page.text.is_empty() && !reveals(&caller, &headers) {
            mask_page(&api, &records, &step, &mut page).await?;
        }
        if wait.is_some() {
            require_still_visible(&api, &caller, &records.task).await?;
        }
        if !page.text.is_empty() || page.ended {
            return Ok(Json(page));
        }
        let again = match &mut wait {
            Some(wait) => wait.next_change(&api, &records.task).await,
            None => false,
        };
        if !again {
            return Ok(Json(page));
        }
    }
}

/// Hides the log of a sensitive step. In others, masks a sensitive value that begins before the
/// page, which the response alone does not show.
async fn mask_page(
    api: &Api,
    task: &TaskRecords,
    step: &StepId,
    page: &mut LogPage,
) -> Result<(), ApiError> {
    const LOOKBACK_BYTES: u64 = 8 * 1024;
    let sensitive = api.engine().sensitive_data_of(&task.task).await?;
    let masker = sensitive.masker();
    if sensitive.errors.hides_log(&task.task, step) {
        page.text = format!("{MASK}\n");
    } else if page.offset > 0 && !masker.is_empty() {
        let from = page.offset.saturating_sub(LOOKBACK_BYTES);
        let before =
            read_log(api.engine(), api.blobs(), task, step, Some(page.attempt), from).await?;
        let end =
            before.text.floor_char_boundary(page.offset.saturating_sub(before.offset) as usize);
        masker.mask_continuation(&before.text[..end], &mut page.text);
    }
    Ok(())
}
