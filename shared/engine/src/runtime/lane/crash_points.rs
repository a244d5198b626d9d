//! The crash points within a commit.

use standfast_domain::rules::Command;

use super::TaskBatch;
use crate::ports::crash;

/// The stages of a commit that have crash points.
#[derive(Clone, Copy)]
pub(super) enum CommitStage {
    Before,
    Stored,
    Woken,
}

/// Passes the crash points of the commands that a batch carries.
pub(super) fn crash_points(batch: &TaskBatch, moment: CommitStage) {
    if !crash::COMPILED {
        return;
    }
    for request in &batch.requests {
        let [before, stored, woken] = match &request.command {
            Command::Submit(_) => ["submit.before", "submit.stored", "submit.woken"].map(Some),
            Command::ClaimStep(_) => [Some("claim.before"), Some("claim.stored"), None],
            Command::RecordIntent { .. } => [Some("intent.before"), Some("intent.stored"), None],
            Command::ConfirmEffect { .. } => [Some("receipt.before"), Some("receipt.stored"), None],
            Command::CompleteAttempt { .. } => {
                [Some("complete.before"), Some("complete.stored"), None]
            }
            _ => continue,
        };
        let name = match moment {
            CommitStage::Before => before,
            CommitStage::Stored => stored,
            CommitStage::Woken => woken,
        };
        name.into_iter().for_each(crash::point);
    }
}
