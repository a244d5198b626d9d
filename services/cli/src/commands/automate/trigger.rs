//! `standfast trigger`: starts tasks from the messages of other services.

use clap::{Args, Subcommand};
use standfast_protocol::triggers::TriggerEvent;

use super::definition::{DefinitionArgs, ListArgs, NameArgs, deleted};
use crate::connect::{IfMissing, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::table::Table;

/// The arguments of `standfast trigger`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast trigger apply orders --exchange shop --routing-key 'order.*' --function fulfil
  standfast trigger send orders --body '{\"order\": 17}'
  standfast trigger list

Expressions can read event.body, event.id, event.routing_key and event.headers. Without RabbitMQ, as
with `standfast dev`, a trigger receives only what `send` sends.")]
pub struct TriggerArgs {
    #[command(subcommand)]
    command: TriggerCommand,
}

#[derive(Debug, Subcommand)]
enum TriggerCommand {
    /// Create or replace a trigger
    Apply(Box<ApplyArgs>),
    /// List triggers
    List(ListArgs),
    /// Send a message to a trigger, and print the task ID
    Send(SendArgs),
    /// Delete a trigger and the messages that it has not processed
    Delete(NameArgs),
}

#[derive(Args, Debug)]
struct ApplyArgs {
    #[command(flatten)]
    definition: DefinitionArgs,
    /// Existing RabbitMQ exchange
    #[arg(long, value_name = "NAME")]
    exchange: Option<String>,
    /// Binding key, such as order.*
    #[arg(long, value_name = "KEY")]
    routing_key: Option<String>,
    /// CEL expression that selects messages
    #[arg(long = "if", value_name = "EXPRESSION")]
    filter: Option<String>,
    /// Template of the deduplication key. Defaults to the message ID
    #[arg(long, value_name = "TEMPLATE")]
    key: Option<String>,
}

#[derive(Args, Debug)]
struct SendArgs {
    #[command(flatten)]
    trigger: NameArgs,
    /// Message body, as JSON
    #[arg(long, value_name = "JSON")]
    body: String,
    /// Message ID. Defaults to a new one
    #[arg(long)]
    id: Option<String>,
    /// Routing key. Defaults to the trigger's
    #[arg(long, value_name = "KEY")]
    routing_key: Option<String>,
}

/// Runs the subcommand.
pub async fn execute(args: TriggerArgs) -> Result<Exit, CliError> {
    match args.command {
        TriggerCommand::Apply(args) => apply(*args).await,
        TriggerCommand::List(args) => list(args).await,
        TriggerCommand::Send(args) => send(args).await,
        TriggerCommand::Delete(args) => {
            let connection = connect(&args.server, IfMissing::Refuse).await?;
            let existed = connection.client.delete_trigger(&args.name).await?;
            connection.close().await;
            deleted("trigger", &args.name, existed)
        }
    }
}

async fn apply(args: ApplyArgs) -> Result<Exit, CliError> {
    let definition = args.definition.read(&[
        ("exchange", &args.exchange),
        ("routing_key", &args.routing_key),
        ("if", &args.filter),
        ("key", &args.key),
    ])?;
    let connection = connect(&args.definition.server, IfMissing::Create).await?;
    let trigger = connection.client.apply_trigger(&args.definition.name, &definition).await?;
    connection.close().await;
    match args.definition.json {
        true => output::json(&trigger)?,
        false => output::line(&format!("trigger `{}` starts `{}`", trigger.name, trigger.starts))?,
    }
    Ok(Exit::Completed)
}

async fn list(args: ListArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let all = connection.client.triggers().await?;
    connection.close().await;
    if args.json {
        output::json(&all)?;
        return Ok(Exit::Completed);
    }
    if all.triggers.is_empty() {
        output::note("no triggers");
    }
    let columns = [
        ("TRIGGER", 40),
        ("STARTS", 40),
        ("EXCHANGE", 40),
        ("ROUTING KEY", 40),
        ("IF", usize::MAX),
    ];
    let mut table = Table::new(&columns);
    for trigger in all.triggers {
        let (it, name, starts) = (trigger.definition, trigger.name, trigger.starts);
        table.row(vec![name, starts, it.exchange, it.routing_key, it.filter.unwrap_or_default()]);
    }
    output::lines(table.lines(&OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

async fn send(args: SendArgs) -> Result<Exit, CliError> {
    let mut event = TriggerEvent::default();
    (event.body, event.routing_key) = (crate::values::json("body", &args.body)?, args.routing_key);
    event.id = Some(args.id.unwrap_or_else(|| uuid::Uuid::now_v7().to_string()));
    let connection = connect(&args.trigger.server, IfMissing::Refuse).await?;
    let response = connection.client.send_event(&args.trigger.name, &event).await?;
    connection.close().await;
    match &response.task {
        Some(task) => output::line(task)?,
        None => output::note("ignored: the trigger's `if` is false for this message"),
    }
    if response.task.is_some() && !response.created {
        output::note("the task already existed");
    }
    Ok(Exit::Completed)
}
