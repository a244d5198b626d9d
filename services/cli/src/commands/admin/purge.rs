//! `standfast purge`: deletes finished tasks after a preview and a confirmation.

use clap::Args;
use serde::Serialize;
use standfast_protocol::bulk::BulkFilter;
use standfast_protocol::purges::{CountPurgesRequest, PurgeManyRequest, PurgeResponse};
use standfast_sdk::Client;

use crate::commands::control::bulk::{self, name_refused};
use crate::commands::inspect::list::FilterArgs;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::{confirm, output, text, values};

/// What a purge does, shown before every confirmation.
const CONSEQUENCES: &str = "This permanently deletes history, results, artifacts and child tasks. \
Idempotency keys become free, so submitting one again runs its side effects again.";

/// The arguments of `standfast purge`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast purge t07-4k9v2mq8r5x1c
  standfast purge --state completed --ended-by 2026-01-01 --preview
  standfast purge --tenant acme --yes

Purging is permanent and requires an admin token. It deletes history, results, artifacts and child
tasks, and frees idempotency keys. Unfinished tasks are never deleted. The command shows what
matches and asks for confirmation.")]
#[command(mut_arg("waiting", |arg| arg.hide(true)), mut_arg("older", |arg| arg.hide(true)))]
pub struct PurgeArgs {
    /// Task ID. Omit to use filters
    task: Option<String>,
    /// Show what would be deleted, without changing anything
    #[arg(long, conflicts_with = "yes")]
    preview: bool,
    /// Skip confirmation
    #[arg(long, short)]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    filter: FilterArgs,
    /// Only tasks that finished at or before this time
    #[arg(long, value_name = "TIME", value_parser = values::time, help_heading = "Filters")]
    ended_by: Option<String>,
    #[command(flatten)]
    server: ServerArgs,
}

/// How many tasks match.
#[derive(Default, Serialize)]
struct PurgeCount {
    tasks: u64,
    unfinished: u64,
}

/// Previews, confirms and deletes. Safe to run again after an interruption.
pub async fn execute(args: PurgeArgs) -> Result<Exit, CliError> {
    let filter = bulk::filter(args.filter.clone());
    if filter.by_holds() {
        let message = "--waiting and --older select unfinished tasks, which cannot be purged";
        return Err(CliError::usage(message).and("use --ended-by to select tasks by age"));
    }
    match (&args.task, filter.is_empty() && args.ended_by.is_none()) {
        (Some(_), false) => return Err(CliError::usage("specify a task ID or filters, not both")),
        (None, true) if args.server.tenant.is_none() => {
            let message = "specify a task ID, or filters such as --state, --label or --ended-by";
            return Err(CliError::usage(message));
        }
        (Some(_), true) | (None, _) => {}
    }
    let connection = connect(&args.server, IfMissing::Refuse).await?;
    let done = match &args.task {
        Some(task) => purge_one(&connection.client, task, &args).await,
        None => purge_many(&connection.client, filter, &args).await,
    };
    connection.close().await;
    match done? {
        Some(done) if args.json => output::json(&done)?,
        Some(done) => show(&done)?,
        None => {}
    }
    Ok(Exit::Completed)
}

async fn purge_one(
    client: &Client,
    task: &str,
    args: &PurgeArgs,
) -> Result<Option<PurgeResponse>, CliError> {
    // With --yes the task is not read, so one with a damaged archive can be purged too.
    if !args.yes {
        let view = client.get(task).await?;
        let is_ended = view.state.is_ended();
        let counted = PurgeCount { tasks: u64::from(is_ended), unfinished: u64::from(!is_ended) };
        output::note(&text::plain(&format!("{}  {}  {}", view.id, view.kind, view.state.as_str())));
        if !is_ended && !args.preview {
            let message = format!("cannot purge task {}: it has not finished", view.id);
            return Err(CliError::usage(message).and("wait for it to finish, or cancel it first"));
        }
        if !proceed(&counted, args)? {
            return Ok(None);
        }
    }
    Ok(Some(client.purge(task).await?))
}

async fn purge_many(
    client: &Client,
    filter: BulkFilter,
    args: &PurgeArgs,
) -> Result<Option<PurgeResponse>, CliError> {
    let mut preview = CountPurgesRequest { filter, ended_by: args.ended_by.clone(), cursor: None };
    let (counted, now) = count(client, &mut preview).await?;
    if !proceed(&counted, args)? {
        return Ok(None);
    }
    // Tasks that finish after the preview are kept. Both times are in UTC, so they sort as text.
    let ended_by = [preview.ended_by, now].into_iter().flatten().min();
    let (filter, expected) = (preview.filter, counted.tasks);
    let mut request = PurgeManyRequest { filter, ended_by, expected, cursor: None };
    let mut done = PurgeResponse::default();
    loop {
        let page = client.purge_many(&request).await.map_err(|error| {
            let purged = format!("at least {} purged before the error", bulk::tasks(done.purged));
            CliError::from(error).and(purged).and("run the same command again to continue")
        })?;
        done.purged += page.purged;
        done.pending += page.pending;
        done.refused.extend(page.refused);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(Some(done));
        }
        if page.purged > 0 && !args.json {
            output::note(&format!("purged {} of {expected}", done.purged));
        }
    }
}

/// Counts the matches. Also returns the server's time at the start.
async fn count(
    client: &Client,
    request: &mut CountPurgesRequest,
) -> Result<(PurgeCount, Option<String>), CliError> {
    let (mut counted, mut now) = (PurgeCount::default(), None);
    loop {
        let page = client.count_purges(request).await?;
        counted.tasks += page.tasks;
        counted.unfinished += page.unfinished;
        now.get_or_insert(page.now);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok((counted, now));
        }
    }
}

/// Prints the preview and returns whether to proceed.
fn proceed(counted: &PurgeCount, args: &PurgeArgs) -> Result<bool, CliError> {
    let mut would = format!("{} would be purged", bulk::tasks(counted.tasks));
    if counted.unfinished > 0 {
        would += &format!("; {} unfinished would be kept", counted.unfinished);
    }
    match (args.preview, args.json) {
        (true, true) => output::json(counted)?,
        (true, false) => output::line(&would)?,
        (false, _) => output::note(&would),
    }
    if counted.tasks > 0 && !args.json {
        output::note(CONSEQUENCES);
    }
    if args.preview || args.yes || counted.tasks == 0 {
        return Ok(!args.preview);
    }
    let instead = "add --yes to purge, or --preview to only count";
    let yes = confirm::ask(&format!("Purge {}?", bulk::tasks(counted.tasks)), instead)?;
    if !yes {
        output::note("nothing was purged");
    }
    Ok(yes)
}

fn show(done: &PurgeResponse) -> Result<(), CliError> {
    output::line(&format!("{} purged", bulk::tasks(done.purged)))?;
    if done.pending > 0 {
        let tasks = bulk::tasks(done.pending);
        output::note(&format!("a store is unavailable; a scheduler will finish deleting {tasks}"));
    } else if done.purged > 0 {
        output::note("their idempotency keys, if any, are free again");
    }
    name_refused(&done.refused);
    Ok(())
}
