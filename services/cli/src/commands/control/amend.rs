//! `standfast amend`: changes what is still to come of a running task.

use std::collections::BTreeMap;

use clap::Args;
use standfast_protocol::tasks::AmendRequest;

use super::answer::{json, split};
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast amend t07-4k9v2mq8r5x1c --deadline 48h --reason \"the shop opens on Monday\"
  standfast amend t07-4k9v2mq8r5x1c/publish --input '{\"command\": [\"true\"]}'

An input replaces the plan's as a whole and holds no templates. The step must still wait for
others.")]
pub struct AmendArgs {
    /// The task, or the step that gets another input
    #[arg(value_name = "TASK[/STEP]")]
    target: String,
    /// The new goal
    #[arg(long)]
    goal: Option<String>,
    /// The new deadline: a span from now such as 48h, or a time such as 2026-03-01T12:00:00Z
    #[arg(long, value_name = "WHEN")]
    deadline: Option<String>,
    /// The step's whole new input, as JSON
    #[arg(long, value_name = "JSON")]
    input: Option<String>,
    /// Why, for the history
    #[arg(long)]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Changes the task and says how it stands.
pub async fn execute(args: AmendArgs) -> Result<Exit, CliError> {
    let (task, step) = split(&args.target);
    let input = args.input.as_deref().map(|text| json("input", text)).transpose()?;
    let inputs = match (step, input) {
        (Some(step), Some(input)) => BTreeMap::from([(step.to_owned(), input)]),
        (None, None) => BTreeMap::new(),
        _ => return Err(CliError::usage("--input is for a step: name it as TASK/STEP")),
    };
    if inputs.is_empty() && args.goal.is_none() && args.deadline.is_none() {
        return Err(CliError::usage("say what to change: --goal, --deadline or --input"));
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
    let how = if amended.changed { "is changed" } else { "was so already" };
    let until = amended.deadline.as_ref().map_or_else(String::new, |at| format!(", until {at}"));
    let id = text::plain(&amended.id);
    output::line(&format!("task {id} {how}; it is {}{}", amended.state, text::plain(&until)))?;
    Ok(Exit::Completed)
}
