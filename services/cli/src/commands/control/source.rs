//! `standfast source`: announces the versions of data sources.

use clap::{Args, Subcommand};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::{output, text};

/// The arguments of `standfast source`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast source announce prices 2026-11-28

Tasks that have read another version are blocked before their next side effect.")]
pub struct SourceArgs {
    #[command(subcommand)]
    command: SourceCommand,
}

#[derive(Debug, Subcommand)]
enum SourceCommand {
    /// Set the current version of a data source
    Announce {
        /// The name that steps declare
        name: String,
        /// Any string that changes with the data
        #[arg(id = "source_version", value_name = "VERSION")]
        version: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        server: ServerArgs,
    },
}

/// Announces a version and prints it.
pub async fn execute(args: SourceArgs) -> Result<Exit, CliError> {
    let SourceCommand::Announce { name, version, json, server } = args.command;
    let connection = connect(&server, IfMissing::Refuse).await?;
    let source = connection.client.announce_source(&name, &version).await?;
    connection.close().await;
    match json {
        true => output::json(&source)?,
        false => output::lines([text::plain(&format!("{name} is at version {version}"))])?,
    }
    Ok(Exit::Completed)
}
