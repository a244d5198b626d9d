//! `standfast stop` with filters: counts first, asks, and stops page by page.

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

/// What is asked for besides the filter.
pub struct BulkStopOptions {
    /// What happens to running attempts and to what has landed.
    pub mode: StopMode,
    /// Why, for the history of each.
    pub reason: Option<String>,
    /// Only count.
    pub count: bool,
    /// Do not ask.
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

/// Counts, asks, stops. Broken off anywhere, the same command goes on where it was.
pub async fn execute(
    mut filter: BulkFilter,
    how: BulkStopOptions,
    place: &ServerArgs,
) -> Result<Exit, CliError> {
    if filter.is_empty() {
        let message = "name a task, or filters such as --state, --label or --waiting; a stop \
                       without them would mean every task";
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

/// Counts, and bounds the filter by the time of that, so that what comes later, or is held
/// later, is not meant.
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

/// Says what was counted, and whether to go on: as told, or as a person answers.
fn proceed(counted: &StopCount, how: &BulkStopOptions) -> Result<bool, CliError> {
    if how.count && how.json {
        output::json(counted)?;
        return Ok(false);
    }
    let tasks = counted.tasks;
    let would = format!("{} would be stopped ({})", bulk::tasks(tasks), how.mode.as_str());
    if how.count {
        output::line(&would)?;
        name_refused(&counted.refused);
        return Ok(false);
    }
    output::note(&would);
    name_refused(&counted.refused);
    if how.yes || tasks == 0 {
        return Ok(true);
    }
    let instead = "add --yes to stop them, or --count to count alone";
    let yes = confirm::ask(&format!("Stop {}?", bulk::tasks(tasks)), instead)?;
    if !yes {
        output::note("nothing was stopped");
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
            let stopped = format!("{} stopped before that", bulk::tasks(done.stopped));
            CliError::from(error).and(stopped).and("the same command goes on where this one ended")
        })?;
        done.stopped += page.stopped;
        done.already += page.already;
        done.refused.extend(page.refused);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(done);
        }
        if page.stopped > 0 && !how.json {
            output::note(&format!("stopped {} of {}", done.stopped, counted.tasks));
        }
    }
}

fn show(done: &StopManyResponse) -> Result<(), CliError> {
    let already = match done.already {
        0 => String::new(),
        count => format!("; {count} had been stopped before"),
    };
    output::line(&format!("{} stopped{already}", bulk::tasks(done.stopped)))?;
    name_refused(&done.refused);
    Ok(())
}
