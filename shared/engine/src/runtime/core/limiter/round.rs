//! Applies a batch of operations to one limit, and builds its commit.

use standfast_domain::commit::{Commit, CommitId, IndexChange, Scope};
use standfast_domain::flow::{Acquisition, Limit, LimitId, Ticket, Upkeep, Waiter};
use standfast_domain::state::index::{SEPARATOR, time_key};
use standfast_domain::time::{Span, Time};

use super::{Known, LIMITS, LimitOperation, encode};
use crate::ports::IndexRange;

pub(super) struct Round {
    pub id: LimitId,
    pub limit: Limit,
    /// For each operation, when it may start, if it is a granted acquisition.
    pub starts: Vec<Option<Time>>,
    pub woken: Vec<Ticket>,
    pub upkeep: Upkeep,
    version: Option<CommitId>,
    /// The `due` and `waiting` of the stored record.
    stored: (Option<Time>, u64),
    queued: Vec<Waiter>,
    /// The limit's time, which is `lag` behind that of the process.
    pub now: Time,
    pub lag: Span,
}

impl Round {
    pub fn new<'o>(
        id: LimitId,
        Known { mut limit, version, lag }: Known,
        operations: impl Iterator<Item = &'o LimitOperation>,
        now: Time,
    ) -> Self {
        let now = Time(now.0.saturating_sub_unsigned(lag.0));
        let stored = (limit.due, limit.waiting);
        let (mut starts, mut queued, mut upkeep) = (Vec::new(), Vec::new(), None);
        for operation in operations {
            let mut start = None;
            match operation {
                LimitOperation::Acquire(ticket, rank, is_resumed, request) => {
                    match limit.acquire(ticket, rank, *is_resumed, request, now) {
                        Acquisition::Granted(at) => start = Some(at),
                        Acquisition::Queued(waiter) => queued.push(waiter),
                        Acquisition::AlreadyQueued => {}
                    }
                }
                LimitOperation::Release(ticket, has_ended) => limit.release(ticket, *has_ended),
                LimitOperation::Forget(ticket, is_gone) => limit.forget(ticket, *is_gone),
                LimitOperation::BackOff(delay) => limit.back_off(*delay, now),
                LimitOperation::Override(terms) => limit.set_override(*terms),
                LimitOperation::Check => _ = upkeep.get_or_insert_with(|| limit.upkeep(now)),
            }
            starts.push(start);
        }
        let (woken, upkeep) = (Vec::new(), upkeep.unwrap_or_default());
        Self { id, limit, starts, woken, upkeep, version, stored, queued, now, lag }
    }

    /// Returns the page of stored waiters that [`Round::finish`] needs, if there are any.
    pub fn first_waiters(&self) -> Option<IndexRange> {
        let page = || IndexRange::first_page(self.id.partition(), &self.waiters_index());
        (self.stored.1 > 0).then(|| IndexRange { limit: self.limit.wakeable(), ..page() })
    }

    fn waiters_index(&self) -> String {
        format!("waiters:{}", self.id.field())
    }

    /// Wakes waiters, and returns the commit. Its guard also covers the page of waiters, because
    /// every change to their index writes the record.
    pub fn finish(&mut self, mut first: Vec<Waiter>, commit: CommitId) -> Commit {
        let wanted = self.limit.wakeable();
        first.extend(self.queued.iter().cloned());
        if first.len() < wanted {
            self.limit.waiting = first.len() as u64; // the index was changed by hand
        }
        first.sort_by_key(|waiter| waiter.position);
        first.truncate(wanted);
        first.truncate(self.limit.wake(&first, self.now));

        let (index, field) = (self.waiters_index(), self.id.field());
        let entry = |waiter: &Waiter| (index.as_str(), waiter.member());
        let added = self.queued.iter().filter(|waiter| !first.contains(waiter));
        let removed = first.iter().filter(|waiter| !self.queued.contains(waiter));
        let mut changes: Vec<_> = removed.map(entry).map(IndexChange::remove).collect();
        changes.extend(added.map(entry).map(IndexChange::add));
        if self.stored.0 != self.limit.due {
            let entry = |due: Time| (LIMITS, [time_key(due).as_str(), &field].join(SEPARATOR));
            changes.extend(self.stored.0.map(entry).map(IndexChange::remove));
            changes.extend(self.limit.due.map(entry).map(IndexChange::add));
        }
        self.woken = first.into_iter().map(|waiter| waiter.ticket).collect();
        let commit = Commit::new(commit, Scope::Partition(self.id.partition()));
        let commit = commit.guard(field.as_str(), self.version).change_indexes(changes);
        match self.limit.due {
            Some(_) => commit.put(field, encode(&self.limit)),
            None => commit.remove(field),
        }
    }
}
