//! `standfast queue`: pauses a queue or limits its depth.

use clap::{Args, Subcommand};
use standfast_protocol::queues::QueueChange;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;

/// The arguments of `standfast queue`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast queue pause default
  standfast queue resume default
  standfast queue set reports --max-depth 10000

`standfast queues` lists the queues with their settings.")]
pub struct QueueArgs {
    #[command(subcommand)]
    command: QueueCommand,
}

#[derive(Debug, Subcommand)]
enum QueueCommand {
    /// Stop starting a queue's steps. Running steps finish, and submissions are still accepted
    Pause(NameArgs),
    /// Resume a paused queue
    Resume(NameArgs),
    /// Set a queue's maximum depth
    Set {
        /// Number of waiting steps at which new tasks are rejected; 0 removes the limit
        #[arg(long, value_name = "N")]
        max_depth: u64,
        #[command(flatten)]
        queue: NameArgs,
    },
}

#[derive(Args, Debug)]
struct NameArgs {
    /// Queue name
    name: String,
    #[command(flatten)]
    server: ServerArgs,
}

/// Runs the subcommand.
pub async fn execute(args: QueueArgs) -> Result<Exit, CliError> {
    let mut change = QueueChange::default();
    let queue;
    (queue, change.paused, change.max_depth) = match args.command {
        QueueCommand::Pause(queue) => (queue, Some(true), None),
        QueueCommand::Resume(queue) => (queue, Some(false), None),
        QueueCommand::Set { max_depth, queue } => (queue, None, Some(max_depth)),
    };
    let connection = connect(&queue.server, IfMissing::Refuse).await?;
    let queue = connection.client.change_queue(&queue.name, &change).await?;
    connection.close().await;
    let state = if queue.paused { "paused" } else { "active" };
    let limit = queue.max_depth.map_or_else(String::new, |max| format!(" of at most {max}"));
    let waiting = queue.ready + queue.throttled;
    output::line(&format!("queue `{}` is {state}; waiting steps: {waiting}{limit}", queue.queue))?;
    if waiting == 0 && queue.workers == 0 && queue.minutes.is_empty() {
        output::note("this queue has no workers and no recent steps; check its name");
    }
    Ok(Exit::Completed)
}
