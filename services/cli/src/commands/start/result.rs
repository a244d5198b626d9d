//! `standfast result`: waits for a task's result.

use std::time::Duration;

use clap::Args;
use standfast_domain::time::Span;
use standfast_protocol::results::{ResultStatus, TaskResult};
use standfast_protocol::tasks::TaskState;
use standfast_sdk::Client;

use crate::commands::control::continuation::{latest_generation, successor};
use crate::connect::{ApiConnection, IfMissing, ServerArgs, WAIT_RETRY_TIMEOUT, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::results;
use crate::show::steps::hold_text;

/// How long to spend looking up holds after the wait has timed out.
const HOLDS_TIMEOUT: Duration = Duration::from_secs(5);

/// The arguments of `standfast result`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast result t07-4k9v2mq8r5x1c --timeout 30s
  standfast result \"$(standfast submit plan.yaml)\" | jq .total

Errors and stack traces go to standard error. The wait continues through approvals and pauses.
Exit codes: 0 completed, 2 failed, 3 cancelled, 4 blocked by a failed step, 124 timed out.")]
pub struct ResultArgs {
    /// Task ID
    task: String,
    /// Stop waiting after this long, such as 30s or 5m; 0 checks once. The task continues
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<Duration>,
    /// Print an object with the status and the output or error
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

impl ResultArgs {
    pub fn new(task: String, json: bool, server: ServerArgs) -> Self {
        Self { task, timeout: None, json, server }
    }
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let duration = Span::parse(text).or_else(|| Span::parse(&format!("{text}s"))).map(Span::to_std);
    duration.ok_or("expected seconds, or a duration such as 500ms, 30s or 1h30m")
}

/// Prints the result as JSON, or the error with its stack trace.
pub async fn execute(args: ResultArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let result = wait(&connection, &args).await;
    let holds = match &result {
        Ok(result) if result.status == ResultStatus::Pending && !args.json => {
            hold_lines(&connection, &result.task).await
        }
        _ => Vec::new(),
    };
    connection.close().await;
    let result = result?;
    let exit = Exit::of_result(result.status);
    match (args.json, exit) {
        (true, _) => output::json(&result)?,
        (false, Exit::Completed) => output::json(&result.output)?,
        (false, _) => {
            let (task, status) = (&result.task, results::status(result.status));
            let message = match &result.error {
                Some(error) => format!("task {task} {status}: {}", error.message),
                None => format!("timed out: task {task} is {}", result.state),
            };
            let error =
                CliError { exit, message, lines: [results::trace(&result), holds].concat() };
            return Err(error.and(explain_command(&args)));
        }
    }
    Ok(exit)
}

async fn wait(connection: &ApiConnection, args: &ResultArgs) -> Result<TaskResult, CliError> {
    let (client, timeout) = (&connection.client, args.timeout.unwrap_or(Duration::MAX));
    let current = latest_result(client, &args.task).await?;
    if current.status != ResultStatus::Pending || timeout.is_zero() {
        return Ok(current);
    }
    let state = format!("task {} is {}", current.task, current.state);
    // Waiting would keep the data directory locked, so the task could never continue.
    if connection.embedded.is_some() {
        return Err(CliError::new(state).and(args.server.idle_note(Some(&args.task))));
    }
    // With a timeout, the final error gives this hint.
    if args.timeout.is_none() && matches!(current.state, TaskState::Waiting | TaskState::Blocked) {
        output::note(&format!("{state}; {}", explain_command(args)));
    }
    let client = client.clone().retry_timeout(WAIT_RETRY_TIMEOUT);
    match tokio::time::timeout(timeout, client.task::<()>(&current.task).wait()).await {
        Ok(result) => Ok(result?),
        Err(_) => {
            let without_retries = client.clone().retry_timeout(Duration::ZERO);
            Ok(latest_result(&without_retries, &args.task).await.unwrap_or(current))
        }
    }
}

/// Returns the result of the latest generation, without waiting.
async fn latest_result(client: &Client, task: &str) -> Result<TaskResult, CliError> {
    let mut result = client.result(task).await?;
    while successor(&result.output).is_some() || result.status == ResultStatus::Cancelled {
        let latest = latest_generation(client, &result.task).await;
        let next = Some(latest.as_str()).filter(|latest| *latest != result.task);
        let Some(next) = next.or(successor(&result.output)).map(str::to_owned) else { break };
        result = client.result(&next).await?;
    }
    Ok(result)
}

/// Describes what a task is waiting for. Returns nothing if the server does not respond promptly.
async fn hold_lines(connection: &ApiConnection, task: &str) -> Vec<String> {
    let Ok(Ok(task)) = tokio::time::timeout(HOLDS_TIMEOUT, connection.client.get(task)).await
    else {
        return Vec::new();
    };
    let look = OutputStyle::for_stdout();
    let lines = task.holds.iter().map(|hold| match &hold.step {
        Some(step) => format!("step `{step}`: {}", hold_text(hold, &look)),
        None => hold_text(hold, &look),
    });
    lines.collect()
}

fn explain_command(args: &ResultArgs) -> String {
    format!("see: standfast explain {}{}", args.task, args.server.arguments())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_seconds_or_a_duration() {
        for (text, millis) in [("0", 0), ("10", 10_000), ("1.5s", 1_500), ("1m5ms", 60_005)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)));
        }
        for text in ["", "-1", "nan", "soon"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
