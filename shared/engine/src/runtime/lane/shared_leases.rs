//! Lets sibling tasks update a shared lease in one call to the store.
//!
//! Their commits guard the same record, so only the first would apply. Instead, each is decided on
//! the record as the previous one leaves it, and guards that commit's ID. The store applies commits
//! in order: if one is rejected, so are those built on it.

use std::collections::BTreeMap;

use standfast_domain::commit::CommitId;
use standfast_domain::state::record::{Key, Record};
use standfast_domain::state::view::View;

use super::TaskBatch;
use crate::runtime::core::{DeferredWork, EngineCore};

/// The leases of ancestors that staged commits will write.
#[derive(Default)]
pub(super) struct PendingLeases(BTreeMap<Key, (Record, CommitId)>);

impl PendingLeases {
    pub fn apply_to(&self, view: &mut View) {
        for (key, (record, id)) in &self.0 {
            if view.knows(key) {
                view.load(key.clone(), Some(record.clone()), Some(*id));
            }
        }
    }

    pub fn record(&mut self, view: &View, id: CommitId) {
        for change in view.changes() {
            if let (key @ Key::AncestorLease(_), _, Some(record)) = change {
                self.0.insert(key.clone(), (record.clone(), id));
            }
        }
    }
}

fn loaded_leases(view: &View) -> impl Iterator<Item = Key> + use<> {
    view.shared_keys().into_iter().filter(|key| matches!(key, Key::AncestorLease(_)))
}

/// Splits batches into groups, each of which must be staged before the next is decided.
pub(super) fn groups(mut batches: Vec<TaskBatch>) -> Vec<Vec<TaskBatch>> {
    let sharing = batches.extract_if(.., |batch| loaded_leases(&batch.view).next().is_some());
    let mut groups: Vec<_> = sharing.map(|batch| vec![batch]).collect();
    groups.push(batches);
    groups
}

/// Removes shared leases from a view before it is cached. Siblings will have changed them.
pub(super) fn forget(view: &mut View) {
    loaded_leases(view).for_each(|key| view.forget(&key));
}

/// Refills a waiting list that a commit has emptied, if more steps wait than it held.
pub(super) fn wake_overflow(core: &EngineCore, view: &View) {
    for change in view.changes() {
        if let (_, Some(Record::Lease(before)), Some(Record::Lease(now))) = change {
            for queue in before.overflow.difference(&now.overflow) {
                core.defer(DeferredWork::WakeOverflow(view.task().clone(), queue.clone()));
            }
        }
    }
}
