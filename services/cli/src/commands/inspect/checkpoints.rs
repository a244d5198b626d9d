//! `standfast checkpoints`: lists a task's checkpoints.

use clap::Args;
use standfast_protocol::checkpoints::{CheckpointPage, CheckpointQuery, CheckpointView};
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_sdk::Client;

use crate::commands::control::continuation::note_latest_generation;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::checkpoints;

/// The arguments of `standfast checkpoints`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast checkpoints t07-4k9v2mq8r5x1c
  standfast checkpoints t07-4k9v2mq8r5x1c --json

A checkpoint is recorded whenever a step finishes. EFFECTS is the number of side effects completed
up to that point.")]
pub struct CheckpointsArgs {
    /// Task ID
    task: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists every checkpoint.
pub async fn execute(args: CheckpointsArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let all = all_checkpoints(&connection.client, &args.task).await?;
    note_latest_generation(&connection.client, &args.task).await;
    connection.close().await;
    match args.json {
        true => output::json(&CheckpointPage { checkpoints: all, next_cursor: None })?,
        false => output::lines(checkpoints::lines(&all, &OutputStyle::for_stdout()))?,
    }
    Ok(Exit::Completed)
}

/// Fetches all checkpoints of a task, oldest first.
async fn all_checkpoints(client: &Client, task: &str) -> Result<Vec<CheckpointView>, CliError> {
    let mut query = CheckpointQuery { limit: Some(PAGE_LIMIT_MAX), cursor: None };
    let mut checkpoints = Vec::new();
    loop {
        let page = client.checkpoints(task, &query).await?;
        checkpoints.extend(page.checkpoints);
        if page.next_cursor.is_none() {
            return Ok(checkpoints);
        }
        query.cursor = page.next_cursor;
    }
}
