//! Notifies watching API processes of the tasks that this process has changed.
//!
//! A watcher renews its interest every few seconds. Without one, nothing is collected or sent. With
//! one, a process sends a bounded number of IDs at a bounded rate. Notices can be lost.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use standfast_domain::ids::TaskId;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Engine;
use crate::ports::{Broker, Topic};
use crate::runtime::broadcasts;
use crate::runtime::core::EngineCore;

/// How often a watcher renews its interest.
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// How long an interest lasts unless it is renewed.
const INTEREST_DURATION: Duration = Duration::from_secs(15);
/// The minimum time between two notices of a process. The first one is sent immediately.
pub(crate) const NOTICE_INTERVAL: Duration = Duration::from_millis(250);
/// How often an idle sender checks that its engine still exists.
const ENGINE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The most tasks that a notice names.
const TASKS_MAX: usize = 100;

/// A bounded set of changed tasks.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ChangedTasks {
    Listed(BTreeSet<TaskId>),
    /// There were too many, or some were missed.
    Unknown,
}

impl Default for ChangedTasks {
    fn default() -> Self {
        Self::Listed(BTreeSet::new())
    }
}

impl ChangedTasks {
    pub fn insert(&mut self, task: TaskId) {
        let Self::Listed(tasks) = self else { return };
        tasks.insert(task);
        if tasks.len() > TASKS_MAX {
            *self = Self::Unknown;
        }
    }

    /// Adds the tasks of a notice. An empty or unreadable one means that changes were missed.
    pub fn merge_notice(&mut self, body: &[u8]) {
        match serde_json::from_slice(body) {
            Ok(Self::Listed(tasks)) => tasks.into_iter().for_each(|task| self.insert(task)),
            Ok(Self::Unknown) | Err(_) => *self = Self::Unknown,
        }
    }

    fn broadcast(&self, broker: &dyn Broker) {
        let body = serde_json::to_vec(self).expect("IDs are JSON");
        broker.notify_listeners(Topic::Updates, body.into());
    }
}

/// Requests notices from all processes for the next [`INTEREST_DURATION`].
pub(crate) fn renew_interest(broker: &dyn Broker) {
    broker.notify_listeners(Topic::Watchers, "{}".into());
}

/// Starts to listen for watchers and to notify them, for as long as the engine lives.
pub fn start(engine: &Engine) {
    let (renew, interest) = watch::channel(Instant::now());
    let receive = move |body: &[u8]| {
        if !body.is_empty() {
            renew.send_replace(Instant::now() + INTEREST_DURATION);
        }
    };
    let (name, core) = (hex::encode(engine.random()), Arc::downgrade(&engine.core));
    let listener = broadcasts::listen(&engine.core.broker, Topic::Watchers, &name, receive);
    tokio::spawn(async move {
        run(core, interest).await;
        drop(listener);
    });
}

/// `interest` holds the time at which the latest interest expires.
async fn run(core: Weak<EngineCore>, mut interest: watch::Receiver<Instant>) {
    while core.strong_count() > 0 {
        match timeout(ENGINE_CHECK_INTERVAL, interest.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => continue,
        }
        let Some(core) = core.upgrade() else { return };
        let (mut changes, broker) = (core.subscribe_changes(), core.broker.clone());
        drop(core);
        // The watcher may have read tasks that changed before its interest arrived.
        ChangedTasks::Unknown.broadcast(&*broker);
        loop {
            let expiry = *interest.borrow_and_update();
            if expiry <= Instant::now() {
                break;
            }
            let first = tokio::select! {
                () = sleep_until(expiry) => continue,
                first = changes.recv() => first,
            };
            match first {
                Ok(task) => drain(task, &mut changes).broadcast(&*broker),
                Err(RecvError::Lagged(_)) => {
                    changes = changes.resubscribe();
                    ChangedTasks::Unknown.broadcast(&*broker);
                }
                Err(RecvError::Closed) => return,
            }
            sleep(NOTICE_INTERVAL).await;
        }
    }
}

/// Collects the changes that are already buffered.
fn drain(first: TaskId, changes: &mut Receiver<TaskId>) -> ChangedTasks {
    let mut changed = ChangedTasks::Listed(BTreeSet::from([first]));
    for _ in 0..changes.len() {
        match changes.try_recv() {
            Ok(task) => changed.insert(task),
            Err(TryRecvError::Lagged(_)) => changed = ChangedTasks::Unknown,
            Err(TryRecvError::Empty | TryRecvError::Closed) => break,
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_changes_becomes_one_small_notice() {
        let mut changed = ChangedTasks::default();
        for number in 0..=TASKS_MAX {
            assert_ne!(changed, ChangedTasks::Unknown);
            changed.insert(TaskId::parse(&format!("t00-{number:013}")).unwrap());
        }
        assert_eq!(changed, ChangedTasks::Unknown);
    }
}
