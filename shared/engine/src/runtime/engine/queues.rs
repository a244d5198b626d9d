//! The installation's list of queues and their ready steps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, IndexScope, Scope};
use standfast_domain::ids::{Partition, Queue};
use standfast_domain::plan::{StepPlan, nested_steps};
use standfast_domain::state::index::{parse_ready_member, ready_index};
use standfast_domain::time::Time;

use super::{Engine, partitions_of};
use crate::EngineError;
use crate::ports::{BATCH_MAX, IndexRange};

/// The index of queues in which steps have ever become ready.
const QUEUES: &str = "queues";
/// How long a submission waits for the broker to declare a queue that is new to the process. An
/// unavailable broker must not cause a submission to be rejected.
const DECLARE_TIMEOUT: Duration = Duration::from_secs(1);

/// The queues that this process has registered since the last store outage. A recovered store may
/// have lost recent writes, so an outage resets the set.
#[derive(Default)]
pub(super) struct KnownQueues {
    names: BTreeSet<Queue>,
    outages: u64,
}

/// The backlog of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadySteps {
    /// Steps that are ready and not claimed.
    pub count: u64,
    /// When the oldest of them became ready.
    pub oldest_since: Option<Time>,
}

impl Engine {
    /// Adds queues to the installation's list. Call it before steps become ready in them, so that
    /// the ready sweep covers them.
    pub async fn register_queues(
        &self,
        queues: impl Iterator<Item = &Queue>,
    ) -> Result<(), EngineError> {
        let outages = self.store_monitor().outages();
        let new: BTreeSet<Queue> = {
            let mut known = self.shared.queues.lock().expect("no panic while held");
            if known.outages != outages {
                *known = KnownQueues { names: BTreeSet::new(), outages };
            }
            queues.filter(|queue| !known.names.contains(queue)).cloned().collect()
        };
        let names: Vec<&Queue> = new.iter().collect();
        for part in names.chunks(BATCH_MAX) {
            let entry = |queue: &&Queue| IndexChange::add((QUEUES, queue.to_string()));
            self.change_indexes(Scope::Installation, part.iter().map(entry).collect()).await?;
        }
        for queue in &new {
            // Declare it ahead of the first wake. If this fails, publishing declares it.
            let declared = self.core.broker.declare(queue);
            match tokio::time::timeout(DECLARE_TIMEOUT, declared).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%queue, %error, "failed to declare a queue"),
                Err(_) => tracing::warn!(%queue, "timed out declaring a queue"),
            }
        }
        let mut known = self.shared.queues.lock().expect("no panic while held");
        if known.outages == outages {
            known.names.extend(new);
        }
        Ok(())
    }

    /// Registers the queues of steps, their undos and their nested plans.
    pub(crate) async fn register_queues_of(&self, steps: &[StepPlan]) -> Result<(), EngineError> {
        let lists = nested_steps(steps, "");
        let steps = lists.iter().flat_map(|(steps, _)| *steps);
        let mut queues = Vec::new();
        for step in steps {
            queues.push(&step.queue);
            queues.extend(step.undo.as_ref().and_then(|undo| undo.queue.as_ref()));
        }
        self.register_queues(queues.into_iter()).await
    }

    /// Lists the queues in which steps have ever become ready.
    #[boxed]
    pub async fn queues(&self) -> Result<Vec<Queue>, EngineError> {
        let names = self.installation_members(QUEUES).await?;
        Ok(names.into_iter().filter_map(|name| Queue::new(name).ok()).collect())
    }

    /// Counts the steps of a queue that are waiting for a worker, excluding those of held tasks.
    /// The broker's queue depth is less exact, because messages can be lost or duplicated.
    #[boxed]
    pub async fn ready_steps(&self, queue: &Queue) -> Result<ReadySteps, EngineError> {
        let index = ready_index(queue);
        let indexes: Vec<(IndexScope, String)> =
            Partition::all().map(|p| (IndexScope::Partition(p), index.clone())).collect();
        let counts = self.core.store.count_entries(&indexes).await?;
        let mut counts: BTreeMap<Partition, u64> =
            Partition::all().zip(counts).filter(|(_, count)| *count > 0).collect();
        let held = self.held_trees(&Vec::from_iter(counts.keys().copied())).await?;
        // Only partitions with held tasks have to be counted entry by entry.
        let mixed = partitions_of(&held);
        counts.retain(|partition, _| !mixed.contains(partition));
        let (mut count, mut oldest_since) = (counts.values().sum(), None);
        self.visit_indexes(std::slice::from_ref(&index), &mixed, |member| {
            if let Some((since, ..)) = parse_ready_member(member).filter(|it| !held.contains(&it.1))
            {
                count += 1;
                oldest_since = Some(since.min(oldest_since.unwrap_or(since)));
            }
        })
        .await?;
        let first =
            |partition| IndexRange { limit: 1, ..IndexRange::first_page(partition, &index) };
        let ranges: Vec<IndexRange> = counts.into_keys().map(first).collect();
        if !ranges.is_empty() {
            let pages = self.core.store.read_ranges(&ranges).await?;
            let since = pages.iter().flatten().filter_map(|it| Some(parse_ready_member(it)?.0));
            oldest_since = since.chain(oldest_since).min();
        }
        Ok(ReadySteps { count, oldest_since })
    }
}
