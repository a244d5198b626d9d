//! `standfast amend`: changes the goal, deadline or step inputs of an unfinished task.

use std::collections::BTreeMap;

use clap::Args;
use standfast_protocol::tasks::AmendRequest;

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;
use crate::values::{json, split};

/// The arguments of `standfast amend`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast amend t07-4k9v2mq8r5x1c --deadline 48h --reason \"the shop opens on Monday\"
  standfast amend t07-4k9v2mq8r5x1c/publish --input '{\"command\": [\"true\"]}'

--input replaces the step's entire input and cannot contain templates. The step must still be
waiting for its dependencies.")]
pub struct AmendArgs {
    /// Task ID, with the step ID if you use --input
    #[arg(value_name = "TASK[/STEP]")]
    target: String,
    /// New goal (the task's description)
    #[arg(long)]
    goal: Option<String>,
    /// New deadline: a duration from now such as 48h, or a time such as 2026-03-01T12:00:00Z
    #[arg(long, value_name = "WHEN")]
    deadline: Option<String>,
    /// New input for the step
    #[arg(long, value_name = "JSON")]
    input: Option<String>,
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Amends the task and prints its state.
pub async fn execute(args: AmendArgs) -> Result<Exit, CliError> {
    let (task, step) = split(&args.target);
    let input = args.input.as_deref().map(|text| json("input", text)).transpose()?;
    let inputs = match (step, input) {
        (Some(step), Some(input)) => BTreeMap::from([(step.to_owned(), input)]),
        (None, None) => BTreeMap::new(),
        _ => return Err(CliError::usage("--input and TASK/STEP must be used together")),
    };
    if inputs.is_empty() && args.goal.is_none() && args.deadline.is_none() {
        return Err(CliError::usage("specify --goal, --deadline or --input"));
    }
    let (goal, deadline, reason) = (args.goal, args.deadline, args.reason);
    let request = AmendRequest { goal, deadline, inputs, reason };
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let amended = connection.client.amend(task, &request).await?;
    connection.close().await;
    if args.json {
        output::json(&amended)?;
        return Ok(Exit::Completed);
    }
    let how = if amended.changed { "updated" } else { "unchanged" };
    let until = amended.deadline.as_ref().map_or_else(String::new, |at| format!(", deadline {at}"));
    let id = text::plain(&amended.id);
    output::line(&format!("task {id} {how}; it is {}{}", amended.state, text::plain(&until)))?;
    Ok(Exit::Completed)
}
