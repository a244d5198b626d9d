//! The journal of a durable function.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde::Deserialize;
use standfast_engine::queries::journal::recording;
use standfast_protocol::functions::JournalPage;
use standfast_protocol::paths;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JournalQuery {
    #[serde(default)]
    from: u32,
}

/// Lists the results of a function's calls, in the order in which they settled.
#[utoipa::path(get, path = paths::JOURNAL, tag = "steps", operation_id = "journal",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The function's step ID"),
        ("from" = Option<u32>, Query, description = "The number of entries to skip"),
    ),
    responses((status = 200, body = JournalPage, description = "A page of the journal")))]
pub(crate) async fn page(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    path: PathParams,
    uri: Uri,
) -> Result<Json<JournalPage>, ApiError> {
    let (step, JournalQuery { from }) = (path.step()?, extract::query(&uri)?);
    let found = recording(api.engine(), api.blobs(), &records.task, &step, from).await?;
    let found = found.ok_or_else(|| ApiError::invalid(format!("`{step}` is not a function")))?;
    let mut page = JournalPage::default();
    (page.function, page.input, page.length) = (found.function, found.input, found.length);
    page.entries = found.entries.into_iter().map(|it| views::journal::entry(it, None)).collect();
    page.open = found.open.iter().map(|call| call.step.to_string()).collect();
    page.described = views::journal::described(found.open, None);
    page.runtime = found.runtime.0;
    (page.started_at_ms, page.seed) = found.start.map(|it| (it.at.0, it.seed)).unzip();
    page.tenant = records.meta.submitted_by.tenant().map(Into::into);
    page.user = records.meta.submitted_by.user_id();
    Ok(Json(page))
}
