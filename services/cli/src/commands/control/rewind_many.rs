//! `standfast rewind` with filters: counts, confirms, then rewinds page by page at a limited rate.

use std::time::Duration;

use serde::Serialize;
use standfast_protocol::bulk::{BulkFilter, RefusedTask};
use standfast_protocol::bulk_rewinds::{
    CountRewindsRequest, RewindManyRequest, RewindManyResponse,
};
use standfast_protocol::tasks::TaskQuery;
use standfast_sdk::Client;
use tokio::time::{Instant, sleep_until};

use super::bulk::{self, name_refused};
use crate::confirm;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::show::quantities;

/// The server's limit on tasks rewound per request.
const PAGE_MAX: u32 = 200;

/// Options other than the filter.
pub struct BulkRewindOptions {
    /// Only tasks in which this step has failed.
    pub step: Option<String>,
    /// Only tasks with a step failure of this class.
    pub class: Option<String>,
    /// The reason recorded in each task's history.
    pub reason: Option<String>,
    /// Maximum tasks per second.
    pub per_second: Option<u32>,
    /// Only count.
    pub count: bool,
    /// Skip confirmation.
    pub yes: bool,
    /// Print JSON.
    pub json: bool,
}

/// The preview of a bulk rewind.
#[derive(Debug, Default, Serialize)]
struct RewindCount {
    tasks: u64,
    ended: u64,
    steps: u64,
    effects: u64,
    refused: Vec<RefusedTask>,
}

/// Counts, confirms and rewinds. Safe to run again after an interruption.
pub async fn execute(
    mut filter: BulkFilter,
    how: BulkRewindOptions,
    place: &ServerArgs,
) -> Result<Exit, CliError> {
    if filter.is_empty() && how.step.is_none() && how.class.is_none() {
        let message = "specify a task ID, or filters such as --state, --label, --step or --class";
        return Err(CliError::usage(message));
    }
    let connection = connect(place, IfMissing::Refuse).await?;
    let found = count(&connection.client, &mut filter, &how).await?;
    if found.tasks == 0 && found.refused.is_empty() {
        explain_no_match(&connection.client, &filter, how.count).await?;
    }
    let done = match proceed(&found, &how)? {
        false => None,
        true => Some(rewind(&connection.client, filter, &how, &found).await?),
    };
    let works = connection.embedded.is_none();
    connection.close().await;
    let Some(done) = done else { return Ok(Exit::Completed) };
    match how.json {
        true => output::json(&done)?,
        false => {
            output::line(&format!("{} rewound", bulk::tasks(done.rewound)))?;
            name_refused(&done.refused);
        }
    }
    if !works && done.rewound > 0 {
        output::note(&place.idle_note(None));
    }
    Ok(Exit::Completed)
}

/// Counts the matches and pins the filter to that time, which excludes later failures.
async fn count(
    client: &Client,
    filter: &mut BulkFilter,
    how: &BulkRewindOptions,
) -> Result<RewindCount, CliError> {
    let mut found = RewindCount::default();
    let mut request = CountRewindsRequest {
        filter: filter.clone(),
        step: how.step.clone(),
        class: how.class.clone(),
        cursor: None,
    };
    loop {
        let page = client.count_rewinds(&request).await?;
        found.tasks += page.tasks;
        found.ended += page.ended;
        found.steps += page.steps;
        found.effects += page.effects;
        found.refused.extend(page.refused);
        filter.as_of.get_or_insert(page.now);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(found);
        }
    }
}

/// Says why nothing would be rewound. Fails if the filter asks for holds that this cannot resolve.
async fn explain_no_match(
    client: &Client,
    filter: &BulkFilter,
    only_counts: bool,
) -> Result<(), CliError> {
    let query = TaskQuery { as_of: None, ..filter.to_query() };
    let tasks = client.list(&query).await?.tasks;
    let call = tasks.iter().flat_map(|task| &task.holds).find_map(|hold| hold.call.as_ref());
    let why = match (call, tasks.is_empty()) {
        (Some(call), _) => format!(
            "the matching tasks have no failed step, but a replay mismatch; to run the current \
             code from that call, add --to {call}"
        ),
        (None, false) => {
            "no matching task has such a failed step; to rerun another, add --to STEP".to_owned()
        }
        (None, true) => "no task with a failed step matches the filters".to_owned(),
    };
    if call.is_some() && !only_counts {
        return Err(CliError::new("nothing was rewound").and(why));
    }
    output::note(&why);
    Ok(())
}

/// Prints the count and returns whether to proceed.
fn proceed(found: &RewindCount, how: &BulkRewindOptions) -> Result<bool, CliError> {
    if how.count && how.json {
        output::json(found)?;
        return Ok(false);
    }
    let lines = lines(found);
    if how.count {
        output::lines(lines)?;
        name_refused(&found.refused);
        return Ok(false);
    }
    lines.iter().for_each(|line| output::note(line));
    name_refused(&found.refused);
    if how.yes || found.tasks == 0 {
        return Ok(true);
    }
    let instead = "add --yes to rewind them, or --count to only count them";
    let yes = confirm::ask(&format!("Rewind {}?", bulk::tasks(found.tasks)), instead)?;
    if !yes {
        output::note("nothing was rewound");
    }
    Ok(yes)
}

fn lines(found: &RewindCount) -> Vec<String> {
    let mut lines = vec![format!("{} would be rewound", bulk::tasks(found.tasks))];
    if found.tasks > 0 {
        lines.push(format!("rerun       {}", quantities::count(found.steps, "step")));
    }
    if found.effects > 0 {
        let effects = quantities::count(found.effects, "side effect");
        lines.push(format!("keep        {effects}: will not be repeated"));
    }
    if found.ended > 0 {
        lines.push(format!("reopen      {}", bulk::tasks(found.ended)));
    }
    lines
}

async fn rewind(
    client: &Client,
    filter: BulkFilter,
    how: &BulkRewindOptions,
    found: &RewindCount,
) -> Result<RewindManyResponse, CliError> {
    let mut done = RewindManyResponse::default();
    let mut request = RewindManyRequest {
        filter,
        step: how.step.clone(),
        class: how.class.clone(),
        reason: how.reason.clone(),
        expected: found.tasks,
        limit: how.per_second.map(|rate| rate.min(PAGE_MAX)),
        cursor: None,
    };
    let begin = Instant::now();
    let mut told = 0;
    loop {
        let page = client.rewind_many(&request).await.map_err(|error| {
            let rewound = format!("{} rewound before the error", bulk::tasks(done.rewound));
            CliError::from(error).and(rewound).and("run the same command again to continue")
        })?;
        done.rewound += page.rewound;
        done.refused.extend(page.refused);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(done);
        }
        if done.rewound - told >= u64::from(PAGE_MAX) && !how.json {
            output::note(&format!("rewound {} of {}", done.rewound, found.tasks));
            told = done.rewound;
        }
        if let Some(rate) = how.per_second {
            sleep_until(begin + time_for(done.rewound, rate)).await;
        }
    }
}

/// Returns the time that `tasks` take at the given rate.
fn time_for(tasks: u64, per_second: u32) -> Duration {
    Duration::from_secs_f64(tasks as f64 / f64::from(per_second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_covers_steps_effects_and_reopened_tasks() {
        let found =
            RewindCount { tasks: 2_000, ended: 1, steps: 4_000, effects: 3, refused: vec![] };
        insta::assert_snapshot!(lines(&found).join("\n"));
        assert_eq!(lines(&RewindCount::default()), ["0 tasks would be rewound"]);
    }

    #[test]
    fn a_rate_is_tasks_a_second() {
        assert_eq!(time_for(50, 20), Duration::from_millis(2_500));
    }
}
