//! `standfast escalate`: adds an approver to a step.

use clap::Args;
use standfast_domain::ids::Principal;
use standfast_protocol::taking::EscalateRequest;

use crate::connect::{IfMissing, ServerArgs, connect, principal};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;
use crate::values::parse_step;

/// The arguments of `standfast escalate`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast escalate t07-4k9v2mq8r5x1c/publish --to ben --reason \"above my limit\"

The step must be waiting for approval or input, and you must be one of its approvers or an admin.
Existing approvers and the number of required approvals do not change.")]
pub struct EscalateArgs {
    /// Task ID and step ID
    #[arg(value_name = "TASK/STEP", value_parser = parse_step)]
    step: (String, String),
    /// User or group to add, such as ben or group:board
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
    to: Principal,
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Adds the approver. Idempotent.
pub async fn execute(args: EscalateArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let request = EscalateRequest { to: args.to.to_string(), reason: args.reason };
    let (task, step) = &args.step;
    let asked = connection.client.escalate(task, step, &request).await?;
    connection.close().await;
    if args.json {
        output::json(&asked)?;
        return Ok(Exit::Completed);
    }
    let when = if asked.changed { "now" } else { "already" };
    let step = text::plain(&asked.step);
    output::line(&format!("{} is {when} an approver of step `{step}`", text::plain(&request.to)))?;
    Ok(Exit::Completed)
}
