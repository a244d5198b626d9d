//! Progress output: one line per finished step and, on a terminal, live lines for active steps.

mod artifact_files;
mod event_changes;
mod follow;
mod follow_result;
mod human_wait;
mod prompt;
mod screen;

use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::steps::{StepQuery, StepView};
use standfast_sdk::Client;

use crate::failure::CliError;

pub use artifact_files::save_artifacts;
pub use follow::FollowOptions;
pub use follow::follow;
pub use follow_result::FollowResult;
pub use follow_result::head;
pub use follow_result::leftover_lines;
pub use prompt::Prompts;
pub use screen::ProgressDisplay;

/// Reads every step of a task, page by page, in the order of the plan.
pub async fn all_steps(client: &Client, task: &str) -> Result<Vec<StepView>, CliError> {
    let mut query = StepQuery { limit: Some(PAGE_LIMIT_MAX), cursor: None };
    let mut steps = Vec::new();
    loop {
        let page = client.steps(task, &query).await?;
        steps.extend(page.steps);
        if page.next_cursor.is_none() {
            return Ok(steps);
        }
        query.cursor = page.next_cursor;
    }
}
