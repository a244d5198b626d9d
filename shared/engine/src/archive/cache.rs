//! Keeps recently read archives, because one request reads a task many times.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::OnceCell;

use super::format;
use crate::ports::{ScopeContents, StoreError};

/// Archives per process: more than a page of child tasks.
const ENTRIES_MAX: usize = 512;
/// Uncompressed bytes of all archives: twice the largest one.
const BYTES_MAX: usize = 128 * 1024 * 1024;
/// How long a download is reused, which bounds how late damage to its blob is noticed.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The contents and their size. Concurrent readers share one download.
type Slot = Arc<OnceCell<(Arc<ScopeContents>, usize)>>;

struct Entry {
    blob: String,
    created: Duration,
    slot: Slot,
}

/// Archives by blob name, the oldest first. A blob never changes, so no entry is ever stale.
#[derive(Default)]
pub(super) struct ArchiveCache(Mutex<VecDeque<Entry>>);

impl ArchiveCache {
    /// Returns an archive, and runs `download` unless it is cached. Errors are not cached.
    pub async fn get(
        &self,
        blob: &str,
        now: Duration,
        download: impl Future<Output = Result<ScopeContents, StoreError>>,
    ) -> Result<Arc<ScopeContents>, StoreError> {
        let slot = self.slot(blob, now);
        let init = || async {
            let contents = download.await?;
            let size = format::size(&contents);
            Ok::<_, StoreError>((Arc::new(contents), size))
        };
        let found = slot.get_or_try_init(init).await.map(|(contents, _)| contents.clone());
        self.evict();
        found
    }

    fn slot(&self, blob: &str, now: Duration) -> Slot {
        let mut entries = self.lock();
        entries.retain(|entry| now.saturating_sub(entry.created) < AGE_MAX);
        if let Some(entry) = entries.iter().find(|entry| entry.blob == blob) {
            return entry.slot.clone();
        }
        let slot = Slot::default();
        entries.push_back(Entry { blob: blob.to_owned(), created: now, slot: slot.clone() });
        slot
    }

    fn evict(&self) {
        let size = |entry: &Entry| entry.slot.get().map_or(0, |(_, size)| *size);
        let mut entries = self.lock();
        let mut bytes: usize = entries.iter().map(size).sum();
        while entries.len() > ENTRIES_MAX || bytes > BYTES_MAX {
            let Some(oldest) = entries.pop_front() else { break };
            bytes = bytes.saturating_sub(size(&oldest));
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn put(cache: &ArchiveCache, blob: &str, bytes: usize) {
        let contents = ScopeContents { records: Vec::new(), events: vec![vec![0; bytes]] };
        cache.get(blob, Duration::ZERO, async { Ok(contents) }).await.unwrap();
    }

    async fn has(cache: &ArchiveCache, blob: &str, now: Duration) -> bool {
        cache.get(blob, now, async { Err(StoreError::Unavailable(String::new())) }).await.is_ok()
    }

    #[tokio::test]
    async fn entries_are_bounded_by_bytes_number_and_age() {
        let cache = ArchiveCache::default();
        for blob in ["a", "b", "c"] {
            put(&cache, blob, BYTES_MAX / 2).await;
        }
        assert!(has(&cache, "b", Duration::ZERO).await && !has(&cache, "a", Duration::ZERO).await);
        for number in 0..ENTRIES_MAX {
            put(&cache, &number.to_string(), 1).await;
        }
        assert!(has(&cache, "1", Duration::ZERO).await && !has(&cache, "c", Duration::ZERO).await);
        assert!(!has(&cache, "1", AGE_MAX).await);
    }
}
