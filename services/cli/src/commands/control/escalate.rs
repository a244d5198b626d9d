//! `standfast escalate`: puts a question to somebody else too.

use clap::Args;
use standfast_domain::ids::Principal;
use standfast_protocol::taking::EscalateRequest;

use super::attempt::parse_step;
use crate::connect::{IfMissing, ServerArgs, connect, principal};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast escalate t07-4k9v2mq8r5x1c/publish --to ben --reason \"beyond what I may decide\"

For a step that waits for approval or input. You must be asked yourself, or be an admin. As many
must approve as before, and who was asked still is.")]
pub struct EscalateArgs {
    /// The step
    #[arg(value_name = "TASK/STEP", value_parser = parse_step)]
    step: (String, String),
    /// Who is to be asked too, such as ben or group:board
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
    to: Principal,
    /// Why, for the history
    #[arg(long)]
    reason: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Asks somebody else; twice is once.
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
    let too = if asked.changed { "is asked too" } else { "was asked already" };
    let step = text::plain(&asked.step);
    output::line(&format!("{} {too} about step `{step}`", text::plain(&request.to)))?;
    Ok(Exit::Completed)
}
