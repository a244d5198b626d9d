//! `standfast pause` and `standfast resume`.

use clap::Args;
use standfast_protocol::tasks::{PauseRequest, PauseResponse};

use crate::connect::{ApiConnection, IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;

/// The arguments of `standfast pause`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast pause t07-4k9v2mq8r5x1c --reason \"the supplier is down\"
  standfast resume t07-4k9v2mq8r5x1c

While a task is paused, running attempts continue but no new ones start. Relative deadlines and
timeouts are suspended. Run `pause` again to check whether any attempts are still running.")]
pub struct PauseArgs {
    /// Task ID
    task: String,
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Pauses the task. Idempotent.
pub async fn pause(args: PauseArgs) -> Result<Exit, CliError> {
    let (connection, request) = open(&args).await?;
    let paused = connection.client.pause(&args.task, &request).await?;
    connection.close().await;
    show(&args, &paused)
}

/// Ends every pause of the task. Idempotent.
pub async fn resume(args: PauseArgs) -> Result<Exit, CliError> {
    let (connection, request) = open(&args).await?;
    let paused = connection.client.resume(&args.task, &request).await?;
    connection.close().await;
    show(&args, &paused)
}

async fn open(args: &PauseArgs) -> Result<(ApiConnection, PauseRequest), CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    Ok((connection, PauseRequest { reason: args.reason.clone() }))
}

fn show(args: &PauseArgs, paused: &PauseResponse) -> Result<Exit, CliError> {
    match args.json {
        true => output::json(paused)?,
        false => output::line(&line(paused))?,
    }
    Ok(Exit::Completed)
}

/// Describes the task's pause state.
fn line(paused: &PauseResponse) -> String {
    let id = text::plain(&paused.id);
    match &paused.pause {
        Some(pause) if pause.drained => {
            format!(
                "task {id} was paused at {}; no attempts are running",
                text::plain(&pause.since)
            )
        }
        Some(pause) => format!(
            "task {id} was paused at {}; running attempts continue",
            text::plain(&pause.since)
        ),
        None if paused.state.is_ended() => format!("task {id} has ended ({})", paused.state),
        None => format!("resumed task {id} (state: {})", paused.state),
    }
}

#[cfg(test)]
mod tests {
    use standfast_protocol::tasks::{PauseView, TaskState};

    use super::*;

    #[test]
    fn a_line_says_whether_attempts_still_run() {
        let since = "2026-11-29T14:00:00Z".to_owned();
        let said =
            |pause| line(&PauseResponse { id: "t07-x".into(), state: TaskState::Blocked, pause });
        let pause = |drained| Some(PauseView { since: since.clone(), drained });
        assert!(said(pause(true)).ends_with("no attempts are running"));
        assert!(said(pause(false)).ends_with("running attempts continue"));
        assert_eq!(said(None), "resumed task t07-x (state: blocked)");
    }
}
