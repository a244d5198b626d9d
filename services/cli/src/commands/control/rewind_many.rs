//! `standfast rewind` with filters: counts first, asks, and takes back page by page, no faster
//! than told.

use std::time::Duration;

use serde::Serialize;
use standfast_protocol::bulk::{BulkFilter, RefusedTask};
use standfast_protocol::bulk_rewinds::{
    CountRewindsRequest, RewindManyRequest, RewindManyResponse,
};
use standfast_sdk::Client;
use tokio::time::{Instant, sleep_until};

use super::bulk::{self, name_refused};
use crate::confirm;
use crate::connect::{IfMissing, ServerArgs, connect};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::show::quantities;

/// Tasks that one call takes back at most, as the server has it.
const PAGE_MAX: u32 = 200;

/// What is asked for besides the filter.
pub struct BulkRewindOptions {
    /// Only tasks in which this step has failed.
    pub step: Option<String>,
    /// Only tasks in which a step has failed like this.
    pub class: Option<String>,
    /// Why, for the history of each.
    pub reason: Option<String>,
    /// Tasks a second at most.
    pub per_second: Option<u32>,
    /// Only count.
    pub count: bool,
    /// Do not ask.
    pub yes: bool,
    /// Print JSON.
    pub json: bool,
}

/// What a rewind of all that match would do.
#[derive(Debug, Default, Serialize)]
struct RewindCount {
    tasks: u64,
    ended: u64,
    steps: u64,
    effects: u64,
    refused: Vec<RefusedTask>,
}

/// Counts, asks, takes back. Broken off anywhere, the same command goes on where it was.
pub async fn execute(
    mut filter: BulkFilter,
    how: BulkRewindOptions,
    place: &ServerArgs,
) -> Result<Exit, CliError> {
    if filter.is_empty() && how.step.is_none() && how.class.is_none() {
        let message = "name a task, or filters such as --state, --label, --step or --class; \
                       without them every task in which something has failed would be meant";
        return Err(CliError::usage(message));
    }
    let connection = connect(place, IfMissing::Refuse).await?;
    let found = count(&connection.client, &mut filter, &how).await?;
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
            output::line(&format!("{} taken back", bulk::tasks(done.rewound)))?;
            name_refused(&done.refused);
        }
    }
    if !works && done.rewound > 0 {
        output::note(&place.idle_note(None));
    }
    Ok(Exit::Completed)
}

/// Counts, and bounds the filter by the time of that, so that what fails later is not meant.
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

/// Says what was counted, and whether to go on: as told, or as a person answers.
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
    let instead = "add --yes to take them back, or --count to count alone";
    let yes = confirm::ask(&format!("Take back {}?", bulk::tasks(found.tasks)), instead)?;
    if !yes {
        output::note("nothing was taken back");
    }
    Ok(yes)
}

fn lines(found: &RewindCount) -> Vec<String> {
    let mut lines = vec![format!("{} would be taken back", bulk::tasks(found.tasks))];
    if found.tasks > 0 {
        lines.push(format!("runs again  {}", quantities::count(found.steps, "step")));
    }
    if found.effects > 0 {
        let effects = quantities::count(found.effects, "effect");
        lines.push(format!("stays       {effects} of these steps: not sent again"));
    }
    if found.ended > 0 {
        lines.push(format!("goes on     {} that ended", bulk::tasks(found.ended)));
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
            let rewound = format!("{} taken back before that", bulk::tasks(done.rewound));
            CliError::from(error).and(rewound).and("the same command goes on where this one ended")
        })?;
        done.rewound += page.rewound;
        done.refused.extend(page.refused);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(done);
        }
        if done.rewound - told >= u64::from(PAGE_MAX) && !how.json {
            output::note(&format!("taken back {} of {}", done.rewound, found.tasks));
            told = done.rewound;
        }
        if let Some(rate) = how.per_second {
            sleep_until(begin + time_for(done.rewound, rate)).await;
        }
    }
}

/// Gives how long so many tasks take at a rate.
fn time_for(tasks: u64, per_second: u32) -> Duration {
    Duration::from_secs_f64(tasks as f64 / f64::from(per_second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_says_what_runs_again_what_stays_and_what_goes_on() {
        let found =
            RewindCount { tasks: 2_000, ended: 1, steps: 4_000, effects: 3, refused: vec![] };
        insta::assert_snapshot!(lines(&found).join("\n"));
        assert_eq!(lines(&RewindCount::default()), ["0 tasks would be taken back"]);
    }

    #[test]
    fn a_rate_is_tasks_a_second() {
        assert_eq!(time_for(50, 20), Duration::from_millis(2_500));
    }
}
