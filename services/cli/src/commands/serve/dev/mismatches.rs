//! Tells the user which tasks could not follow a change of the code.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use standfast_domain::state::hold::HoldReason;
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::tasks::{TaskQuery, TaskView};
use standfast_sdk::Client;

use crate::commands::control::rewind_plan::named;
use crate::show::quantities;
use crate::wiring::endpoint::Endpoint;
use crate::{output, text};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reports each task when a replay mismatch blocks it, and when such tasks continue. Never returns.
pub async fn report(server: &Endpoint) {
    let Ok(client) = Client::new(&server.url, &server.token) else {
        return std::future::pending().await;
    };
    let waiting = Some(HoldReason::ReplayMismatch.to_string());
    let query = TaskQuery { waiting, limit: Some(PAGE_LIMIT_MAX), ..TaskQuery::default() };
    let mut known = BTreeSet::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(page) = client.list(&query).await {
            lines(&page.tasks, &mut known).iter().for_each(|line| output::note(&text::plain(line)));
        }
    }
}

/// Describes the holds that are not `known` by their task and start time, and updates that set.
fn lines(tasks: &[TaskView], known: &mut BTreeSet<(String, String)>) -> Vec<String> {
    let (before, mut groups) = (std::mem::take(known), BTreeMap::new());
    for task in tasks {
        for (call, hold) in task.holds.iter().filter_map(|it| Some((it.call.as_ref()?, it))) {
            let key = (task.id.clone(), hold.since.clone());
            // A child task that follows its parent names its own function.
            if !before.contains(&key) && hold.step.as_ref() != Some(call) {
                groups
                    .entry((&task.kind, call))
                    .or_insert((hold, Vec::new()))
                    .1
                    .push(task.id.clone());
            }
            known.insert(key);
        }
    }
    let mut lines = Vec::new();
    for ((kind, call), (hold, tasks)) in groups {
        let count = quantities::count(tasks.len() as u64, "task");
        lines.push(format!("{count} of `{kind}` could not follow the change: {}", named(&tasks)));
        lines.push(format!("  {}", hold.message));
        let rewind =
            format!("standfast rewind --waiting replay_mismatch --kind {kind} --to {call}");
        lines.push(format!("  undo the change, or run: {rewind}"));
    }
    if known.is_empty() && !before.is_empty() {
        lines.push("no task is blocked by a change any more".to_owned());
    }
    lines
}
