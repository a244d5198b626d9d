//! Wakes workers again for ready steps whose message was lost.
//!
//! What is ready stands in the store; messages only wake. If a queue holds fewer messages than
//! there are ready steps, the oldest steps are published again: at most 500 at a time, each
//! after a growing interval, so that a large backlog floods nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use standfast_domain::commit::stage::Wake;
use standfast_domain::commit::{IndexChange, IndexScope, Scope};
use standfast_domain::ids::{Partition, Queue};
use standfast_domain::state::index::{entries, parse_ready_member, ready_index, time_key};
use standfast_domain::state::record::{Key, Record, StepStatus};
use standfast_domain::time::{Span, Time};
use standfast_engine::{Engine, EngineError};

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan;

/// How old a ready step must be before its message counts as lost.
const LOST_AFTER: Span = Span::from_secs(10);
/// Steps that one round publishes again.
const ROUND_MAX: usize = 500;
/// The interval before the same step is published once more; doubled each time.
const REPUBLISH_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// The longest such interval.
const REPUBLISH_INTERVAL_MAX: Duration = Duration::from_secs(60 * 60);

/// The duty: for each step published again, when it may be once more; and the queues whose
/// messages the broker did not take at the last look.
#[derive(Default)]
pub(crate) struct ReadySweep {
    refused: BTreeSet<Queue>,
    published: BTreeMap<(String, String), (Duration, Duration)>,
}

impl PeriodicTask for ReadySweep {
    const NAME: &'static str = "ready sweep";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let monotonic = shared.engine.clock().monotonic();
        self.published.retain(|_, (until, _)| *until + REPUBLISH_INTERVAL_MAX > monotonic);
        let mut first_error = None;
        for queue in shared.engine.queues().await? {
            if let Err(error) = self.sweep_queue(shared, &queue, monotonic).await {
                first_error = Some(error); // one queue's trouble must not strand the others
            }
        }
        first_error.map_or(Ok(()), Err)
    }
}

impl ReadySweep {
    async fn sweep_queue(
        &mut self,
        shared: &SchedulerContext,
        queue: &Queue,
        monotonic: Duration,
    ) -> Result<(), EngineError> {
        let engine = &shared.engine;
        let index = ready_index(queue);
        let partitions = shared.partitions();
        if index_scan::until_enough(engine, partitions, &index, None, 1, |_| true).await?.is_empty()
        {
            return Ok(());
        }
        let homes: Vec<(IndexScope, String)> =
            Partition::all().map(|p| (IndexScope::Partition(p), index.clone())).collect();
        let ready: u64 = engine.store().count_entries(&homes).await?.iter().sum();
        let waiting = match engine.broker().depth(queue).await {
            Ok(depth) => depth.ready,
            Err(error) => {
                tracing::debug!(%queue, %error, "failed to read the queue length");
                return Ok(()); // the broker is away: it is looked at again
            }
        };
        let missing = usize::try_from(ready.saturating_sub(waiting)).unwrap_or(ROUND_MAX);
        if missing == 0 {
            return Ok(());
        }
        let now = engine.now().await?;
        // The steps of paused tasks must not use up the round.
        let held = engine.held_tasks(&shared.partitions()).await?;
        let due = |member: &String| {
            if parse_ready_member(member).is_some_and(|(_, task, _)| held.contains(&task)) {
                return false;
            }
            let key = (index.clone(), member.clone());
            self.published.get(&key).is_none_or(|(until, _)| *until <= monotonic)
        };
        let mut lost = oldest_lost_steps(engine, &index, shared.partitions(), now, due).await?;
        lost.truncate(missing.min(ROUND_MAX));
        let (mut wakes, mut members, mut first_error) = (Vec::new(), Vec::new(), None);
        for member in lost {
            match wake_for_entry(engine, &index, &member).await {
                Ok(Some(wake)) => {
                    wakes.push(wake);
                    members.push(member);
                }
                Ok(None) => {}
                Err(error) if error.is_outage() => return Err(error),
                Err(error) => {
                    first_error = Some(error); // one step must not strand the others
                    self.defer((index.clone(), member), monotonic);
                }
            }
        }
        if !wakes.is_empty() {
            let taken = engine.resend_wakes(&wakes).await;
            let mut sent = 0;
            // What the broker did not take, because the queue is full or it reads nothing, has
            // not been sent: it is tried again in the next round.
            for (member, _) in members.into_iter().zip(&taken).filter(|(_, taken)| **taken) {
                sent += 1;
                self.defer((index.clone(), member), monotonic);
            }
            self.report(queue, sent, taken.len() - sent);
            shared.gauges.steps_republished.fetch_add(sent as u64, Ordering::Relaxed);
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Leaves a step alone for a while, each time for longer.
    fn defer(&mut self, key: (String, String), monotonic: Duration) {
        let last = self.published.get(&key).map_or(REPUBLISH_INTERVAL_MIN / 2, |(_, last)| *last);
        let next = (last * 2).min(REPUBLISH_INTERVAL_MAX);
        self.published.insert(key, (monotonic + next, next));
    }

    /// Logs what was sent, and once that the broker does not take what waits.
    fn report(&mut self, queue: &Queue, sent: usize, failed: usize) {
        if sent > 0 {
            tracing::info!(%queue, sent, failed, "republished step messages");
        }
        match failed {
            0 => {
                self.refused.remove(queue);
            }
            _ if self.refused.insert(queue.clone()) => {
                tracing::warn!(%queue, failed, "failed to publish step messages; retrying");
            }
            _ => {}
        }
    }
}

/// Wakes workers for all that is ready, the oldest first: at the start of the embedded mode,
/// whose queues forgot everything. Gives how many messages the broker took.
pub async fn publish_ready(engine: &Engine) -> Result<usize, EngineError> {
    let mut sent = 0;
    for queue in engine.queues().await? {
        let index = ready_index(&queue);
        let all = Partition::all().collect();
        let mut members =
            index_scan::until_enough(engine, all, &index, None, usize::MAX, |_| true).await?;
        members.sort(); // they begin with their time
        for part in members.chunks(ROUND_MAX) {
            let mut wakes = Vec::new();
            for member in part {
                wakes.extend(wake_for_entry(engine, &index, member).await?);
            }
            let taken = engine.resend_wakes(&wakes).await;
            sent += taken.into_iter().filter(|taken| *taken).count();
        }
    }
    Ok(sent)
}

/// Lists the oldest entries that count as lost and pass `due`, in order of age.
async fn oldest_lost_steps(
    engine: &Engine,
    index: &str,
    partitions: Vec<Partition>,
    now: Time,
    due: impl Fn(&String) -> bool,
) -> Result<Vec<String>, EngineError> {
    let before = time_key(Time(now.0.saturating_sub_unsigned(LOST_AFTER.0)));
    let mut members =
        index_scan::until_enough(engine, partitions, index, Some(before), ROUND_MAX, due).await?;
    members.sort();
    Ok(members)
}

/// Makes the wake of an entry, or removes the entry if its step is not ready any more.
async fn wake_for_entry(
    engine: &Engine,
    index: &str,
    member: &str,
) -> Result<Option<Wake>, EngineError> {
    let Some((_, task, step)) = parse_ready_member(member) else { return Ok(None) };
    let key = Key::Step(step.clone());
    let view = engine
        .view(&task, &[key.clone(), Key::Claim(step.clone()), Key::Gate, Key::Header])
        .await?;
    let ended = !view.header().is_ok_and(|header| !header.state.is_final());
    let claimed = view.claim(&step).is_ok_and(|claim| claim.is_some());
    let (gate, record) = (view.gate().unwrap_or_default(), view.get(&key).ok().flatten());
    let entry = (index.to_owned(), member.to_owned());
    let stands = record.is_some_and(|record| entries(&task, &key, record).contains(&entry));
    if ended || claimed || !stands {
        let gone = IndexChange::remove((index, member));
        engine.change_indexes(Scope::Task(task), vec![gone]).await?;
        return Ok(None);
    }
    if !gate.holds.is_empty() {
        return Ok(None); // nothing of the task starts; the answer wakes
    }
    let Some(Record::Step(state)) = record else { return Ok(None) };
    let StepStatus::Ready { queue, .. } = &state.status else { return Ok(None) };
    Ok(Some(Wake { queue: queue.clone(), task, step, epoch: gate.epoch, attempt: state.attempt }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use standfast_brokers::in_process::InProcessBroker;
    use standfast_domain::ids::{StepId, TaskId, WorkerId};
    use standfast_domain::state::record::{Header, StepState};
    use standfast_engine::blobs::BlobStore;
    use standfast_engine::installation::Installation;
    use standfast_engine::ports::{Broker, MessageSource};
    use standfast_engine::runtime::time::{SystemClock, SystemRandom};
    use standfast_stores::redb::RedbStore;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{Scheduler, SchedulerSettings};

    /// Writes a task whose step has been ready for some time.
    async fn ready_long_ago(engine: &Engine, queue: &Queue) -> TaskId {
        let task = TaskId::random([3; 16]);
        let since = Time(engine.now().await.unwrap().0 - 11_000);
        let step = Key::Step(StepId::new("a").unwrap());
        let status = StepStatus::Ready { since, queue: queue.clone() };
        let state = Record::Step(StepState { status, ..StepState::pending(0) });
        let header = Record::Header(Header::new(since, 1, 0, None));
        let entries = entries(&task, &step, &state).into_iter();
        let commit = engine
            .new_commit(Scope::Task(task.clone()))
            .put(Key::Header.field(), header.encode())
            .put(step.field(), state.encode())
            .change_indexes(entries.map(IndexChange::add));
        assert!(engine.commit_raw(commit).await.unwrap());
        task
    }

    #[tokio::test]
    async fn a_scheduler_republishes_a_lost_step_message() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(RedbStore::open(dir.path()).unwrap());
        let (broker, clock) = (Arc::new(InProcessBroker::new()), Arc::new(SystemClock::default()));
        let engine = Engine::start(store, broker.clone(), clock, Arc::new(SystemRandom));
        let queue = Queue::new("lost").unwrap();
        engine.register_queues([&queue].into_iter()).await.unwrap();
        let task = ready_long_ago(&engine, &queue).await;
        let mut messages = broker.subscribe(MessageSource::Steps(queue), 1).await.unwrap();
        let installation = Installation::open(&engine).await.unwrap();
        let url = dir.path().join("blobs").display().to_string();
        let blobs = BlobStore::open(&url, &installation.id).await.unwrap();
        let settings = SchedulerSettings {
            sweeps_every: Duration::from_millis(10),
            ..SchedulerSettings::new(WorkerId::new("s1").unwrap())
        };
        let scheduler = Scheduler::new(engine, blobs, settings);
        let (gauges, ending) = (scheduler.gauges(), CancellationToken::new());
        let running = tokio::spawn(scheduler.run(ending.clone()));
        let bound = Duration::from_secs(10);
        let woken = tokio::time::timeout(bound, messages.next()).await;
        let delivery = woken.expect("a step message within ten seconds").unwrap();
        let body: serde_json::Value = serde_json::from_slice(&delivery.body).unwrap();
        assert_eq!((&body["task"], &body["step"]), (&task.as_str().into(), &"a".into()));
        ending.cancel();
        running.await.unwrap();
        assert_eq!(gauges.steps_republished.load(Ordering::Relaxed), 1);
    }
}
