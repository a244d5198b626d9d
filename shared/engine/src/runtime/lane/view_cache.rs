//! A lane's LRU cache of task views, bounded by views, records and bytes.

use std::collections::HashMap;

use standfast_domain::ids::TaskId;
use standfast_domain::state::view::View;

use super::Contention;

/// Views kept per lane.
const VIEWS_MAX: usize = 4_096;
/// Maximum records in all cached views: enough for one task of the maximum size. A larger view is
/// not cached, and is reloaded incrementally.
const RECORDS_MAX: usize = 65_536;
/// Maximum stored bytes of large records in all cached views. They use several times that in
/// memory.
pub(super) const LARGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The size from which a record counts as large. It covers inputs and outputs, but not the records
/// that every step has.
const LARGE_RECORD_BYTES_MIN: usize = 1024;

/// Returns a record's contribution to its view's `large_bytes`.
pub(super) fn large_record_bytes(bytes: usize) -> usize {
    if bytes >= LARGE_RECORD_BYTES_MIN { bytes } else { 0 }
}

pub(super) struct CachedView {
    pub view: Box<View>,
    pub contention: Contention,
    /// Bytes of the large records that were loaded into or written from the view.
    pub large_bytes: usize,
    /// The store's generation when it was first loaded.
    pub generation: u64,
    age: u64,
}

#[derive(Default)]
pub(super) struct ViewCache {
    views: HashMap<TaskId, CachedView>,
    records: usize,
    large_bytes: usize,
    age: u64,
}

impl ViewCache {
    /// Removes and returns a task's view.
    pub fn take(&mut self, task: &TaskId) -> Option<CachedView> {
        let cached = self.views.remove(task)?;
        self.records -= cached.view.len();
        self.large_bytes -= cached.large_bytes;
        Some(cached)
    }

    /// Caches a view, unless it alone exceeds the limits.
    pub fn insert(
        &mut self,
        view: Box<View>,
        contention: Contention,
        large_bytes: usize,
        generation: u64,
    ) {
        let len = view.len();
        if len > RECORDS_MAX || large_bytes > LARGE_BYTES_MAX {
            return;
        }
        while self.views.len() >= VIEWS_MAX
            || self.records + len > RECORDS_MAX
            || self.large_bytes + large_bytes > LARGE_BYTES_MAX
        {
            self.evict_older_half();
        }
        self.age += 1;
        self.records += len;
        self.large_bytes += large_bytes;
        self.views.insert(
            view.task().clone(),
            CachedView { view, contention, large_bytes, generation, age: self.age },
        );
    }

    /// Evicts the least recently used half of the views.
    fn evict_older_half(&mut self) {
        let mut ages: Vec<u64> = self.views.values().map(|cached| cached.age).collect();
        let middle = ages.len() / 2;
        let newest = *ages.select_nth_unstable(middle).1;
        self.views.retain(|_, cached| cached.age > newest);
        self.records = self.views.values().map(|cached| cached.view.len()).sum();
        self.large_bytes = self.views.values().map(|cached| cached.large_bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(number: u8) -> TaskId {
        TaskId::random([number; 16])
    }

    fn keep(views: &mut ViewCache, number: u8, large_bytes: usize) {
        views.insert(
            Box::new(View::for_missing_task(task(number))),
            Contention::default(),
            large_bytes,
            0,
        );
    }

    #[test]
    fn large_records_evict_the_least_recently_used_views() {
        let mut views = ViewCache::default();
        for number in 0..8 {
            keep(&mut views, number, LARGE_BYTES_MAX / 8);
        }
        let first = views.take(&task(0)).expect("there is room for all eight");
        views.insert(first.view, first.contention, first.large_bytes, 0);
        keep(&mut views, 8, 1);
        let left: Vec<u8> = (0..9).filter(|number| views.take(&task(*number)).is_some()).collect();
        assert_eq!(left, [0, 6, 7, 8]);
        assert_eq!((views.records, views.large_bytes), (0, 0));
    }

    #[test]
    fn an_oversized_view_is_not_cached_and_evicts_nothing() {
        let mut views = ViewCache::default();
        keep(&mut views, 1, 7);
        keep(&mut views, 2, LARGE_BYTES_MAX + 1);
        assert!(views.take(&task(2)).is_none());
        assert!(views.take(&task(1)).is_some());
    }

    #[test]
    fn records_below_the_threshold_do_not_count_as_large() {
        assert_eq!(
            (
                large_record_bytes(LARGE_RECORD_BYTES_MIN - 1),
                large_record_bytes(LARGE_RECORD_BYTES_MIN)
            ),
            (0, LARGE_RECORD_BYTES_MIN)
        );
    }
}
