//! `standfast attempt`: controls a single attempt of a step.

use clap::{Args, Subcommand};
use standfast_protocol::bulk_stops::StopAttemptRequest;
use standfast_protocol::steps::StepState;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::show::steps::state_phrase;
use crate::text;
use crate::values::parse_step;

/// The arguments of `standfast attempt`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast attempt stop t07-4k9v2mq8r5x1c/draft --reason \"worker is stuck\"")]
pub struct AttemptArgs {
    #[command(subcommand)]
    command: AttemptCommand,
}

#[derive(Debug, Subcommand)]
enum AttemptCommand {
    /// Stop a running attempt and start a new one, without using up a retry
    Stop(AttemptStopArgs),
}

#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast attempt stop t07-4k9v2mq8r5x1c/draft --attempt 2

The task continues. The next attempt runs on any available worker, possibly the same one.")]
struct AttemptStopArgs {
    /// Task ID and step ID
    #[arg(value_name = "TASK/STEP", value_parser = parse_step)]
    step: (String, String),
    /// Attempt number; defaults to the running attempt
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    attempt: Option<u32>,
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Runs the subcommand.
pub async fn execute(args: AttemptArgs) -> Result<Exit, CliError> {
    match args.command {
        AttemptCommand::Stop(args) => stop(args).await,
    }
}

/// Stops the attempt. Idempotent.
async fn stop(args: AttemptStopArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let (client, (task, step)) = (&connection.client, &args.step);
    let attempt = match args.attempt {
        Some(attempt) => attempt,
        None => {
            let view = client.step(task, step).await?;
            if view.state != StepState::Running {
                let message = format!("step `{}` has no running attempt", text::plain(step));
                return Err(
                    CliError::new(message).and(format!("the step {}", state_phrase(view.state)))
                );
            }
            view.attempt
        }
    };
    let request = StopAttemptRequest { reason: args.reason };
    let stopped = client.stop_attempt(task, step, attempt, &request).await?;
    connection.close().await;
    if args.json {
        output::json(&stopped)?;
        return Ok(Exit::Completed);
    }
    let what = if stopped.stopped { "was stopped" } else { "had already finished" };
    let step = text::plain(&stopped.step);
    output::line(&format!(
        "attempt {attempt} of step `{step}` {what}; the step {}",
        state_phrase(stopped.state)
    ))?;
    Ok(Exit::Completed)
}
