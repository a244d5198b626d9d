//! A task that a build cannot replay causes no busy loop.

use super::{Check, Oracle};
use crate::guarantees::journal::{Event, text};

/// Returns true if an event may change what the code has to replay.
fn allows_replay(event: &Event) -> bool {
    let edits_journal = ["cut", "retried", "kept"].contains(&text(&event.data["change"]));
    (event.kind == "journal_changed" && edits_journal) || event.call.is_some()
}

impl Oracle<'_> {
    /// After a mismatch, only a user's command lets the same build run the function again.
    pub(super) fn check_builds(&self) {
        let app = &self.journal.app;
        for (task, event) in self.events("journal_changed").filter(|it| self.journal.is_app(it.0)) {
            let Some(build) = event.data["incompatibility"]["build"].as_str() else { continue };
            let mut later = task.between(event.moment, u64::MAX);
            let until = later.find(|it| allows_replay(it)).map_or(u64::MAX, |it| it.moment);
            let is_replayed = app.attempts.iter().any(|it| {
                (it.task, it.step.as_str()) == (task.index, text(&event.data["step"]))
                    && (event.moment < it.requested && it.moment < until)
                    && (!app.has_builds || app.releases[it.release].build() == build)
            });
            self.require(Check::MismatchIsNotReplayed, !is_replayed, task, event.moment, build);
        }
    }
}
