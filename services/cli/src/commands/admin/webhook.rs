//! `standfast webhook`: manages HTTP endpoints that receive task events.

use clap::{Args, Subcommand};
use standfast_domain::time::Span;
use standfast_engine::installation::webhooks::OVERLAP_MAX;
use standfast_protocol::webhooks::{AddWebhookRequest, RotateWebhookRequest, WebhookView};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities::when_both;
use crate::show::table::Table;
use crate::{text, values};

/// The arguments of `standfast webhook`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast webhook add chat https://chat.example/standfast --event hold.opened
  standfast webhook list
  standfast webhook enable chat
  standfast webhook rotate chat --overlap 2h
  standfast webhook remove chat

Events use the CloudEvents format and are signed according to Standard Webhooks. To deliver to a
private address, start `standfast scheduler` or `standfast dev` with --allow-private-addresses.")]
pub struct WebhookArgs {
    #[command(subcommand)]
    command: WebhookCommand,
}

#[derive(Debug, Subcommand)]
enum WebhookCommand {
    /// Add a webhook and print its signing secret, which cannot be retrieved later
    Add(WebhookAddArgs),
    /// List webhooks and their delivery errors
    List(WebhookListArgs),
    /// Re-enable a disabled webhook
    Enable(WebhookNameArgs),
    /// Replace a webhook's signing secret and print the new one
    Rotate(WebhookRotateArgs),
    /// Remove a webhook
    Remove(WebhookNameArgs),
}

#[derive(Args, Debug)]
struct WebhookAddArgs {
    /// Webhook name
    name: String,
    /// URL that receives the events
    #[arg(value_name = "URL")]
    address: String,
    /// Event to deliver: hold.opened (a task needs attention), hold.reminded (a reminder that a
    /// request is still unanswered), task.completed, task.failed or task.cancelled; may be
    /// repeated. Defaults to all
    #[arg(long = "event", value_name = "EVENT")]
    events: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Args, Debug)]
struct WebhookListArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Args, Debug)]
struct WebhookNameArgs {
    /// Webhook name
    name: String,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Args, Debug)]
struct WebhookRotateArgs {
    /// Webhook name
    name: String,
    /// How long earlier secrets keep signing too, at most 30d; 0s revokes them. Defaults to 1d
    #[arg(long, value_name = "DURATION", value_parser = overlap)]
    overlap: Option<Span>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

fn overlap(text: &str) -> Result<Span, String> {
    let overlap = if text == "0" { Span(0) } else { values::duration(text)? };
    if overlap <= OVERLAP_MAX {
        Ok(overlap)
    } else {
        Err(format!("expected at most {OVERLAP_MAX}"))
    }
}

/// Runs the subcommand.
pub async fn execute(args: WebhookArgs) -> Result<Exit, CliError> {
    match args.command {
        WebhookCommand::Add(args) => add(args).await,
        WebhookCommand::List(args) => list(args).await,
        WebhookCommand::Enable(args) => enable(args).await,
        WebhookCommand::Rotate(args) => rotate(args).await,
        WebhookCommand::Remove(args) => remove(args).await,
    }
}

async fn add(args: WebhookAddArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Create).await?;
    let request = AddWebhookRequest { name: args.name, url: args.address, events: args.events };
    let added = connection.client.add_webhook(&request).await?;
    connection.close().await;
    if args.json {
        output::json(&added)?;
        return Ok(Exit::Completed);
    }
    output::line(&added.secret)?;
    let name = text::plain(&added.webhook.name);
    output::note(&format!("added webhook `{name}`; its signing secret is not shown again"));
    Ok(Exit::Completed)
}

async fn list(args: WebhookListArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let all = connection.client.webhooks().await?;
    connection.close().await;
    if args.json {
        output::json(&all)?;
        return Ok(Exit::Completed);
    }
    if all.webhooks.is_empty() {
        output::note("no webhooks");
    }
    let look = OutputStyle::for_stdout();
    let columns = [("WEBHOOK", 40), ("EVENTS", 60), ("URL", 60), ("STATE", usize::MAX)];
    let mut table = Table::new(&columns);
    for webhook in &all.webhooks {
        let events = match webhook.events.is_empty() {
            true => "all".to_owned(),
            false => webhook.events.join(", "),
        };
        table.row(vec![webhook.name.clone(), events, webhook.url.clone(), state(webhook, &look)]);
    }
    output::lines(table.lines(&look))?;
    Ok(Exit::Completed)
}

fn state(webhook: &WebhookView, look: &OutputStyle) -> String {
    let word = if webhook.disabled { "disabled" } else { "failing" };
    match (&webhook.failing_since, &webhook.error) {
        (Some(since), Some(error)) => format!("{word} since {}: {error}", when_both(since, look)),
        _ if webhook.disabled => word.to_owned(),
        _ => "active".to_owned(),
    }
}

async fn enable(args: WebhookNameArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let webhook = connection.client.enable_webhook(&args.name).await?;
    connection.close().await;
    output::line(&format!("enabled webhook `{}`", text::plain(&webhook.name)))?;
    Ok(Exit::Completed)
}

async fn rotate(args: WebhookRotateArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let mut request = RotateWebhookRequest::default();
    request.overlap_ms = args.overlap.map(|overlap| overlap.0);
    let rotated = connection.client.rotate_webhook(&args.name, &request).await?;
    connection.close().await;
    if args.json {
        output::json(&rotated)?;
        return Ok(Exit::Completed);
    }
    output::line(&rotated.secret)?;
    let old = match &rotated.webhook.old_secret_expires_at {
        Some(end) => format!("also signs until {}", text::plain(end)),
        None => "is revoked".to_owned(),
    };
    output::note(&format!("the new secret is not shown again; the old one {old}"));
    Ok(Exit::Completed)
}

async fn remove(args: WebhookNameArgs) -> Result<Exit, CliError> {
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let removed = connection.client.remove_webhook(&args.name).await?;
    connection.close().await;
    let name = text::plain(&removed.name);
    if !removed.removed {
        return Err(
            CliError::new(format!("webhook `{name}` not found")).and("see: standfast webhook list")
        );
    }
    output::line(&format!("removed webhook `{name}`"))?;
    Ok(Exit::Completed)
}
