//! What changes of many tasks by a filter have in common.
//!
//! The walk is that of the list: entries keep their place in an index, so what is changed
//! meanwhile disturbs nobody. A page may be asked for twice, and a walk begun anew. The cursor
//! carries how many changes are left of those that the caller expects, so that never more tasks
//! are changed than were counted.

use standfast_protocol::bulk::BulkFilter;
use standfast_protocol::problem::ProblemKind;

use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_filter::TaskFilter;

/// Tasks that one call changes: some tens of milliseconds of the store's time, and progress that
/// a person sees.
pub(crate) const CHANGES_PER_PAGE: usize = 200;
/// Tasks that one call counts.
pub(crate) const COUNTS_PER_PAGE: usize = 1_000;

/// Where a walk is.
pub(crate) struct BulkPosition {
    /// How many tasks may still be changed.
    pub left: u64,
    /// The place to go on from; none at the beginning.
    pub place: Option<String>,
}

impl BulkPosition {
    /// Reads where to go on, or begins.
    pub fn read(
        filter: &TaskFilter,
        cursor: Option<&str>,
        expected: u64,
    ) -> Result<Self, ApiError> {
        let Some(cursor) = cursor else { return Ok(Self { left: expected, place: None }) };
        let position = filter.list.position(cursor)?;
        let (left, place) = position.split_once('/').ok_or_else(ApiError::bad_cursor)?;
        let left = left.parse().map_err(|_| ApiError::bad_cursor())?;
        Ok(Self { left, place: Some(place.to_owned()) })
    }

    /// Refuses a page with more tasks to be changed than are left of those that were counted.
    pub fn require_expected(&self, found: usize, expected: u64) -> Result<(), ApiError> {
        if found as u64 <= self.left {
            return Ok(());
        }
        let detail = format!(
            "more than the expected {expected} tasks match; count them again, or narrow the \
             filter with `created_before` (`as_of` for holds and failures); changes already made \
             remain in effect"
        );
        Err(ApiError::new(ProblemKind::NotApplicable, detail))
    }

    /// Gives the cursor of the next page, if there is one.
    pub fn next(&self, filter: &TaskFilter, done: u64, last: Option<String>) -> Option<String> {
        let left = self.left.saturating_sub(done);
        last.map(|member| filter.list.cursor(&format!("{left}/{member}")))
    }
}

/// Refuses a filter that means every task, for nobody means that. `others` names what may be named
/// besides the filter's own fields.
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
