//! `standfast trigger`: starts tasks from the messages of other services.

use clap::{Args, Subcommand};
use standfast_protocol::triggers::{TriggerEvent, TriggerView};

use super::definition::{DefinitionArgs, ListArgs, NameArgs, deleted, set};
use crate::connect::{IfMissing, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::table::Table;
use crate::text::plain;

/// The arguments of `standfast trigger`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast trigger apply orders --exchange shop --routing-key 'order.*' --function fulfil
  standfast trigger send orders --body '{\"order\": 17}'
  standfast trigger list

Expressions can read event.body, id, type, correlation_id, routing_key, headers and envelope.
Without RabbitMQ, as with `standfast dev`, a trigger receives only its webhook and `send`.")]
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
    /// Template of the task's key, which starts only one task. Defaults to the event's ID
    #[arg(long, value_name = "TEMPLATE")]
    key: Option<String>,
    /// Existing RabbitMQ queue to consume instead
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Receive a webhook instead: standard, stripe, github or bearer
    #[arg(long, value_name = "SCHEME")]
    webhook: Option<String>,
    /// Envelope to remove: celery, nestjs, cloudevents or a template
    #[arg(long, value_name = "ENVELOPE")]
    unwrap: Option<String>,
    /// Template of the event's ID. Defaults to the message ID
    #[arg(long, value_name = "TEMPLATE")]
    id: Option<String>,
    /// Template of the task's goal
    #[arg(long, value_name = "TEMPLATE")]
    goal: Option<String>,
    /// Signal to send. With --function, a task starts if none has the key
    #[arg(long, value_name = "NAME")]
    signal: Option<String>,
    /// Template of the key of the signal or conversation
    #[arg(long, value_name = "TEMPLATE")]
    signal_key: Option<String>,
    /// Template of the signal's payload. Defaults to the event's body
    #[arg(long, value_name = "TEMPLATE")]
    payload: Option<String>,
    /// How long the signal waits for its receiver. Defaults to 7d
    #[arg(long, value_name = "DURATION")]
    keep: Option<String>,
    /// Principal whose tasks the signal is for
    #[arg(long, value_name = "PRINCIPAL")]
    to: Option<String>,
    /// Environment variable with the webhook's signing secret; repeat it during a rotation
    #[arg(long, value_name = "VARIABLE")]
    secret_env: Vec<String>,
    /// Label of the task; may be repeated
    #[arg(long = "label", value_name = "NAME=TEMPLATE")]
    labels: Vec<String>,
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
    /// The message's `type` property
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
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
    let mut definition = args.definition.read(&[
        ("exchange", &args.exchange),
        ("routing_key", &args.routing_key),
        ("if", &args.filter),
        ("key", &args.key),
        ("queue", &args.queue),
        ("webhook.verify", &args.webhook),
        ("unwrap", &args.unwrap),
        ("id", &args.id),
        ("goal", &args.goal),
        ("signal.name", &args.signal),
        ("signal.key", &args.signal_key),
        ("signal.payload", &args.payload),
        ("signal.keep", &args.keep),
        ("signal.to", &args.to),
    ])?;
    for label in &args.labels {
        let (name, value) = label.split_once('=').ok_or_else(|| {
            CliError::usage(format!("invalid `--label {label}`: expected NAME=TEMPLATE"))
        })?;
        set(&mut definition, &format!("labels.{name}"), value.into())?;
    }
    if !args.secret_env.is_empty() {
        // The name is not repeated, in case it is the secret itself.
        let secrets = args.secret_env.iter().map(std::env::var).collect::<Result<_, _>>();
        let secrets = secrets.map_err(|_| {
            CliError::usage("--secret-env must name an environment variable that is set")
        })?;
        set(&mut definition, "webhook.secret", secrets)?;
    }
    let connection = connect(&args.definition.server, IfMissing::Create).await?;
    let trigger = connection.client.apply_trigger(&args.definition.name, &definition).await?;
    connection.close().await;
    match args.definition.json {
        true => output::json(&trigger)?,
        false => output::line(&format!(
            "trigger `{}` {} for {}",
            trigger.name,
            action(&trigger),
            source(&trigger)
        ))?,
    }
    Ok(Exit::Completed)
}

fn action(TriggerView { definition, starts, .. }: &TriggerView) -> String {
    plain(&match definition.signal.as_ref().map(|it| it["name"].as_str()) {
        None => format!("starts `{starts}`"),
        Some(None) => format!("sends to the conversation `{starts}`"),
        Some(Some(name)) if starts.is_empty() => format!("signals `{name}`"),
        Some(Some(_)) => format!("starts or signals `{starts}`"),
    })
}

fn source(TriggerView { definition, url, .. }: &TriggerView) -> String {
    plain(&match (url, &definition.queue) {
        (Some(url), _) => format!("POST {url}"),
        (None, Some(queue)) => format!("queue {queue}"),
        (None, None) => format!("{} on exchange {}", definition.routing_key, definition.exchange),
    })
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
    let mut table = Table::new(&[
        ("TRIGGER", 40),
        ("ACTION", 60),
        ("SOURCE", 60),
        ("IF", 60),
        ("STATUS", usize::MAX),
    ]);
    for trigger in all.triggers {
        let (action, source) = (action(&trigger), source(&trigger));
        let status = trigger.error.map_or("ok".to_owned(), |why| format!("failing: {why}"));
        table.row(vec![
            trigger.name,
            action,
            source,
            trigger.definition.filter.unwrap_or_default(),
            status,
        ]);
    }
    output::lines(table.lines(&OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

async fn send(args: SendArgs) -> Result<Exit, CliError> {
    let mut event = TriggerEvent::default();
    (event.body, event.routing_key) = (crate::values::json("body", &args.body)?, args.routing_key);
    event.kind = args.kind;
    event.id = Some(args.id.unwrap_or_else(|| uuid::Uuid::now_v7().to_string()));
    let connection = connect(&args.trigger.server, IfMissing::Refuse).await?;
    let response = connection.client.send_event(&args.trigger.name, &event).await?;
    connection.close().await;
    match &response.task {
        Some(task) => output::line(task)?,
        None if let Some(status) = &response.signal => {
            output::note(&format!("the message is {status}"))
        }
        None => output::note("ignored: the trigger's `if` is false for this message"),
    }
    if response.task.is_some() && !response.created && response.signal.is_none() {
        output::note("the task already existed");
    }
    Ok(Exit::Completed)
}
