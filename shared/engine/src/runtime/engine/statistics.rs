//! Stores this process's attempt statistics, and reads those of all processes.

use std::collections::BTreeMap;
use std::time::Duration;

use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::Queue;
use standfast_domain::time::Time;

use super::Engine;
use crate::EngineError;
use crate::ports::{BATCH_MAX, LoadRequest};
use crate::runtime::statistics::{AttemptCounts, QueueCounts, minute_start, oldest_minute};

/// How often a process writes its counts, if they have changed.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
const INDEX: &str = "statistics";

impl Engine {
    /// Writes this process's counts periodically until the engine is dropped.
    pub fn start_statistics(&self) {
        let process = hex::encode(self.random());
        let (engine, clock) = (self.downgrade(), self.core.clock.clone());
        tokio::spawn(async move {
            loop {
                clock.sleep(WRITE_INTERVAL).await;
                let Some(engine) = engine.upgrade() else { return };
                if let Err(error) = engine.write_statistics(&process).await {
                    tracing::debug!(%error, "failed to write attempt statistics; retrying later");
                }
            }
        });
    }

    /// Writes this process's counts if they have changed. `process` must be unique to the process.
    pub async fn write_statistics(&self, process: &str) -> Result<(), EngineError> {
        let statistics = &self.core.statistics;
        let Some((bytes, first)) = statistics.take_changed() else { return Ok(()) };
        let commit = self.new_commit(Scope::Installation).put(field(process), bytes);
        let commit = commit.change_indexes([IndexChange::add((INDEX, process))]);
        if let Err(error) = self.commit_raw(commit).await {
            statistics.mark_changed();
            return Err(error);
        }
        if first { self.remove_old_statistics().await } else { Ok(()) }
    }

    /// Returns each queue's attempt outcomes per minute for the last hour, oldest first, summed
    /// over all processes.
    pub async fn attempt_history(
        &self,
    ) -> Result<BTreeMap<Queue, Vec<(Time, AttemptCounts)>>, EngineError> {
        let oldest = oldest_minute(self.now().await?);
        let mut sums = QueueCounts::new();
        for (queue, minutes) in self.read_statistics().await?.into_iter().flat_map(|(_, of)| of) {
            let sum = sums.entry(queue).or_default();
            for (minute, counts) in minutes.range(oldest..) {
                *sum.entry(*minute).or_default() += *counts;
            }
        }
        let timed = |(minute, counts)| (minute_start(minute), counts);
        let each = sums.into_iter();
        Ok(each.map(|(queue, sum)| (queue, sum.into_iter().map(timed).collect())).collect())
    }

    async fn read_statistics(&self) -> Result<Vec<(String, QueueCounts)>, EngineError> {
        let mut all = Vec::new();
        for names in self.installation_members(INDEX).await?.chunks(BATCH_MAX) {
            let fields = names.iter().map(|name| field(name)).collect();
            let load = LoadRequest { scope: Scope::Installation, fields };
            let (_, records) = self.core.store.load(&[load]).await?;
            for (name, stored) in names.iter().zip(records.into_iter().flatten()) {
                let counts = stored.and_then(|stored| serde_json::from_slice(&stored.bytes).ok());
                all.push((name.clone(), counts.unwrap_or_default()));
            }
        }
        Ok(all)
    }

    /// Removes the records of processes that have counted nothing for an hour. Most have exited,
    /// and one that is still running writes its record again.
    async fn remove_old_statistics(&self) -> Result<(), EngineError> {
        let oldest = oldest_minute(self.now().await?);
        for (process, counts) in self.read_statistics().await? {
            if counts.values().any(|minutes| minutes.range(oldest..).next().is_some()) {
                continue;
            }
            let commit = self.new_commit(Scope::Installation).remove(field(&process));
            let commit = commit.change_indexes([IndexChange::remove((INDEX, process))]);
            self.commit_raw(commit).await?;
        }
        Ok(())
    }
}

fn field(process: &str) -> String {
    format!("statistics/{process}")
}
