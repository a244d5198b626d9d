//! Periodically announces the worker and its load to the registry.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use standfast_domain::ids::{HandlerName, Queue};
use standfast_engine::dispatch::registry::{
    ANNOUNCEMENT_TTL, WorkerAnnouncement, WorkerLoad, WorkerProcess,
};

use super::runtime::WorkerRuntime;

/// The delay before announcing that the worker is full or has a free slot again. With short
/// attempts, this changes many times per second.
const LOAD_ANNOUNCE_DELAY: Duration = Duration::from_secs(1);

impl WorkerRuntime {
    /// Announces the worker periodically, immediately when a subscription is gained or lost, and
    /// shortly after it becomes full or has a free slot again.
    pub(super) async fn announce(self: Arc<Self>) {
        let worker = &self.worker;
        let names: Vec<HandlerName> = worker.names.iter().cloned().collect();
        let (id, principal) = (&worker.settings.worker, &self.runner.actor);
        let process = WorkerProcess {
            host: Some(rustix::system::uname().nodename().to_string_lossy().into_owned()),
            pid: Some(std::process::id()),
            receives_referrals: true,
            ..WorkerProcess::default()
        };
        loop {
            let known = worker.gauges.queues();
            let queues: Vec<Queue> = known.keys().cloned().collect();
            let cut_off = known.into_iter().filter(|(_, counts)| !counts.subscribed);
            let announced = WorkerAnnouncement {
                worker: id,
                principal,
                queues: &queues,
                unsubscribed: &cut_off.map(|(queue, _)| queue).collect::<Vec<_>>(),
                handlers: &names,
                load: Some(self.load()),
                process: &process,
            };
            if let Err(error) = worker.registry.announce(announced).await {
                tracing::debug!(%error, "failed to register the worker");
            }
            let loaded = async {
                self.load_changed.notified().await;
                tokio::time::sleep(LOAD_ANNOUNCE_DELAY).await;
            };
            tokio::select! {
                biased;
                () = tokio::time::sleep(ANNOUNCEMENT_TTL.to_std() / 3) => {}
                () = self.subscriptions_changed.notified() => {}
                () = loaded => {}
                () = self.runner.shutdown.cancelled() => return,
            }
        }
    }

    fn load(&self) -> WorkerLoad {
        let concurrency = u32::from(self.worker.settings.concurrency);
        WorkerLoad { concurrency, running: self.running.load(Ordering::Relaxed) }
    }
}
