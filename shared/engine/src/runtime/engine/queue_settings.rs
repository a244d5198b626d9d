//! Paused queues and maximum queue depths.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use standfast_domain::commit::{IndexScope, Scope};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Partition, Queue, TaskId};
use standfast_domain::plan::Uses;
use standfast_domain::rules::Submission;
use standfast_domain::state::index::throttled_index;
use standfast_domain::state::record::Key;

use super::Engine;
use crate::ports::MEMORY_PERCENT_MAX;
use crate::runtime::versioned;
use crate::{EngineError, retry_on_conflict};

const FIELD: &str = "queue-settings";
/// How long a process caches the settings.
const SETTINGS_TTL: Duration = Duration::from_secs(1);
/// How long a process caches a queue's depth. It adds its own submissions to the cached value.
const DEPTH_TTL: Duration = Duration::from_millis(250);

/// An operator's settings for one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueOptions {
    /// Whether workers take no steps from it.
    pub paused: bool,
    /// The number of ready and throttled steps at which submissions are rejected.
    pub max_depth: Option<u64>,
}

/// The settings of all queues.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QueueSettings {
    queues: BTreeMap<Queue, QueueOptions>,
    /// Whether submissions may be deferred: a queue has had a maximum depth, or the store was full.
    pub may_defer: bool,
}

impl QueueSettings {
    /// Returns the settings of a queue.
    pub fn of(&self, queue: &Queue) -> QueueOptions {
        self.queues.get(queue).copied().unwrap_or_default()
    }
}

#[derive(Default)]
pub(super) struct QueueCache {
    settings: Arc<QueueSettings>,
    read_at: Option<Duration>,
    /// When each depth was counted, and its value with this process's submissions since.
    depths: BTreeMap<Queue, (Duration, u64)>,
}

impl Engine {
    fn queue_cache(&self) -> MutexGuard<'_, QueueCache> {
        self.shared.queue_cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns settings that are at most a second old, or the last known ones during an outage.
    #[boxed]
    pub async fn queue_settings(&self) -> Arc<QueueSettings> {
        let now = self.clock().monotonic();
        {
            let cache = self.queue_cache();
            if cache.read_at.is_some_and(|at| now < at + SETTINGS_TTL) {
                return cache.settings.clone();
            }
        }
        let loaded = Box::pin(self.load_shared(Scope::Installation, FIELD)).await;
        let mut cache = self.queue_cache();
        if cache.read_at.is_none_or(|at| at <= now) {
            if let Ok((settings, _)) = loaded {
                cache.settings = Arc::new(settings.unwrap_or_default());
            }
            cache.read_at = Some(self.clock().monotonic());
        }
        cache.settings.clone()
    }

    /// Returns whether an operator has paused a queue.
    #[boxed]
    pub async fn is_queue_paused(&self, queue: &Queue) -> bool {
        self.queue_settings().await.of(queue).paused
    }

    /// Changes the settings of a queue.
    pub async fn change_queue(
        &self,
        queue: &Queue,
        change: impl Fn(&mut QueueOptions),
    ) -> Result<(), EngineError> {
        self.register_queues([queue].into_iter()).await?;
        self.change_settings(|settings| {
            change(settings.queues.entry(queue.clone()).or_default());
            settings.may_defer |= settings.of(queue).max_depth.is_some();
            settings.queues.retain(|_, options| *options != QueueOptions::default());
        })
        .await
    }

    async fn change_settings(
        &self,
        change: impl Fn(&mut QueueSettings),
    ) -> Result<(), EngineError> {
        let settings = retry_on_conflict(|| async {
            let (stored, version) = self.load_shared(Scope::Installation, FIELD).await?;
            let mut settings: QueueSettings = stored.unwrap_or_default();
            change(&mut settings);
            let commit = self.new_commit(Scope::Installation).guard(FIELD, version);
            let mut commit = commit.put(FIELD, versioned::encode(&settings));
            commit.may_exceed_limit = true;
            Ok::<_, EngineError>(self.commit_raw(commit).await?.then_some(settings))
        });
        let (settings, read_at) = (Arc::new(settings.await?), Some(self.clock().monotonic()));
        *self.queue_cache() = QueueCache { settings, read_at, depths: BTreeMap::new() };
        Ok(())
    }

    /// Counts the steps of a queue that are waiting for a limit.
    #[boxed]
    pub async fn throttled_steps(&self, queue: &Queue) -> Result<u64, EngineError> {
        let index = |partition| (IndexScope::Partition(partition), throttled_index(queue));
        let indexes: Vec<_> = Partition::all().map(index).collect();
        Ok(self.store().count_entries(&indexes).await?.iter().sum())
    }

    /// Rejects a new task if the store is nearly full, so that existing tasks can finish.
    pub(crate) async fn require_memory(&self, task: &TaskId) -> Result<(), EngineError> {
        let used = self.store().memory_used_percent().await;
        let Some(percent) = used.filter(|percent| *percent >= MEMORY_PERCENT_MAX) else {
            return Ok(());
        };
        if self.task_exists(task).await? {
            return Ok(());
        }
        if !self.queue_settings().await.may_defer {
            // AMQP submissions must leave the intake queue, or they would block cancellations.
            Box::pin(self.change_settings(|settings| settings.may_defer = true)).await?;
        }
        Err(CommandRejection::StoreFull(percent).into())
    }

    /// Rejects a new task if the store, or the queue of one of its first steps, is full.
    pub(crate) async fn require_queue_capacity(
        &self,
        task: &TaskId,
        submission: &Submission,
    ) -> Result<(), EngineError> {
        self.require_memory(task).await?;
        let settings = self.queue_settings().await;
        if settings.queues.is_empty() {
            return Ok(());
        }
        let first = submission.plan.steps.iter().filter(|step| step.needs.is_empty());
        let first = first.filter(|step| matches!(step.uses, Uses::Handler(_)));
        let queues: BTreeSet<&Queue> = first.map(|step| &step.queue).collect();
        for queue in queues {
            if let Some(max) = settings.of(queue).max_depth
                && !Box::pin(self.reserve_queue_slot(queue, max)).await?
                && !self.task_exists(task).await?
            {
                return Err(CommandRejection::QueueFull(queue.clone(), max).into());
            }
        }
        Ok(())
    }

    pub(super) async fn task_exists(&self, task: &TaskId) -> Result<bool, EngineError> {
        let [header] = self.load_stored(Scope::Task(task.clone()), [Key::Header.field()]).await?;
        Ok(header.is_some())
    }

    async fn reserve_queue_slot(&self, queue: &Queue, max: u64) -> Result<bool, EngineError> {
        let now = self.clock().monotonic();
        let is_fresh =
            |depth: Option<&(Duration, u64)>| depth.is_some_and(|it| now < it.0 + DEPTH_TTL);
        if !is_fresh(self.queue_cache().depths.get(queue)) {
            let depth = self.ready_steps(queue).await?.count + self.throttled_steps(queue).await?;
            let mut cache = self.queue_cache();
            if !is_fresh(cache.depths.get(queue)) {
                cache.depths.insert(queue.clone(), (self.clock().monotonic(), depth));
            }
        }
        let mut cache = self.queue_cache();
        let (_, depth) = cache.depths.entry(queue.clone()).or_default();
        let has_room = *depth < max;
        *depth += u64::from(has_room);
        Ok(has_room)
    }
}
