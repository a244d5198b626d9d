//! `standfast explain`: explains a task's state, its blockers and what happens next.

use clap::Args;

use crate::commands::control::continuation::latest_generation;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::{explain, results};

/// The arguments of `standfast explain`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast explain t07-4k9v2mq8r5x1c")]
pub struct ExplainArgs {
    /// Task ID
    task: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Prints the explanation, followed by the stack trace of any error.
pub async fn execute(args: ExplainArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let task = latest_generation(&connection.client, &args.task).await;
    let answers = connection.client.explain(&task).await?;
    let result = match args.json {
        true => None,
        false => Some(connection.client.result(&task).await?),
    };
    connection.close().await;
    match args.json {
        true => output::json(&answers)?,
        false => output::lines(explain::lines(
            &answers,
            &args.server.arguments(),
            &OutputStyle::for_stdout(),
        ))?,
    }
    output::lines(result.iter().flat_map(results::short_trace))?;
    Ok(Exit::Completed)
}
