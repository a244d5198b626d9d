//! `standfast lease`: shows and changes a task's budget and permissions.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use standfast_protocol::leases::{ChangeLeaseRequest, LeaseAction, LeaseView};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::leases;

/// The arguments of `standfast lease`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast lease show t07-4k9v2mq8r5x1c
  standfast lease renew t07-4k9v2mq8r5x1c --for 24h --limit usd=5
  standfast lease revoke t07-4k9v2mq8r5x1c --reason \"stuck in a loop\"

A lease limits how long a task may run, how much it may spend, and which handlers and side effects
it may use.")]
pub struct LeaseArgs {
    #[command(subcommand)]
    command: LeaseCommand,
}

#[derive(Debug, Subcommand)]
enum LeaseCommand {
    /// Show a task's permissions, limits and spending
    Show(ShowArgs),
    /// Extend the lease, raise its limits or add permissions
    Renew(TermsArgs),
    /// Shorten the lease, lower its limits or remove permissions
    Narrow(TermsArgs),
    /// Revoke the lease, which blocks the task and interrupts running attempts
    Revoke(RevokeArgs),
}

#[derive(Args, Debug)]
struct ShowArgs {
    /// Task ID
    task: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Args, Debug)]
struct TermsArgs {
    /// Time from now until the lease expires, such as 24h
    #[arg(long = "for", value_name = "DURATION")]
    span: Option<String>,
    /// Allowed handler or queue:NAME; may be repeated. Replaces the current list
    #[arg(long = "tool", value_name = "NAME")]
    tools: Vec<String>,
    /// Allowed side effect class; may be repeated. Replaces the current list
    #[arg(long = "effect", value_name = "CLASS")]
    effects: Vec<String>,
    /// Allowed data source; may be repeated. Replaces the current list
    #[arg(long = "source", value_name = "NAME")]
    sources: Vec<String>,
    /// Handler that may get a standing approval; may be repeated. Replaces the current list
    #[arg(long, value_name = "NAME")]
    standing: Vec<String>,
    /// A resource and its limit, such as usd=5 or attempts=30; may be repeated
    #[arg(long = "limit", value_name = "NAME=AMOUNT", value_parser = limit)]
    limits: Vec<(String, String)>,
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    #[command(flatten)]
    of: ShowArgs,
}

#[derive(Args, Debug)]
struct RevokeArgs {
    /// Reason to record in the task's history
    #[arg(long)]
    reason: Option<String>,
    #[command(flatten)]
    of: ShowArgs,
}

fn limit(text: &str) -> Result<(String, String), String> {
    let (meter, amount) = text.split_once('=').ok_or("expected NAME=AMOUNT, such as usd=5")?;
    Ok((meter.to_owned(), amount.to_owned()))
}

/// Applies the requested change, if any, and prints the lease.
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
    let task = connection.client.get(&of.task).await.ok();
    connection.close().await;
    if of.json {
        output::json(&lease)?;
        return Ok(Exit::Completed);
    }
    let mut lines = leases::lines(&lease, &OutputStyle::for_stdout());
    lines.extend(task.as_ref().and_then(leases::other_limits));
    output::lines(lines)?;
    Ok(Exit::Completed)
}

/// Builds the request from the flags.
fn changed(
    action: LeaseAction,
    terms: TermsArgs,
) -> Result<(ShowArgs, Option<ChangeLeaseRequest>), CliError> {
    let TermsArgs { span, tools, effects, sources, standing, limits, reason, of } = terms;
    let mut lease = Map::new();
    lease.extend(span.map(|span| ("for".to_owned(), json!(span))));
    let lists = [("tools", tools), ("effects", effects), ("data", sources), ("standing", standing)];
    for (term, names) in lists.into_iter().filter(|(_, names)| !names.is_empty()) {
        lease.insert(term.to_owned(), json!(names));
    }
    if !limits.is_empty() {
        let limits: BTreeMap<String, String> = limits.into_iter().collect();
        lease.insert("limits".to_owned(), json!(limits));
    }
    if lease.is_empty() {
        let message = "specify --for, --tool, --effect, --source, --standing or --limit";
        return Err(CliError::usage(message));
    }
    Ok((of, Some(ChangeLeaseRequest { action, lease: Value::Object(lease), reason })))
}
