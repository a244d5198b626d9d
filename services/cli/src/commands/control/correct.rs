//! `standfast correct`: puts a wrong value right, and runs again what has used it.

use clap::{ArgGroup, Args};
use standfast_protocol::rewinds::{CorrectedOutput, RewindRequest};

use super::rewind_plan::{RewindPlanArgs, follow};
use crate::connect::{IfMissing, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::plan_file::inputs;

/// What may be typed.
#[derive(Args, Debug)]
#[command(
    group = ArgGroup::new("value").required(true),
    after_help = "\
Examples:
  standfast correct t07-4k9v2mq8r5x1c --input region=eu --preview
  standfast correct t07-4k9v2mq8r5x1c --output find='{\"price\": 12}'

Only steps that read the value run again, and those that depend on them. Effects that have happened
stay, unless you undo them."
)]
pub struct CorrectArgs {
    /// The task
    task: String,
    /// Another value for an input of the task; may be repeated
    #[arg(long, value_name = "NAME=VALUE", group = "value")]
    input: Vec<String>,
    /// Another output for a step that is done, as JSON or text
    #[arg(long, value_name = "STEP=VALUE", group = "value")]
    output: Option<String>,
    #[command(flatten)]
    plan: RewindPlanArgs,
}

/// Corrects the value, and takes the task back to the steps that have used it.
pub async fn execute(args: CorrectArgs) -> Result<Exit, CliError> {
    let output = args.output.map(|text| inputs::assignment("output", &text)).transpose()?;
    let wanted = RewindRequest {
        output: output.map(|(step, value)| CorrectedOutput { step, value }),
        ..RewindRequest::default()
    };
    let connection = connect(&args.plan.server, IfMissing::Refuse).await?;
    let input = inputs::for_task(&connection.client, &args.task, &args.input).await?;
    follow(connection, &args.task, RewindRequest { input, ..wanted }, args.plan).await
}
