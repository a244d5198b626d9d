//! `standfast steps`: a task's steps.

use clap::Args;
use standfast_protocol::holds::HoldClass;
use standfast_protocol::steps::{StepPage, StepState, StepView};

use crate::commands::control::continuation::note_latest_generation;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::progress::all_steps;
use crate::show::{results, steps};

/// The arguments of `standfast steps`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast steps t07-4k9v2mq8r5x1c

Symbols: ✓ succeeded, ✗ failed, - skipped, ■ cancelled, ▸ running, ↻ retrying,
? waiting or blocked, … queued, · waiting for dependencies.")]
pub struct StepsArgs {
    /// Task ID
    task: String,
    /// Show the stack trace of each step's latest failure
    #[arg(long)]
    stack: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists every step.
pub async fn execute(args: StepsArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let all = all_steps(&connection.client, &args.task).await?;
    let idle = connection.embedded.is_some() && all.iter().any(can_progress);
    note_latest_generation(&connection.client, &args.task).await;
    connection.close().await;
    if idle {
        output::note(&args.server.idle_note(Some(&args.task)));
    }
    if args.json {
        output::json(&StepPage { steps: all, next_cursor: None })?;
        return Ok(Exit::Completed);
    }
    let look = OutputStyle::for_stdout();
    let widths = steps::StepColumnWidths::of(&all);
    output::lines(all.iter().flat_map(|step| {
        let error = step.failure.as_ref().and_then(|it| it.error.as_ref()).filter(|_| args.stack);
        let stack = error.map(|error| results::stack(error, 6)).unwrap_or_default();
        std::iter::once(steps::line(step, widths, &look)).chain(stack)
    }))?;
    Ok(Exit::Completed)
}

/// Returns whether the step would progress if a server were running.
fn can_progress(step: &StepView) -> bool {
    let waits = step.hold.as_ref().is_some_and(|hold| hold.class == HoldClass::Waiting);
    match step.state {
        StepState::Ready | StepState::Running | StepState::Retrying => true,
        StepState::Held => waits,
        StepState::Pending
        | StepState::Succeeded
        | StepState::Failed
        | StepState::Skipped
        | StepState::Cancelled => false,
    }
}
