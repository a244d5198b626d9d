//! Follows the changes that all processes make to tasks, so that lists need not poll.
//!
//! The subscribers of a process share one broker subscription and one read of each changed task.
//! Both stop with the last subscriber.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use standfast_domain::ids::TaskId;
use standfast_domain::rules::permissions::Identity;
use tokio::sync::{Notify, broadcast};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::Engine;
use crate::ports::Topic;
use crate::queries::access::may_see;
use crate::queries::records::{TASK_RECORD_KEYS, TaskRecords, read_records, take_task_records};
use crate::runtime::broadcasts;
use crate::runtime::update_notices::{
    ChangedTasks, NOTICE_INTERVAL, RENEW_INTERVAL, renew_interest,
};

/// Batches that a slow subscriber may fall behind before it has to resync.
const BACKLOG_MAX: usize = 4;

/// The changes of one interval.
#[derive(Clone)]
pub struct UpdateBatch(Option<Arc<[TaskRecords]>>);

/// A changed task.
pub struct UpdatedTask {
    pub task: TaskId,
    /// Whether the task or one of its steps is on hold.
    pub has_holds: bool,
}

impl UpdateBatch {
    /// A batch in which any task may have changed.
    pub const RESYNC: Self = Self(None);

    /// Returns the changed tasks that the caller may see, or `None` if any task may have changed.
    pub fn visible_to(&self, caller: &Identity) -> Option<Vec<UpdatedTask>> {
        let visible = self.0.as_ref()?.iter().filter(|records| may_see(caller, &records.meta));
        let update = |TaskRecords { task, header, .. }: &TaskRecords| UpdatedTask {
            task: task.clone(),
            has_holds: !header.state.is_final()
                && header.waiting + header.blocked + header.task_holds > 0,
        };
        Some(visible.map(update).collect())
    }
}

/// The source of a process's subscriptions.
#[derive(Default)]
pub struct UpdateFeed(Mutex<Weak<ActiveFeed>>);

struct ActiveFeed {
    batches: broadcast::Sender<UpdateBatch>,
    _reader: AbortOnDropHandle<()>,
}

impl UpdateFeed {
    /// Subscribes to changes from now on.
    pub fn subscribe(&self, engine: &Engine) -> UpdateSubscription {
        let mut active = lock(&self.0);
        if let Some(feed) = active.upgrade() {
            return UpdateSubscription { batches: feed.batches.subscribe(), _feed: feed };
        }
        let (sender, batches) = broadcast::channel(BACKLOG_MAX);
        let reader = AbortOnDropHandle::new(tokio::spawn(run(engine.clone(), sender.clone())));
        let feed = Arc::new(ActiveFeed { batches: sender, _reader: reader });
        *active = Arc::downgrade(&feed);
        UpdateSubscription { batches, _feed: feed }
    }
}

/// Receives changes until it is dropped.
pub struct UpdateSubscription {
    batches: broadcast::Receiver<UpdateBatch>,
    _feed: Arc<ActiveFeed>,
}

impl UpdateSubscription {
    /// Waits for the next batch. Cancel safe.
    pub async fn next(&mut self) -> UpdateBatch {
        // The feed keeps the channel open, so the only error is that batches were missed.
        self.batches.recv().await.unwrap_or(UpdateBatch::RESYNC)
    }
}

/// Notices that have arrived since the last batch.
#[derive(Default)]
struct PendingChanges {
    tasks: Mutex<ChangedTasks>,
    arrived: Notify,
}

async fn run(engine: Engine, batches: broadcast::Sender<UpdateBatch>) {
    let pending = Arc::new(PendingChanges::default());
    let receive = {
        let pending = pending.clone();
        move |body: &[u8]| {
            lock(&pending.tasks).merge_notice(body);
            pending.arrived.notify_one();
        }
    };
    let name = hex::encode(engine.random());
    let _listener = broadcasts::listen(&engine.core.broker, Topic::Updates, &name, receive);
    // The first, empty notice confirms the subscription. Earlier replies would be lost.
    pending.arrived.notified().await;
    pending.arrived.notify_one();
    let mut renewals = interval(RENEW_INTERVAL);
    renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = renewals.tick() => renew_interest(engine.broker()),
            () = pending.arrived.notified() => {
                let changed = std::mem::take(&mut *lock(&pending.tasks));
                let _ = batches.send(load(&engine, changed).await); // subscribers may be leaving
                sleep(NOTICE_INTERVAL).await;
            }
        }
    }
}

async fn load(engine: &Engine, changed: ChangedTasks) -> UpdateBatch {
    let ChangedTasks::Listed(tasks) = changed else { return UpdateBatch::RESYNC };
    let wants = Vec::from_iter(tasks.into_iter().map(|task| (task, TASK_RECORD_KEYS.to_vec())));
    // Subscribers see a store error themselves when they read again.
    let Ok(found) = read_records(engine, &wants).await else { return UpdateBatch::RESYNC };
    let each = wants.into_iter().zip(found);
    let tasks = each.filter_map(|((task, _), mut records)| take_task_records(task, &mut records));
    UpdateBatch(Some(tasks.collect()))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
