//! Replies to a batch's commands, and requeues those that did not fit into the commit.

use std::collections::BTreeSet;

use standfast_domain::commit::batch::{BATCH_CHANGES_MAX, DecidedBatch, claim_keys, input_keys};
use standfast_domain::error::DecideError;
use standfast_domain::ids::StepId;
use standfast_domain::queries::journal::page_keys;
use standfast_domain::rules::{Command, prefetch_keys};
use standfast_domain::state::record::Key;
use standfast_domain::state::view::View;

use super::{CommandRequest, ExecutionResult, TaskBatch};
use crate::EngineError;
use crate::dispatch::claims::{effect_keys, lease_keys};
use crate::ports::StoreError;

/// Replies to the decided commands of a batch. Those that did not fit into the commit remain.
pub(super) fn reply(batch: &mut TaskBatch, decided: Box<DecidedBatch>) {
    let now = decided.now;
    let count = decided.results.len();
    let results = decided.results.into_iter().zip(decided.changed).enumerate();
    for (request, (place, (result, acted))) in batch.requests.drain(..count).zip(results) {
        let CommandRequest { command, wanted_keys: wants, reply: Some(reply), .. } = request else {
            continue;
        };
        let claim = decided.chained_claims.get(&place);
        let view = &batch.view;
        let answer = match result {
            Ok(()) => {
                let stayed = claim.and_then(claimed_step);
                let own = wants.into_iter().chain(input_keys(view, &command));
                let own =
                    own.chain(started_calls(&command).iter().flat_map(|call| {
                        claim_keys(call).into_iter().chain(effect_keys(view, call))
                    }));
                let own = own.chain(unread_entries(view, &command));
                let claims = claim.is_some()
                    || matches!(command, Command::ClaimStep(_))
                    || !started_calls(&command).is_empty();
                let own = own.chain(claims.then(|| lease_keys(view)).into_iter().flatten());
                let records = match (claim, &stayed) {
                    (Some(claim), Some(step)) => {
                        let next = claim_keys(step).into_iter();
                        view.subset(own.chain(next).chain(input_keys(view, claim)))
                    }
                    _ => view.subset(own),
                };
                Ok(ExecutionResult { now, changed: acted, records, chained_step: stayed })
            }
            Err(refusal) => Err(EngineError::Refused(refusal)),
        };
        let _ = reply.send(answer); // the caller may be gone
    }
}

impl TaskBatch {
    /// Prepares to decide a batch again on current records, and returns those to load. If the
    /// header has not changed, the view keeps what it covers, which for a long task is most of it.
    pub(super) fn keys_to_refresh(&mut self) -> Vec<Key> {
        match self.view.is_missing() || !self.view.knows(&Key::Header) {
            true => self.view.commit_refused(),
            false => self.view.keep_header_version(),
        }
        let of_request = |it: &CommandRequest| [prefetch_keys(&it.command), it.wanted_keys.clone()];
        let keys = self.requests.iter().flat_map(of_request).flatten().chain([Key::Header]);
        let keys = keys.filter(|key| !key.is_immutable() || !self.view.knows(key));
        Vec::from_iter(BTreeSet::from_iter(keys))
    }

    /// Drops a view that may hold records which the store has lost.
    pub(super) fn discard_if_older_than(&mut self, generation: u64) {
        if std::mem::replace(&mut self.generation, generation) != generation {
            *self.view = View::new(self.task.clone());
            (self.is_fresh, self.large_bytes) = (true, 0);
            self.remaining.clear(); // the `work` index has the pending follow-ups
        }
    }

    /// Returns true if a function's request goes on to claim a limited call. It then needs no
    /// message, which would only race with that claim.
    pub(super) fn will_claim(&self, step: &StepId) -> bool {
        self.requests.iter().any(|request| match &request.command {
            Command::Function(function) => function.awaits_permit(&self.view, step),
            _ => false,
        })
    }
}

fn started_calls(command: &Command) -> &[StepId] {
    if let Command::Function(request) = command { &request.start } else { &[] }
}

/// Returns the keys of the journal entries that a function's response will list.
fn unread_entries(view: &View, command: &Command) -> Vec<Key> {
    let Command::Function(request) = command else { return Vec::new() };
    page_keys(view, &request.at.step, request.received)
}

fn claimed_step(command: &Command) -> Option<StepId> {
    match command {
        Command::ClaimStep(claim) => Some(claim.step.clone()),
        _ => None,
    }
}

/// Returns an undecided batch with the records to load for another round. Follow-ups of accepted
/// commands are rejected only on an inconsistent view, so a rejection on fresh records is final.
pub(super) fn reload_batch(
    mut batch: TaskBatch,
    error: DecideError,
) -> Option<(TaskBatch, Vec<Key>)> {
    match error {
        DecideError::MissingRecords(keys) => Some((batch, keys)),
        DecideError::Rejected(_) if !batch.is_fresh => {
            batch.view.commit_refused();
            batch.is_fresh = true;
            Some((batch, vec![Key::Header]))
        }
        DecideError::Rejected(refusal) => {
            fail(batch, &refusal.into());
            None
        }
    }
}

/// Returns a batch whose commit was too large, with a lower change limit for another round. A
/// command that does not fit on its own fails. Oversized follow-ups are left to the sweep.
pub(super) fn shrink_batch(mut batch: TaskBatch, excess: String) -> Option<(TaskBatch, Vec<Key>)> {
    if batch.changes_max > 1 {
        batch.changes_max /= 2;
        return Some((batch, Vec::new()));
    }
    tracing::error!(task = %batch.task, excess, "a command does not fit into a commit");
    if batch.requests.is_empty() {
        return None;
    }
    let first = batch.requests.remove(0);
    if let Some(reply) = first.reply {
        let _ = reply.send(Err(StoreError::Corrupt(excess).into())); // the caller may be gone
    }
    batch.changes_max = BATCH_CHANGES_MAX;
    (!batch.requests.is_empty()).then_some((batch, Vec::new()))
}

pub(super) fn fail(batch: TaskBatch, error: &EngineError) {
    for request in batch.requests {
        if let Some(reply) = request.reply {
            let _ = reply.send(Err(error.clone())); // the caller may be gone
        }
    }
}
