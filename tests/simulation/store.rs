//! Wraps the store to inject delays, lost responses and outages.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use standfast_domain::commit::{Commit, CommitResult, Guard, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;
use standfast_engine::ports::{
    IndexRange, LoadRequest, Replication, ScopeContents, Store, StoreError, StoreHealth, Timeline,
};
use standfast_stores::memory::MemoryStore;

use crate::faults::InjectedFault;
use crate::process::SimulatedProcess;
use crate::replica::Replica;
use crate::trace::pause;

/// A process's store.
pub struct SimulatedStore(pub Arc<SimulatedProcess>);

/// What becomes of one call.
struct CallDisruption {
    /// The way there.
    request_delay: Duration,
    /// The way back.
    response_delay: Duration,
    half_applied: bool,
    answer_lost: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreCallKind {
    Read,
    Write,
}

fn replica(process: &SimulatedProcess) -> Option<MutexGuard<'_, Replica>> {
    Some(process.world.workload.as_ref()?.replica()?.lock().unwrap())
}

impl SimulatedStore {
    /// Draws what becomes of a call; an error if it never gets there.
    fn draw_disruption(
        &self,
        kind: StoreCallKind,
    ) -> Result<CallDisruption, (Duration, StoreError)> {
        let world = &self.0.world;
        let strikes = |fault, scale| {
            let struck = world.faults.should_inject(fault, scale, &world.random);
            if struck {
                world.trace.count(&fault.name());
            }
            struck
        };
        let span = |first, last| world.random.lock().unwrap().millis(first, last);
        let (now, shut) = (world.trace.elapsed(), "it does not answer".to_owned());
        if world.faults.store_down(now) || self.0.is_cut_off() {
            return Err((span(0, 2_000), StoreError::Unavailable(shut)));
        }
        if kind == StoreCallKind::Write && world.faults.read_only(now) {
            return Err((span(0, 20), StoreError::ReadOnly("it takes no writes".to_owned())));
        }
        if strikes(InjectedFault::StoreFails, 1) {
            return Err((span(0, 1_000), StoreError::Unavailable(shut)));
        }
        let mut disruption = CallDisruption {
            request_delay: span(0, 2),
            response_delay: span(0, 2),
            half_applied: false,
            answer_lost: false,
        };
        if strikes(InjectedFault::SlowAnswer, 1) {
            disruption.request_delay = span(0, 3_000);
            disruption.response_delay = span(0, 3_000);
        }
        if kind == StoreCallKind::Write {
            disruption.half_applied = strikes(InjectedFault::HalfApplied, 2);
            disruption.answer_lost =
                disruption.half_applied || strikes(InjectedFault::AnswerLost, 1);
        }
        Ok(disruption)
    }

    /// Carries out a call. Once it has left, it gets there whatever becomes of its caller.
    async fn call<T: Send + 'static>(
        &self,
        kind: StoreCallKind,
        work: impl FnOnce(&SimulatedProcess, &MemoryStore, bool) -> T + Send + 'static,
    ) -> Result<(Time, T), StoreError> {
        self.0.checkpoint().await;
        let disruption = match self.draw_disruption(kind) {
            Ok(disruption) => disruption,
            Err((after, error)) => {
                pause(after).await;
                self.0.checkpoint().await;
                return Err(error);
            }
        };
        let (process, generation) = (self.0.clone(), self.generation());
        let arrive = move || {
            let answer = work(&process, &process.world.store, disruption.half_applied);
            (process.world.store.time(), answer)
        };
        let answer = if disruption.request_delay.is_zero() {
            arrive()
        } else {
            let (process, (reply, answer)) = (self.0.clone(), tokio::sync::oneshot::channel());
            tokio::spawn(async move {
                pause(disruption.request_delay).await;
                if process.is_embedded && process.is_down() {
                    return; // its store is within it
                }
                let _ = reply.send(arrive()); // its caller may be gone
            });
            match answer.await {
                Ok(answer) => answer,
                Err(_) => std::future::pending().await,
            }
        };
        pause(disruption.response_delay).await;
        self.0.checkpoint().await;
        if disruption.answer_lost || self.0.is_cut_off() || self.generation() != generation {
            return Err(StoreError::Unavailable("the answer was lost".to_owned()));
        }
        Ok(answer)
    }
}

#[async_trait]
impl Store for SimulatedStore {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        let loads = loads.to_vec();
        self.call(StoreCallKind::Read, move |_, store, _| store.load_now(&loads)).await
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        let commits = commits.to_vec();
        let fails = *self.0.world.commit_failure_rule.lock().unwrap();
        if fails.is_some_and(|fails| commits.iter().any(fails)) {
            self.0.checkpoint().await;
            return Err(StoreError::Unavailable("it does not answer".to_owned()));
        }
        let work = move |process: &SimulatedProcess, store: &MemoryStore, half: bool| {
            let first = if half { commits.len() / 2 } else { commits.len() };
            let one = |commit: &Commit| {
                if let Some(workload) = &process.world.workload {
                    let applied = store.commit_now(std::slice::from_ref(commit)).remove(0);
                    if applied.written {
                        workload.committed(process, commit);
                    }
                    return applied.answer;
                }
                let before = process.world.before_stop(commit);
                let applied = store.commit_now(std::slice::from_ref(commit)).remove(0);
                process.world.record_commit(&process.name, commit, &applied);
                if applied.written {
                    process.world.check_settlement(commit, before);
                }
                applied.answer
            };
            commits[..first].iter().map(one).collect()
        };
        self.call(StoreCallKind::Write, work).await
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        let scope = scope.clone();
        let work = move |_: &SimulatedProcess, store: &MemoryStore, _| {
            store.events_now(&scope, from, limit)
        };
        Ok(self.call(StoreCallKind::Read, work).await?.1)
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        let ranges = ranges.to_vec();
        Ok(self.call(StoreCallKind::Read, move |_, store, _| store.ranges_now(&ranges)).await?.1)
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        let indexes = indexes.to_vec();
        Ok(self.call(StoreCallKind::Read, move |_, store, _| store.counts_now(&indexes)).await?.1)
    }

    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        let task = task.clone();
        let work = move |process: &SimulatedProcess, store: &MemoryStore, _| {
            let left = store.erase_now(&task, limit);
            process.world.trace.record(&process.name, format_args!("erase {task}, left: {left}"));
            if let Some(workload) = &process.world.workload {
                workload.erased(process, &task);
            }
            left
        };
        Ok(self.call(StoreCallKind::Write, work).await?.1)
    }

    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        let task = task.clone();
        let work = move |process: &SimulatedProcess, store: &MemoryStore, _| {
            if store.contents().record(&Scope::Task(task.clone()), "header").is_none() {
                store.erase_now(&task, usize::MAX);
                process.world.trace.record(&process.name, format_args!("erase {task}"));
            }
        };
        self.call(StoreCallKind::Write, work).await.map(drop)
    }

    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        let scope = scope.clone();
        Ok(self.call(StoreCallKind::Read, move |_, store, _| store.records_now(&scope)).await?.1)
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        // Simulated blobs take no time, so this stands for the upload or download.
        pause(self.0.world.random_duration(0, 400)).await;
        self.0.checkpoint_at("before replace").await;
        let (scope, guard, contents) = (scope.clone(), guard.clone(), contents.clone());
        let work = move |process: &SimulatedProcess, store: &MemoryStore, _| {
            let events = store.contents().events.get(&scope).cloned().unwrap_or_default();
            let (records, events) = (store.records_now(&scope), events.into_values().collect());
            let is_replaced = store.replace_now(&scope, &guard, &contents);
            if let (true, Some(workload), Scope::Task(task)) =
                (is_replaced, &process.world.workload, &scope)
            {
                workload.replaced(process, task, ScopeContents { records, events }, &contents);
            }
            is_replaced
        };
        Ok(self.call(StoreCallKind::Write, work).await?.1)
    }

    fn replication(&self) -> Option<&dyn Replication> {
        replica(&self.0).map(|_| self as _)
    }

    fn generation(&self) -> u64 {
        replica(&self.0).map_or(0, |it| it.timeline.0)
    }

    async fn now(&self) -> Result<Time, StoreError> {
        Ok(self.call(StoreCallKind::Read, |_, _, _| ()).await?.0)
    }

    async fn health(&self) -> Result<StoreHealth, StoreError> {
        self.0.world.store.health().await
    }
}

#[async_trait]
impl Replication for SimulatedStore {
    async fn timeline(&self) -> Result<Timeline, StoreError> {
        Ok(Timeline(self.generation()))
    }

    async fn confirm(&self) -> Result<Timeline, StoreError> {
        pause(self.0.world.random_duration(0, 150)).await;
        self.call(StoreCallKind::Read, |process, store, _| replica(process).unwrap().confirm(store))
            .await?
            .1
    }
}
