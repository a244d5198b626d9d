//! Previews the rewind that retries the failed steps of a task.

use std::collections::BTreeSet;

use standfast_protocol::rewinds::{RewindPlan, RewindRequest, TasksChoice};
use standfast_protocol::steps::StepState;
use standfast_sdk::Client;

use crate::failure::CliError;
use crate::progress::all_steps;

/// A rewind that has yet to be confirmed.
pub struct RetryPlan {
    pub request: RewindRequest,
    pub preview: RewindPlan,
    /// The steps that had succeeded.
    pub succeeded: BTreeSet<String>,
}

/// Previews the retry of one failed step, or of all.
pub async fn plan_retry(
    client: &Client,
    task: &str,
    step: Option<&str>,
    reason: Option<String>,
) -> Result<RetryPlan, CliError> {
    let mut request =
        RewindRequest { to: step.map(str::to_owned), reason, ..RewindRequest::default() };
    let mut preview = client.rewind_preview(task, &request).await?;
    let steps = all_steps(client, task).await?.into_iter();
    let succeeded: BTreeSet<String> = steps
        .filter(|it| it.state == StepState::Succeeded && !it.finally)
        .map(|it| it.id)
        .collect();
    // By default a rewind would also restart the child tasks that completed.
    let parents = preview.tasks.iter().filter(|it| !succeeded.contains(&it.step));
    request.tasks = parents.map(|it| (it.step.clone(), TasksChoice::Adopt)).collect();
    if !request.tasks.is_empty() {
        preview = client.rewind_preview(task, &request).await?;
    }
    Ok(RetryPlan { request, preview, succeeded })
}
