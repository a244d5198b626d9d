//! `standfast limit`: shows and overrides concurrency and rate limits.

use clap::{ArgGroup, Args, Subcommand};
use standfast_protocol::flow::{LimitChange, LimitView};

use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{self, OutputStyle};
use crate::show::quantities::when;
use crate::show::table::Table;

/// The arguments of `standfast limit`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast limit list
  standfast limit set customer-17 --max 5
  standfast limit set model-api --limit 90000 --per 1m
  standfast limit reset model-api

Steps declare their limits with `concurrency` and `rate`. An override replaces those values for one
key, also for steps that are already waiting.")]
pub struct LimitArgs {
    #[command(subcommand)]
    command: LimitCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum LimitCommand {
    /// List the limits that are in use or overridden
    List(ServerArgs),
    /// Override the limit of a key
    Set(SetArgs),
    /// Remove a key's overrides
    Reset {
        /// Limit key
        key: String,
        #[command(flatten)]
        server: ServerArgs,
    },
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("terms").required(true).args(["max", "limit"])))]
struct SetArgs {
    /// Limit key
    key: String,
    /// Maximum number of running steps
    #[arg(long, value_name = "N")]
    max: Option<u32>,
    /// Total weight that may start within any period
    #[arg(long, value_name = "N", requires = "per")]
    limit: Option<u32>,
    /// Period of --limit, such as 1m
    #[arg(long, value_name = "DURATION", requires = "limit")]
    per: Option<String>,
    /// Weight that may start at once. Defaults to --limit
    #[arg(long, value_name = "N", requires = "limit")]
    burst: Option<u32>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Runs the subcommand.
pub async fn execute(LimitArgs { command, json }: LimitArgs) -> Result<Exit, CliError> {
    let mut change = LimitChange::default();
    let (server, is_change) = match command {
        LimitCommand::List(server) => (server, false),
        LimitCommand::Set(args) => {
            (change.key, change.max, change.limit) = (args.key, args.max, args.limit);
            (change.per, change.burst) = (args.per, args.burst);
            (args.server, true)
        }
        LimitCommand::Reset { key, server } => {
            (change.key, change.reset) = (key, true);
            (server, true)
        }
    };
    let connection = connect(&server, IfMissing::Refuse).await?;
    let list = match is_change {
        true => connection.client.change_limit(&change).await?,
        false => connection.client.limits().await?,
    };
    connection.close().await;
    match (json, list.limits.is_empty()) {
        (true, _) => output::json(&list)?,
        (false, true) if is_change => output::note("the key has no override"),
        (false, true) => output::note("no limits are in use"),
        (false, false) => output::lines(lines(&list.limits, &OutputStyle::for_stdout()))?,
    }
    let is_unused = |limit: &&LimitView| is_change && limit.used + limit.waiting == 0;
    for LimitView { kind, key, .. } in list.limits.iter().filter(is_unused) {
        output::note(&crate::text::plain(&format!("no step is using {kind} limit `{key}` now")));
    }
    if list.total > list.limits.len() as u64 {
        output::note(&format!("showing {} of {} limits", list.limits.len(), list.total));
    }
    Ok(Exit::Completed)
}

fn lines(limits: &[LimitView], look: &OutputStyle) -> Vec<String> {
    let columns = [("KEY", 60), ("KIND", 12), ("ALLOWS", 50), ("USED", 12), ("WAITING", 12)];
    let mut table = Table::new(&[&columns[..], &[("NOTE", usize::MAX)]].concat());
    for limit in limits {
        let overridden = limit.overridden.then(|| "overridden".to_owned());
        let backoff =
            limit.backoff_until.as_ref().map(|at| format!("backing off until {}", when(at, look)));
        let note = Vec::from_iter(overridden.into_iter().chain(backoff)).join(", ");
        let (used, waiting) = (limit.used.to_string(), limit.waiting.to_string());
        table.row(vec![
            limit.key.clone(),
            limit.kind.clone(),
            limit.allows.clone(),
            used,
            waiting,
            note,
        ]);
    }
    table.lines(look)
}
