//! `standfast children`: lists a task's child tasks.

use clap::Args;
use standfast_protocol::children::{ChildPage, ChildQuery, ChildView};
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_sdk::Client;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::progress::all_steps;
use crate::show::children;
use crate::values;

/// The arguments of `standfast children`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast children t07-4k9v2mq8r5x1c
  standfast children t07-4k9v2mq8r5x1c research --json")]
pub struct ChildrenArgs {
    /// Task ID, optionally with a step ID
    #[arg(value_name = "TASK[/STEP]")]
    task: String,
    /// Step ID; defaults to all steps with child tasks
    step: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Lists every child.
pub async fn execute(mut args: ChildrenArgs) -> Result<Exit, CliError> {
    (args.task, args.step) = values::task_and_step(&args.task, args.step)?;
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let client = &connection.client;
    let steps = match &args.step {
        Some(step) => vec![step.clone()],
        None => {
            let steps = all_steps(client, &args.task).await?.into_iter();
            steps.filter(|step| step.children.is_some()).map(|step| step.id).collect()
        }
    };
    let mut all = Vec::new();
    for step in steps {
        all.push((all_children(client, &args.task, &step).await?, step));
    }
    connection.close().await;
    if args.json {
        let children = all.into_iter().flat_map(|(children, _)| children).collect();
        output::json(&ChildPage { children, next_cursor: None })?;
        return Ok(Exit::Completed);
    }
    output::lines(children::lines(&all, &OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

/// Reads every child of a step, page by page.
async fn all_children(client: &Client, task: &str, step: &str) -> Result<Vec<ChildView>, CliError> {
    let mut query = ChildQuery { limit: Some(PAGE_LIMIT_MAX), cursor: None };
    let mut children = Vec::new();
    loop {
        let page = client.children(task, step, &query).await?;
        children.extend(page.children);
        if page.next_cursor.is_none() {
            return Ok(children);
        }
        query.cursor = page.next_cursor;
    }
}
