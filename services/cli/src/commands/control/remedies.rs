//! `retry`, `answer` and `rewind --to` with filters: previews, confirms, and changes each task.
//!
//! Every change carries the digest of what was previewed, so a task that has moved on is skipped.

mod changes;

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use serde_json::json;
use standfast_protocol::bulk::{BulkFilter, RefusedTask};
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::tasks::{TaskQuery, TaskView};
use standfast_sdk::Client;

pub use self::changes::Remedy;
use self::changes::{Change, Planner};
use super::bulk::{self, name_refused};
use super::rewind_plan::named;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::{confirm, output};

/// The tasks that are previewed or changed at once.
const CONCURRENCY: usize = 8;

/// The options that the three commands share.
pub struct BulkOptions {
    pub filter: BulkFilter,
    /// Only the holds and failures of this step or call.
    pub step: Option<String>,
    /// The reason recorded in each task's history.
    pub reason: Option<String>,
    pub preview: bool,
    pub yes: bool,
    pub json: bool,
}

/// Applies a remedy to all matching tasks. Fails if some match but none changes.
pub async fn execute(
    remedy: &Remedy,
    options: &BulkOptions,
    server: &ServerArgs,
) -> Result<Exit, CliError> {
    remedy.require_valid()?;
    let connection = connect(server, IfMissing::Refuse).await?;
    let changed = run(&connection.client, remedy, options).await;
    let is_idle = connection.embedded.is_some();
    connection.close().await;
    if changed? > 0 && is_idle {
        output::note(&server.idle_note(None));
    }
    Ok(Exit::Completed)
}

/// Returns the number of tasks that have changed.
async fn run(client: &Client, remedy: &Remedy, options: &BulkOptions) -> Result<usize, CliError> {
    let tasks = matching_tasks(client, &options.filter).await?;
    let planner = Planner {
        client,
        remedy,
        filter: &options.filter,
        step: &options.step,
        reason: &options.reason,
    };
    let (mut changes, mut skipped) = (Vec::new(), Vec::new());
    let mut plans = stream::iter(&tasks).map(|task| planner.plan(task)).buffered(CONCURRENCY);
    for task in &tasks {
        match plans.next().await {
            Some(Ok(planned)) => changes.extend(planned),
            Some(Err(error)) => skipped.push(skip(&task.id, &error)),
            None => {}
        }
    }
    let (verb, count) = (remedy.past_tense(), bulk::tasks(task_count(&changes) as u64));
    let mut lines = preview(&changes);
    lines.push(format!(
        "{count} would be {verb}{}",
        if tasks.is_empty() { ": none matches the filters" } else { "" }
    ));
    match (options.preview, options.json) {
        (true, true) => {
            return output::json(&json!({ "changes": changes, "refused": skipped })).map(|()| 0);
        }
        (true, false) => output::lines(lines)?,
        (false, _) => lines.iter().for_each(|line| output::note(line)),
    }
    name_refused(&skipped);
    if options.preview {
        return Ok(0);
    }
    let instead = "add --yes to apply this, or --preview to only show it";
    if !changes.is_empty() && !options.yes && !confirm::ask(&format!("Change {count}?"), instead)? {
        return Err(CliError::new(format!("nothing was {verb}")));
    }
    let (changes, refused) = apply(client, changes).await;
    let changed = task_count(&changes);
    name_refused(&refused);
    skipped.extend(refused);
    match options.json {
        true => output::json(&json!({ "changes": changes, "refused": skipped }))?,
        false => output::line(&format!("{} {verb}", bulk::tasks(changed as u64)))?,
    }
    match changed == 0 && !tasks.is_empty() {
        true => Err(CliError::new(format!("none of the matching tasks could be {verb}"))),
        false => Ok(changed),
    }
}

/// Returns the changes that were made, and the tasks that refused one.
async fn apply(client: &Client, changes: Vec<Change>) -> (Vec<Change>, Vec<RefusedTask>) {
    let results = stream::iter(&changes).map(|change| change.apply(client)).buffered(CONCURRENCY);
    let results: Vec<_> = results.collect().await;
    let (mut done, mut refused) = (Vec::new(), Vec::new());
    for (change, result) in changes.into_iter().zip(results) {
        match result {
            Ok(()) => done.push(change),
            Err(error) => refused.push(skip(&change.task, &error)),
        }
    }
    (done, refused)
}

async fn matching_tasks(client: &Client, filter: &BulkFilter) -> Result<Vec<TaskView>, CliError> {
    let mut query = TaskQuery { limit: Some(PAGE_LIMIT_MAX), ..filter.to_query() };
    let mut tasks = Vec::new();
    loop {
        let page = client.list(&query).await?;
        tasks.extend(page.tasks);
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            return Ok(tasks);
        }
    }
}

fn skip(task: &str, error: &CliError) -> RefusedTask {
    RefusedTask { id: task.to_owned(), why: error.message.clone() }
}

fn task_count(changes: &[Change]) -> usize {
    BTreeSet::from_iter(changes.iter().map(|change| &change.task)).len()
}

/// Shows identical changes once, with their tasks.
fn preview(changes: &[Change]) -> Vec<String> {
    let mut groups: BTreeMap<&[String], Vec<String>> = BTreeMap::new();
    for change in changes {
        groups.entry(&change.preview).or_default().push(change.task.clone());
    }
    let lines = groups.into_iter().flat_map(|(lines, tasks)| {
        let head = format!("{}: {}", bulk::tasks(tasks.len() as u64), named(&tasks));
        [head].into_iter().chain(lines.iter().map(|line| format!("  {line}")))
    });
    lines.collect()
}
