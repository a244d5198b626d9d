//! `standfast standing`: lists and revokes standing approvals.

use clap::{Args, Subcommand};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities::when;
use crate::show::table::Table;

/// The arguments of `standfast standing`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast standing list t07-4k9v2mq8r5x1c
  standfast standing revoke t07-4k9v2mq8r5x1c refund

`standfast approve --always` grants a standing approval.")]
pub struct StandingArgs {
    #[command(subcommand)]
    command: StandingCommand,
}

#[derive(Debug, Subcommand)]
enum StandingCommand {
    /// List the tools that run without asking
    List(TaskArgs),
    /// Make a tool need approval again, also for calls that are queued
    Revoke {
        #[command(flatten)]
        of: TaskArgs,
        /// Handler name
        tool: String,
    },
}

#[derive(Args, Debug)]
struct TaskArgs {
    /// Task ID
    task: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Applies a revocation, if any, and prints the task's standing approvals.
pub async fn execute(args: StandingArgs) -> Result<Exit, CliError> {
    let (of, tool) = match args.command {
        StandingCommand::List(of) => (of, None),
        StandingCommand::Revoke { of, tool } => (of, Some(tool)),
    };
    let connection = connect(&of.server, IfMissing::Refuse).await?;
    let mut list = connection.client.standing_approvals(&of.task).await?;
    if let Some(tool) = &tool {
        // The route is idempotent, so a misspelled name would leave the approval in force.
        if list.items.iter().all(|item| item.tool != *tool) {
            let task = &of.task;
            return Err(CliError::usage(format!(
                "`{tool}` has no standing approval; list them with `standfast standing list {task}`"
            )));
        }
        list = connection.client.revoke_standing_approval(&of.task, tool).await?;
    }
    connection.close().await;
    if of.json {
        output::json(&list)?;
    } else if list.items.is_empty() {
        output::note("no standing approvals");
    } else {
        let look = OutputStyle::for_stdout();
        let mut table = Table::new(&[("TOOL", 40), ("APPROVER", 40), ("SINCE", 30)]);
        for item in list.items {
            table.row(vec![item.tool, item.by, when(&item.at, &look)]);
        }
        output::lines(table.lines(&look))?;
    }
    Ok(Exit::Completed)
}
