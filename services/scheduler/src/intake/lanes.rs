//! Handles messages concurrently, but those with the same key in order.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(super) struct Lanes {
    tasks: TaskTracker,
    /// The prefetch does not bound the messages in progress, because it restarts with every
    /// channel.
    capacity: Arc<Semaphore>,
    /// By key, a token that is cancelled when its latest message has been handled.
    last: BTreeMap<String, CancellationToken>,
    shutdown: CancellationToken,
}

impl Lanes {
    pub fn new(capacity: u16, shutdown: CancellationToken) -> Self {
        Self {
            tasks: TaskTracker::new(),
            capacity: Arc::new(Semaphore::new(capacity.into())),
            last: BTreeMap::new(),
            shutdown,
        }
    }

    /// Runs `work` after the earlier work for its key. After a shutdown it is dropped instead,
    /// because that work may have been abandoned.
    pub async fn spawn(
        &mut self,
        key: Option<String>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let permit = self.capacity.clone().acquire_owned().await;
        let (done, shutdown) = (CancellationToken::new(), self.shutdown.clone());
        self.last.retain(|_, done| !done.is_cancelled());
        let previous = key.and_then(|key| self.last.insert(key, done.clone()));
        self.tasks.spawn(async move {
            let _guards = (permit, done.drop_guard());
            if let Some(previous) = previous {
                previous.cancelled().await;
            }
            if !shutdown.is_cancelled() {
                work.await;
            }
        });
    }

    pub async fn finish(self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}
