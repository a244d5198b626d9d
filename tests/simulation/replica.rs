//! A replica that lags as far as it can: it has only what some process has confirmed.

use standfast_engine::ports::{StoreError, Timeline};
use standfast_stores::memory::{MemoryStore, MemoryStoreContents};

#[derive(Default)]
pub struct Replica {
    pub contents: MemoryStoreContents,
    pub timeline: Timeline,
    pub is_down: bool,
}

impl Replica {
    pub fn confirm(&mut self, primary: &MemoryStore) -> Result<Timeline, StoreError> {
        if self.is_down {
            return Err(StoreError::Unreplicated("the replica is down".to_owned()));
        }
        self.contents.clone_from(&primary.contents());
        Ok(self.timeline)
    }

    /// Replaces the primary. Returns true if that loses events.
    pub fn promote(&mut self, primary: &MemoryStore) -> bool {
        self.timeline.0 += 1;
        let before = std::mem::replace(&mut *primary.contents(), self.contents.clone());
        before.events != self.contents.events
    }
}
