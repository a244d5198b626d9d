//! Reads and matches the cancellations in the ledgers of a job.

use std::collections::BTreeSet;

use super::View;
use super::superseded::key_in;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::record::{CallKind, Key, Record};
use crate::state::superseded::{CancelledTask, Match, SHARDS, shard_of_text, start_digest};

/// An outstanding cancellation, and the task that lists it if that is another one.
pub(crate) type ListedCancellation<'v> = (&'v CancelledTask, Option<&'v TaskId>);

fn matched_key(entry: &CancelledTask, ledger: Option<&TaskId>) -> Key {
    key_in(ledger, Key::Matched(shard_of_text(&entry.start_sha256)))
}

impl View {
    /// Returns the outstanding cancellations of the task's own ledger and of those that it shares.
    pub(crate) fn outstanding_cancellations(
        &self,
    ) -> Result<Vec<ListedCancellation<'_>>, DecideError> {
        self.cancellations_in(&Vec::from_iter(0..SHARDS))
    }

    /// Returns the outstanding cancellation of the task that a call is about to start, if any.
    pub fn cancellation_for(&self, step: &StepId) -> Result<Option<CancelledTask>, DecideError> {
        Ok(self.cancellations_for(step)?.first().map(|(entry, _)| (*entry).clone()))
    }

    /// Records that a call has started the task that now stands for a cancelled one.
    pub(crate) fn take_cancellation(&mut self, step: &StepId) -> Result<(), DecideError> {
        let taken = self.cancellations_for(step)?.into_iter();
        let taken = taken.map(|(entry, ledger)| (matched_key(entry, ledger), entry.task.clone()));
        for (key, task) in Vec::from_iter(taken) {
            self.edit_matches(key, |matched| {
                matched.insert(task.to_string(), Match::Taken);
            })?;
        }
        Ok(())
    }

    /// Makes cancellations that are listed again outstanding again.
    pub(crate) fn forget_cancellation_matches(
        &mut self,
        entries: &[CancelledTask],
    ) -> Result<(), DecideError> {
        if !self.header()?.has_superseded {
            return Ok(());
        }
        self.require(entries.iter().map(|entry| matched_key(entry, None)))?;
        entries.iter().try_for_each(|entry| {
            self.edit_matches(matched_key(entry, None), |matched| {
                matched.remove(entry.task.as_str());
            })
        })
    }

    /// Returns the entries of the one cancelled task that a call repeats. Several ledgers may list
    /// it.
    fn cancellations_for(&self, step: &StepId) -> Result<Vec<ListedCancellation<'_>>, DecideError> {
        let header = self.header()?;
        if !header.is_rerun() {
            return Ok(Vec::new());
        }
        let definition = self.definition(step)?;
        let is_start = definition.call.is_some()
            && !definition.is_call(CallKind::Continue)
            && definition.plan.with.get("each").is_none();
        let Some(children) = definition.plan.uses.children().filter(|_| is_start) else {
            return Ok(Vec::new());
        };
        let digest = start_digest(&children.plan.kind, &children.input(&definition.plan.with));
        // Of two identical calls, only the one that replaces the cancelled task is cancelled.
        let replaced = definition.replaces.as_ref().and_then(|it| it.child.as_ref());
        let mut found = self.cancellations_in(&[shard_of_text(&digest)])?;
        found.retain(|(it, _)| it.start_sha256 == digest && replaced.is_none_or(|t| *t == it.task));
        let chosen = found.iter().map(|(it, _)| *it).min_by_key(|it| it.step != *step);
        found.retain(|(it, _)| chosen.is_some_and(|chosen| chosen.task == it.task));
        Ok(found)
    }

    fn cancellations_in(&self, shards: &[u32]) -> Result<Vec<ListedCancellation<'_>>, DecideError> {
        let header = self.header()?;
        let own = header.has_superseded.then_some(None);
        let ledgers = header.lineage().ledgers.iter().filter(|it| *it != self.task());
        let lists = Vec::from_iter(own.into_iter().chain(ledgers.map(Some)).flat_map(|ledger| {
            shards.iter().map(move |shard| (key_in(ledger, Key::Superseded(*shard)), ledger))
        }));
        self.require(lists.iter().map(|(key, _)| key.clone()))?;
        let mut listed = Vec::new();
        for (key, ledger) in &lists {
            if let Some(Record::Superseded(list)) = self.get(key)? {
                listed.extend(list.cancelled.iter().map(|entry| (entry, *ledger)));
            }
        }
        self.require(BTreeSet::from_iter(listed.iter().map(|it| matched_key(it.0, it.1))))?;
        let mut outstanding = Vec::new();
        for (entry, ledger) in listed {
            match self.get(&matched_key(entry, ledger))? {
                Some(Record::Matched(matched)) if matched.contains_key(entry.task.as_str()) => {}
                _ => outstanding.push((entry, ledger)),
            }
        }
        Ok(outstanding)
    }
}
