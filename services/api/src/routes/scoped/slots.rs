//! Limits the open streams of scoped tokens.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use standfast_domain::ids::{Principal, TaskId};

use crate::middleware::problems::ApiError;

/// The streams of one process. They bound its memory and file descriptors.
const STREAMS_MAX: usize = 5_000;
/// The streams of one user on one task or conversation, so that no token can take all slots.
const STREAMS_PER_HOLDER_MAX: usize = 50;

type Holder = (TaskId, Principal);

#[derive(Default)]
pub(crate) struct StreamSlots(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    total: usize,
    by_holder: BTreeMap<Holder, usize>,
}

/// Counts as an open stream until it is dropped.
pub(super) struct StreamSlot(Arc<StreamSlots>, Holder);

impl StreamSlots {
    pub(super) fn acquire(self: &Arc<Self>, holder: Holder) -> Result<StreamSlot, ApiError> {
        let mut counts = self.lock();
        if counts.total >= STREAMS_MAX {
            return Err(ApiError::too_many(format!(
                "this API process already has {STREAMS_MAX} open streams; retry later, or add \
                 another process"
            )));
        }
        let own = counts.by_holder.entry(holder.clone()).or_default();
        if *own >= STREAMS_PER_HOLDER_MAX {
            let detail = format!("this user already has {own} streams of it open; close some");
            return Err(ApiError::too_many(detail));
        }
        *own += 1;
        counts.total += 1;
        Ok(StreamSlot(self.clone(), holder))
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        let mut counts = self.0.lock();
        counts.total -= 1;
        if let Some(own @ 2..) = counts.by_holder.remove(&self.1) {
            counts.by_holder.insert(self.1.clone(), own - 1);
        }
    }
}
