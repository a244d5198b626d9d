//! Finds the task in which a durable function continues after `continue_as_new`.

use serde_json::Value;
use standfast_protocol::problem::ProblemKind;
use standfast_sdk::{Client, Error};

use crate::failure::CliError;
use crate::{output, text};

/// Limits the search, because a chain may be very long or still growing.
const HOPS_MAX: usize = 1_000;

/// Converts a command's outcome. If it was rejected, the error names the task's latest successor.
pub async fn name_successor<T>(
    client: &Client,
    task: &str,
    outcome: Result<T, Error>,
) -> Result<T, CliError> {
    let error = match outcome {
        Err(error) if error.problem() == Some(ProblemKind::NotApplicable) => CliError::from(error),
        other => return Ok(other?),
    };
    let mut latest = task.to_owned();
    for _ in 0..HOPS_MAX {
        let Ok(result) = client.result(&latest).await else { break };
        let Some(next) = successor(&result.output) else { break };
        next.clone_into(&mut latest);
    }
    Err(match latest == task {
        true => error,
        false => error.and(format!("it continued as task {latest}; use that ID instead")),
    })
}

/// Returns the latest generation of a task's chain, or else the task. The caller's own request
/// reports any error.
pub async fn latest_generation(client: &Client, task: &str) -> String {
    let lineage = client.get(task).await.ok().and_then(|view| view.lineage);
    lineage.and_then(|it| it.latest).unwrap_or_else(|| task.to_owned())
}

/// Replaces a `TASK` with its latest generation. A `TASK/STEP` names one generation's step.
pub async fn latest_target(client: &Client, target: &str) -> String {
    match target.contains('/') {
        true => target.to_owned(),
        false => latest_generation(client, target).await,
    }
}

/// Returns the task to follow after one that has ended with this output, if it has continued.
pub async fn next_to_follow(client: &Client, task: &str, output: &Value) -> Option<String> {
    let next = successor(output)?;
    // An idempotency key may name a long chain, whose earlier generations have expired.
    let latest = latest_generation(client, task).await;
    Some(if latest == task { next.to_owned() } else { latest })
}

/// Tells the reader of one generation's records where the job has continued.
pub async fn note_latest_generation(client: &Client, task: &str) {
    let latest = latest_generation(client, task).await;
    if latest != task {
        output::note(&format!(
            "this is one generation of a chain; the latest is task {}",
            text::plain(&latest)
        ));
    }
}

/// Returns the ID of the next task, if a task with this output continued as new.
pub fn successor(output: &Value) -> Option<&str> {
    output.as_object().filter(|fields| fields.len() == 1)?.get("$continued_as")?.as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_lone_marker_names_a_successor() {
        assert_eq!(successor(&json!({"$continued_as": "t07-x"})), Some("t07-x"));
        assert_eq!(successor(&json!({"$continued_as": "t07-x", "total": 1})), None);
    }
}
