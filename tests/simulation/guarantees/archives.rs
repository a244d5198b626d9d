//! Archiving and purging, which half of the seeds add. The oracle's other rules apply unchanged.

use std::time::Duration;

use standfast_domain::commit::{Commit, Scope};
use standfast_engine::ports::ScopeContents;

use super::actions;
use super::client::Client;
use super::journal::Journal;
use super::plans::ADMIN;
use crate::process::SimulatedProcess;
use crate::trace::pause;

/// Covers two rounds of the slowest scheduler's archiving job.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns true if a seed archives and purges.
pub fn applies_to(seed: u64) -> bool {
    seed % 2 == 1
}

/// Returns true if a seed compresses finished functions. Such a seed does not archive.
pub fn compresses(seed: u64) -> bool {
    !applies_to(seed) && !seed.is_multiple_of(10)
}

/// Waits until a task is being archived or has been, so that the next command meets either state.
pub async fn wait_for_archive(client: &Client, task: usize) {
    let accepts_frozen = client.world.chance(400);
    let is_reached = || {
        let task = &client.journal().tasks[task];
        task.archived.is_some() || task.erased.is_some() || (accepts_frozen && task.is_frozen)
    };
    let wait = async {
        while !is_reached() {
            pause(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(ARCHIVE_TIMEOUT, wait).await;
}

/// Purges a task while another command races with it, and then until it is gone.
pub async fn purge(client: &Client, task: usize) {
    let (url, job) = {
        let task = &client.journal().tasks[task];
        (format!("/v1/tasks/{}", task.id), task.job)
    };
    let purges = async {
        pause(client.world.random_duration(0, 120)).await;
        while client.journal().tasks[task].erased.is_none() {
            match client.delete(ADMIN, &url).await {
                (200, response) if response["pending"] == 0 => check_purged(client, task),
                (409, _) => client.world.trace.count("purge rejected"),
                _ => {}
            }
            pause(Duration::from_millis(500)).await;
        }
    };
    tokio::join!(biased; purges, actions::perform_any(client, job));
}

/// A complete purge leaves nothing of the task and its attached descendants.
fn check_purged(client: &Client, root: usize) {
    client.world.trace.count("task purged");
    let (mut journal, contents) = (client.journal(), client.world.store.contents());
    let is_attached = |task: usize| {
        let mut below = journal.ancestry(task).take_while(|task| task.index != root);
        journal.root(task).index == root && below.all(|task| task.detached.is_none())
    };
    let is_stored = |id: &str| {
        let mut scopes = contents.records.keys().chain(contents.events.keys());
        scopes.any(|scope| matches!(scope, Scope::Task(task) if task.as_str() == id))
    };
    let left = journal.tasks.iter().filter(|task| is_attached(task.index) && is_stored(&task.id));
    let left: Vec<String> =
        left.map(|task| format!("purge: {} is still stored", task.id)).collect();
    journal.violations.extend(left);
}

impl Journal {
    /// Checks that only finished tasks are archived, and that a restore brings back exactly what
    /// the stub replaced.
    pub fn record_replacement(
        &mut self,
        process: &SimulatedProcess,
        id: &str,
        mut before: ScopeContents,
        after: &ScopeContents,
    ) {
        let (trace, index) = (&process.world.trace, self.find(id).expect("it was submitted"));
        let task = &mut self.tasks[index];
        before.records.retain(|(field, _)| field != "archive");
        let (action, is_valid) = match task.archived.take() {
            Some(archived) => ("restored", archived == *after),
            None => {
                task.archived = Some(before);
                let is_inline =
                    after.records.iter().any(|it| it.1.bytes.starts_with(b"19 compressed"));
                (if is_inline { "compressed" } else { "archived" }, !task.is_open())
            }
        };
        task.is_frozen = false;
        trace.record(&process.name, format_args!("{id} is {action}"));
        trace.count(&format!("{} {action}", if task.parent.is_some() { "child" } else { "task" }));
        if !is_valid || task.erased.is_some() {
            self.violations.push(format!("archive: {id} was wrongly {action}"));
        }
    }

    /// Checks that no commit writes to a stub, except to delete it.
    pub fn check_archived_commit(&mut self, process: &SimulatedProcess, commit: &Commit) {
        let own = match &commit.scope {
            Scope::Task(id) => self.find(id.as_str()),
            Scope::Partition(_) | Scope::Installation => None,
        };
        let is_deletion = commit.writes == [("header".to_owned(), None)];
        let mut written = Vec::from_iter(own.filter(|_| !is_deletion && !commit.writes.is_empty()));
        written.extend(commit.replacements().filter_map(|(id, ..)| self.find(id.as_str())));
        for index in written {
            let task = &mut self.tasks[index];
            if let [(field, bytes)] = &commit.writes[..]
                && field == "archive"
            {
                task.is_frozen = bytes.is_some();
                process.world.trace.count(if task.is_frozen { "frozen" } else { "unfrozen" });
            } else if task.erased.is_none() && (task.archived.is_some() || task.is_frozen) {
                self.violations.push(format!("archive: {} was written to", task.id));
            }
        }
    }
}
