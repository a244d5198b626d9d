//! `standfast lease`: what a task may do, and what people change about that.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use standfast_protocol::leases::{ChangeLeaseRequest, LeaseAction, LeaseView};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::leases;

/// What may be typed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast lease show t07-4k9v2mq8r5x1c
  standfast lease renew t07-4k9v2mq8r5x1c --for 24h --limit usd=5
  standfast lease revoke t07-4k9v2mq8r5x1c --reason \"it loops\"")]
pub struct LeaseArgs {
    #[command(subcommand)]
    command: LeaseCommand,
}

#[derive(Debug, Subcommand)]
enum LeaseCommand {
    /// Show what a task may do, and what it has spent of that
    Show(ShowArgs),
    /// Let a task do more, or go on for longer
    Renew(TermsArgs),
    /// Let a task do less from now on
    Narrow(TermsArgs),
    /// Let a task do nothing more: attempts that run are told to end
    Revoke(RevokeArgs),
}

#[derive(Args, Debug)]
struct ShowArgs {
    /// The task's id
    task: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Args, Debug)]
struct TermsArgs {
    /// How long it holds from now on, such as 24h
    #[arg(long = "for", value_name = "SPAN")]
    span: Option<String>,
    /// All tools that it allows from now on: handlers, and queue:NAME; may be repeated
    #[arg(long = "tool", value_name = "NAME")]
    tools: Vec<String>,
    /// All classes of effects that it allows from now on; may be repeated
    #[arg(long = "effect", value_name = "CLASS")]
    effects: Vec<String>,
    /// A limit, such as usd=5 or attempts=30; may be repeated
    #[arg(long = "limit", value_name = "METER=AMOUNT", value_parser = limit)]
    limits: Vec<(String, String)>,
    /// Why, for the history
    #[arg(long)]
    reason: Option<String>,
    #[command(flatten)]
    of: ShowArgs,
}

#[derive(Args, Debug)]
struct RevokeArgs {
    /// Why, for the history
    #[arg(long)]
    reason: Option<String>,
    #[command(flatten)]
    of: ShowArgs,
}

fn limit(text: &str) -> Result<(String, String), String> {
    let (meter, amount) = text.split_once('=').ok_or("expected METER=AMOUNT, such as usd=5")?;
    Ok((meter.to_owned(), amount.to_owned()))
}

/// Shows the lease, after a change if one was asked for.
pub async fn execute(args: LeaseArgs) -> Result<Exit, CliError> {
    let (of, request) = match args.command {
        LeaseCommand::Show(of) => (of, None),
        LeaseCommand::Renew(terms) => changed(LeaseAction::Renew, terms)?,
        LeaseCommand::Narrow(terms) => changed(LeaseAction::Narrow, terms)?,
        LeaseCommand::Revoke(RevokeArgs { reason, of }) => {
            let (action, lease) = (LeaseAction::Revoke, Value::Null);
            (of, Some(ChangeLeaseRequest { action, lease, reason }))
        }
    };
    let connection = connect(&of.server, IfMissing::Refuse).await?;
    let lease: LeaseView = match &request {
        Some(request) => connection.client.change_lease(&of.task, request).await?,
        None => connection.client.lease(&of.task).await?,
    };
    connection.close().await;
    if of.json {
        output::json(&lease)?;
        return Ok(Exit::Completed);
    }
    output::lines(leases::lines(&lease, &OutputStyle::for_stdout()))?;
    Ok(Exit::Completed)
}

/// Makes the request from what was typed.
fn changed(
    action: LeaseAction,
    terms: TermsArgs,
) -> Result<(ShowArgs, Option<ChangeLeaseRequest>), CliError> {
    let TermsArgs { span, tools, effects, limits, reason, of } = terms;
    let mut lease = Map::new();
    lease.extend(span.map(|span| ("for".to_owned(), json!(span))));
    if !tools.is_empty() {
        lease.insert("tools".to_owned(), json!(tools));
    }
    if !effects.is_empty() {
        lease.insert("effects".to_owned(), json!(effects));
    }
    if !limits.is_empty() {
        let limits: BTreeMap<String, String> = limits.into_iter().collect();
        lease.insert("limits".to_owned(), json!(limits));
    }
    if lease.is_empty() {
        let message = "say what to change: --for, --tool, --effect or --limit";
        return Err(CliError::usage(message));
    }
    Ok((of, Some(ChangeLeaseRequest { action, lease: Value::Object(lease), reason })))
}
