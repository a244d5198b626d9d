//! Paging for bulk stops and rewinds.
//!
//! The cursor carries the remaining quota, so that no more tasks change than the caller previewed.

use standfast_engine::commands::bulk::{BulkOutcome, BulkQuota};
use standfast_protocol::bulk::{BulkFilter, RefusedTask};

use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::ApiError;

/// Tasks changed per request: tens of milliseconds of store time.
pub(crate) const CHANGES_PER_PAGE: usize = 200;
/// Tasks counted per request.
pub(crate) const COUNTS_PER_PAGE: usize = 1_000;

/// Rejects an empty filter. `others` lists alternatives for the error message.
pub(crate) fn require_filter(filter: &BulkFilter, others: &str) -> Result<(), ApiError> {
    if !filter.is_empty() {
        return Ok(());
    }
    let message = format!(
        "an empty filter would match every task; set at least one of `state`, `kind`, `owner`, \
         `labels`, `created_after`, `created_before`, `waiting`, `older_ms`{others}"
    );
    Err(bad_parameter("/filter", message))
}

/// Returns the position and the remaining quota from a cursor, or those of the first page.
pub(crate) fn parse_cursor(
    scope: &CursorScope,
    cursor: Option<&str>,
    expected: u64,
) -> Result<(Option<String>, BulkQuota), ApiError> {
    let Some(cursor) = cursor else { return Ok((None, BulkQuota { expected, left: expected })) };
    let position = scope.position(cursor)?;
    let (left, from) = position.split_once('/').ok_or_else(ApiError::bad_cursor)?;
    let left = left.parse().map_err(|_| ApiError::bad_cursor())?;
    Ok((Some(from.to_owned()), BulkQuota { expected, left }))
}

/// Returns the cursor of the next page, if any.
pub(crate) fn cursor_after(
    scope: &CursorScope,
    quota: BulkQuota,
    outcome: &BulkOutcome,
) -> Option<String> {
    let left = quota.left.saturating_sub(outcome.changed);
    outcome.next.as_ref().map(|next| scope.cursor(&format!("{left}/{next}")))
}

pub(crate) fn rejected_tasks(outcome: &BulkOutcome) -> Vec<RefusedTask> {
    let rejected = outcome.rejected.iter();
    rejected.map(|(task, why)| RefusedTask { id: task.to_string(), why: why.clone() }).collect()
}
