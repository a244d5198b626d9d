//! `standfast cancel` with filters: counts, confirms, then cancels page by page.

use serde::Serialize;
use standfast_protocol::bulk::{BulkFilter, RefusedTask};
use standfast_protocol::bulk_stops::{CountStopsRequest, StopManyRequest, StopManyResponse};
use standfast_protocol::tasks::StopMode;
use standfast_sdk::Client;

use super::bulk::{self, name_refused};
use crate::confirm;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;

/// Options other than the filter.
pub struct BulkStopOptions {
    /// How to treat running attempts and completed side effects.
    pub mode: StopMode,
    /// The reason recorded in each task's history.
    pub reason: Option<String>,
    /// Only count.
    pub count: bool,
    /// Skip confirmation.
    pub yes: bool,
    /// Print JSON.
    pub json: bool,
}

/// How many tasks match.
#[derive(Serialize)]
struct StopCount {
    tasks: u64,
    refused: Vec<RefusedTask>,
}

/// Counts, confirms and cancels. Safe to run again after an interruption.
pub async fn execute(
    mut filter: BulkFilter,
    how: BulkStopOptions,
    place: &ServerArgs,
) -> Result<Exit, CliError> {
    if filter.is_empty() {
        let message = "specify a task ID, or filters such as --state, --label or --waiting";
        return Err(CliError::usage(message));
    }
    let connection = connect(place, IfMissing::Refuse).await?;
    let counted = count(&connection.client, &mut filter, how.mode).await?;
    let outcome = match proceed(&counted, &how)? {
        false => None,
        true => Some(stop(&connection.client, filter, &how, &counted).await?),
    };
    connection.close().await;
    match outcome {
        Some(done) if how.json => output::json(&done)?,
        Some(done) => show(&done)?,
        None => {}
    }
    Ok(Exit::Completed)
}

/// Counts the matches and pins the filter to that time, which excludes later tasks and holds.
async fn count(
    client: &Client,
    filter: &mut BulkFilter,
    mode: StopMode,
) -> Result<StopCount, CliError> {
    let mut counted = StopCount { tasks: 0, refused: Vec::new() };
    let mut request = CountStopsRequest { filter: filter.clone(), mode, cursor: None };
    let mut now = None;
    loop {
        let page = client.count_stops(&request).await?;
        counted.tasks += page.tasks;
        counted.refused.extend(page.refused);
        now.get_or_insert(page.now);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            break;
        }
    }
    filter.as_of = now.clone().filter(|_| filter.by_holds());
    if filter.created_before.is_none() {
        filter.created_before = now;
    }
    Ok(counted)
}

/// Prints the count and returns whether to proceed.
fn proceed(counted: &StopCount, how: &BulkStopOptions) -> Result<bool, CliError> {
    if how.count && how.json {
        output::json(counted)?;
        return Ok(false);
    }
    let tasks = counted.tasks;
    let would = format!("{} would be cancelled ({})", bulk::tasks(tasks), how.mode.as_str());
    if how.count {
        output::line(&would)?;
        name_refused(&counted.refused);
        return Ok(false);
    }
    output::note(&would);
    if tasks == 0 && counted.refused.is_empty() {
        output::note("no task that could still be cancelled matches the filters");
    }
    name_refused(&counted.refused);
    if how.yes || tasks == 0 {
        return Ok(true);
    }
    let instead = "add --yes to cancel them, or --count to only count them";
    let yes = confirm::ask(&format!("Cancel {}?", bulk::tasks(tasks)), instead)?;
    if !yes {
        output::note("nothing was cancelled");
    }
    Ok(yes)
}

async fn stop(
    client: &Client,
    filter: BulkFilter,
    how: &BulkStopOptions,
    counted: &StopCount,
) -> Result<StopManyResponse, CliError> {
    let mut done = StopManyResponse::default();
    let mut request = StopManyRequest {
        filter,
        mode: how.mode,
        reason: how.reason.clone(),
        expected: counted.tasks,
        cursor: None,
    };
    loop {
        let page = client.stop_many(&request).await.map_err(|error| {
            let stopped = format!("{} cancelled before the error", bulk::tasks(done.stopped));
            CliError::from(error).and(stopped).and("run the same command again to continue")
        })?;
        done.stopped += page.stopped;
        done.already += page.already;
        done.refused.extend(page.refused);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(done);
        }
        if page.stopped > 0 && !how.json {
            output::note(&format!("cancelled {} of {}", done.stopped, counted.tasks));
        }
    }
}

fn show(done: &StopManyResponse) -> Result<(), CliError> {
    let already = match done.already {
        0 => String::new(),
        count => format!("; {count} already cancelled"),
    };
    output::line(&format!("{} cancelled{already}", bulk::tasks(done.stopped)))?;
    name_refused(&done.refused);
    Ok(())
}
