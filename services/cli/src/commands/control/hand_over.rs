//! `standfast hand-over`: transfers a task to another owner.

use clap::Args;
use standfast_domain::ids::Principal;
use standfast_protocol::tasks::HandOverRequest;

use crate::connect::{IfMissing, ServerArgs, connect, principal};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::text;

/// The arguments of `standfast hand-over`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast hand-over t07-4k9v2mq8r5x1c --to ben --reason \"on holiday until May\"
  standfast hand-over t07-4k9v2mq8r5x1c --to group:finance

You must be the task's owner or an admin. The submitter keeps read access.")]
pub struct HandOverArgs {
    /// Task ID
    task: String,
    /// New owner, such as ben or group:finance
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

/// Hands the task over. Idempotent.
pub async fn execute(args: HandOverArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let request = HandOverRequest { to: args.to.to_string(), reason: args.reason };
    let handed = connection.client.hand_over(&args.task, &request).await?;
    connection.close().await;
    if args.json {
        output::json(&handed)?;
        return Ok(Exit::Completed);
    }
    let (id, owner) = (text::plain(&handed.id), text::plain(&handed.owner));
    output::line(&format!("task {id} is {}, owned by {owner}", handed.state))?;
    Ok(Exit::Completed)
}
