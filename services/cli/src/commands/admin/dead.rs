//! `standfast dead`: manages dead-lettered AMQP messages.

use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use standfast_brokers::rabbitmq::{
    DELIVERY_LIMIT, REJECTED_LIST_MAX, RabbitBroker, RejectedMessage, RejectedSelection,
    RejectedSummary,
};
use standfast_domain::time::Time;
use standfast_engine::ports::BrokerError;
use standfast_protocol::problem::Problem;

use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities::{bytes, count, when};
use crate::show::table::Table;
use crate::text;
use crate::wiring::brokers::{self, BrokerArgs};

/// The arguments of `standfast dead`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast dead list
  standfast dead requeue order-4711
  standfast dead drop --all")]
pub struct DeadArgs {
    #[command(subcommand)]
    command: DeadCommand,
}

#[derive(Debug, Subcommand)]
enum DeadCommand {
    /// List dead-lettered messages and why they were rejected
    List(DeadListArgs),
    /// Republish messages with their original routing key
    Requeue(DeadSelectArgs),
    /// Delete messages permanently
    Drop(DeadSelectArgs),
}

#[derive(Args, Debug)]
struct DeadListArgs {
    /// Maximum number of messages to show
    #[arg(long, default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=REJECTED_LIST_MAX as u64))]
    limit: u64,
    /// Print JSON, including message bodies
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

#[derive(Args, Debug)]
struct DeadSelectArgs {
    /// Message ID, as shown by `dead list`
    #[arg(required_unless_present = "all")]
    id: Option<String>,
    /// Select all dead-lettered messages
    #[arg(long, conflicts_with = "id")]
    all: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

/// Runs the subcommand.
pub async fn execute(args: DeadArgs) -> Result<Exit, CliError> {
    match args.command {
        DeadCommand::List(args) => list(args).await,
        DeadCommand::Requeue(args) => {
            let broker = brokers::connect(&args.broker).await?;
            let done = broker.rejected_requeue(&pick(&args)).await;
            finish(broker, done, &args, "requeued").await
        }
        DeadCommand::Drop(args) => {
            let broker = brokers::connect(&args.broker).await?;
            let done = broker.rejected_drop(&pick(&args)).await;
            finish(broker, done, &args, "dropped").await
        }
    }
}

fn pick(args: &DeadSelectArgs) -> RejectedSelection {
    args.id.clone().map_or(RejectedSelection::All, RejectedSelection::One)
}

async fn finish(
    broker: RabbitBroker,
    done: Result<RejectedSummary, BrokerError>,
    args: &DeadSelectArgs,
    what: &str,
) -> Result<Exit, CliError> {
    broker.close().await;
    let pass = done.map_err(brokers::failure)?;
    if let (0, [], Some(id)) = (pass.done, &pass.skipped_reasons[..], &args.id) {
        let message = format!("rejected message `{id}` not found");
        return Err(CliError::new(message).and("see: standfast dead list"));
    }
    let done = format!("{} {what}", count(pass.done as u64, "message"));
    if pass.skipped_reasons.is_empty() {
        output::line(&done)?;
        return Ok(Exit::Completed);
    }
    let failure = CliError::new(format!("{done}, {} skipped", pass.skipped_reasons.len()));
    Err(pass.skipped_reasons.iter().fold(failure, |failure, why| failure.and(text::plain(why))))
}

async fn list(args: DeadListArgs) -> Result<Exit, CliError> {
    let broker = brokers::connect(&args.broker).await?;
    let limit = usize::try_from(args.limit).unwrap_or(REJECTED_LIST_MAX);
    let messages = broker.rejected_list(limit).await;
    broker.close().await;
    let messages = messages.map_err(brokers::failure)?;
    if args.json {
        let shown: Vec<Value> = messages.iter().map(as_json).collect();
        output::json(&json!({ "messages": shown }))?;
        return Ok(Exit::Completed);
    }
    if messages.is_empty() {
        output::note("no rejected messages");
    }
    output::lines(table(&messages, &OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

fn table(messages: &[RejectedMessage], look: &OutputStyle) -> Vec<String> {
    let columns = [("MESSAGE", 36), ("ROUTING KEY", 11), ("SIZE", 10), ("REJECTED", 24)];
    let mut table = Table::new(&[&columns[..], &[("REASON", usize::MAX)]].concat());
    for message in messages {
        table.row(vec![
            message.name(),
            message.routing_key.clone().unwrap_or_else(|| "unknown".to_owned()),
            bytes(message.body.len() as u64),
            message.at.map(|at| when(&at.rfc3339(), look)).unwrap_or_default(),
            message.reason.as_deref().map(reason_text).unwrap_or_default(),
        ]);
    }
    table.lines(look)
}

/// Describes an API problem or a RabbitMQ dead-letter reason.
fn reason_text(reason: &str) -> String {
    if let Ok(problem) = serde_json::from_str::<Problem>(reason) {
        return problem.to_string();
    }
    match reason {
        "delivery_limit" => {
            format!("not acknowledged after {DELIVERY_LIMIT} deliveries (delivery_limit)")
        }
        "maxlen" => "the queue was full (maxlen)".to_owned(),
        "expired" => "not consumed before its TTL (expired)".to_owned(),
        other => other.to_owned(),
    }
}

fn as_json(message: &RejectedMessage) -> Value {
    json!({
        "name": message.name(),
        "message_id": message.message_id,
        "routing_key": message.routing_key,
        "reason": message.reason.as_deref().map(parsed),
        "rejected_at": message.at.map(Time::rfc3339),
        "headers": message.headers,
        "body": body(&message.body),
    })
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.to_owned()))
}

/// Decodes a body, replacing invalid UTF-8.
fn body(body: &Bytes) -> String {
    String::from_utf8_lossy(body).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::terminal;

    #[test]
    fn a_message_is_shown_with_its_reason() {
        let reason = r#"{"type":"x","title":"t","status":422,"detail":"the plan has 1 error"}"#;
        let message = |id: Option<&str>, reason: &str| RejectedMessage {
            message_id: id.map(str::to_owned),
            routing_key: Some("submit".into()),
            reason: Some(reason.into()),
            headers: Vec::new(),
            body: Bytes::from_static(b"{\xff}"),
            at: Some(Time(1_795_961_000_000)),
        };
        let messages = [message(Some("order-4711"), reason), message(None, "delivery_limit\u{1b}")];
        insta::assert_snapshot!(table(&messages, &terminal(100)).join("\n"));
        assert_eq!(as_json(&messages[0])["reason"]["status"], 422);
        assert_eq!(as_json(&messages[1])["body"], "{\u{fffd}}");
    }
}
