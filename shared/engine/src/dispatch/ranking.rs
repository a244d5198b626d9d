//! Starts steps out of queue order, for priorities and fairness.
//!
//! A step queue is first in, first out, and every ready step has a message in it. Steps with a
//! priority or fairness key are also in the ranked index. A worker with a free slot takes most of
//! its steps from that index: the highest priority first, and its fairness keys in turn. The other
//! turns go to the queue, so nothing starves. The message of a step that has run is discarded.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use standfast_domain::flow::PRIORITY_MAX;
use standfast_domain::ids::{Partition, StepId, TaskId};
use standfast_domain::state::index::{SEPARATOR, parse_ready_member, ranked_index};
use tokio::time::Instant;

use super::backlog::WorkerBacklog;
use super::ready_step::{ReadyStep, StepMessage};
use crate::ports::IndexRange;
use crate::{Engine, EngineError};

/// How long the result of a read is used. An empty index is read no more often than this.
const MAX_AGE: Duration = Duration::from_millis(250);
/// The interval between reads while they find only a few steps.
const SHALLOW_INTERVAL: Duration = Duration::from_millis(25);
/// Entries read from each partition. The steps of one task are all in the same one.
const PAGE_ENTRIES: usize = 8;
/// Steps that one read takes from a group, and in total.
const GROUP_STEPS: usize = 32;
const READ_STEPS: usize = 64;
/// Pages without a step for the worker that one read skips, such as those of paused tasks.
const PAGES_MAX: usize = 4;
/// Steps with a priority that start for each one from the queue.
const PRIORITY_TURNS: u32 = 7;
/// Steps that are remembered as taken, because they stay in the index until their claim is stored.
const TAKEN_MAX: usize = 256;
/// The most turns that the queue is owed for obsolete messages.
const OWED_MAX: u32 = 64;

/// The next ranked steps of a queue, shared by the workers of a process.
#[derive(Default)]
pub(super) struct Ranking {
    /// Steps in the order in which they start, with their groups.
    steps: VecDeque<(String, ReadyStep)>,
    /// The group that had the last turn.
    last_group: String,
    read_at: Option<Instant>,
    /// How soon the index is read again once `steps` is used up.
    interval: Duration,
    taken: VecDeque<(Instant, StepMessage)>,
    /// Ranked steps since the queue's last turn.
    streak: u32,
    /// Whether the last turn was one that the queue was owed.
    has_repaid: bool,
}

impl WorkerBacklog {
    /// Returns the step to start instead of the queue's next one, if any.
    pub async fn next_ranked(&self, engine: &Engine) -> Option<StepMessage> {
        let mut ranking = self.ranking.lock().await;
        let wait = if ranking.steps.is_empty() { ranking.interval } else { MAX_AGE };
        if ranking.read_at.is_none_or(|at| at.elapsed() >= wait)
            && let Err(error) = Box::pin(self.read_ranking(engine, &mut ranking)).await
        {
            tracing::debug!(queue = %self.queue, %error, "failed to read the ranked steps");
        }
        let at = ranking.steps.iter().position(|(_, step)| step.suits(&self.claimant))?;
        let has_priority = !ranking.steps[at].0.starts_with(&PRIORITY_MAX.to_string());
        if ranking.streak >= if has_priority { PRIORITY_TURNS } else { 1 } {
            ranking.streak = 0;
            return None;
        }
        let repay = |owed: u32| owed.checked_sub(1);
        ranking.has_repaid = !ranking.has_repaid
            && self.owed_turns.try_update(Ordering::Relaxed, Ordering::Relaxed, repay).is_ok();
        if ranking.has_repaid {
            return None;
        }
        let (group, step) = ranking.steps.remove(at)?;
        ranking.last_group = group;
        ranking.streak += 1;
        ranking.taken.push_back((Instant::now(), step.message.clone()));
        Some(step.message)
    }

    /// Credits the queue with another turn, because its message started no attempt.
    pub fn repeat_turn(&self) {
        let add = |owed: u32| (owed < OWED_MAX).then_some(owed + 1);
        let _ = self.owed_turns.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    async fn read_ranking(
        &self,
        engine: &Engine,
        ranking: &mut Ranking,
    ) -> Result<(), EngineError> {
        ranking.steps.clear();
        (ranking.read_at, ranking.interval) = (Some(Instant::now()), MAX_AGE);
        ranking.taken.retain(|(at, _)| at.elapsed() < MAX_AGE);
        ranking.taken.drain(..ranking.taken.len().saturating_sub(TAKEN_MAX));
        let mut steps = self.first_steps(engine, ranking, String::new()).await?;
        let Some((first, _)) = steps.first() else {
            self.owed_turns.store(0, Ordering::Relaxed);
            return Ok(());
        };
        let (first, last) = (first.clone(), &ranking.last_group);
        if priority(&first) == priority(last) && first <= *last {
            let later = self.first_steps(engine, ranking, after_group(last)).await?;
            if later.first().is_some_and(|(group, _)| priority(group) == priority(&first)) {
                steps = later;
            }
        }
        let is_deep = steps.len() >= PAGE_ENTRIES;
        ranking.interval = if is_deep { Duration::ZERO } else { SHALLOW_INTERVAL };
        ranking.steps = steps.into();
        Ok(())
    }

    /// Returns the worker's steps of the first groups after a position, interleaved.
    async fn first_steps(
        &self,
        engine: &Engine,
        ranking: &Ranking,
        mut after: String,
    ) -> Result<Vec<(String, ReadyStep)>, EngineError> {
        let index = ranked_index(&self.queue);
        for _ in 0..PAGES_MAX {
            let page = |partition| IndexRange {
                after: after.clone(),
                limit: PAGE_ENTRIES,
                ..IndexRange::first_page(partition, &index)
            };
            let ranges: Vec<IndexRange> = Partition::all().map(page).collect();
            let (groups, ids) = interleave(&engine.store().read_ranges(&ranges).await?);
            let Some(last) = groups.iter().max() else { break };
            after = after_group(last);
            let mut ready = ReadyStep::read(engine, &ids).await?;
            ready.retain(|step| {
                step.suits(&self.claimant) && !ranking.taken.iter().any(|it| it.1 == step.message)
            });
            let group_of = |step: &ReadyStep| ids.iter().position(|id| *id == step.message.ids());
            let steps =
                ready.into_iter().filter_map(|it| Some((groups[group_of(&it)?].clone(), it)));
            let steps: Vec<_> = steps.collect();
            if !steps.is_empty() {
                return Ok(steps);
            }
        }
        Ok(Vec::new())
    }
}

fn priority(group: &str) -> Option<char> {
    group.chars().next()
}

/// Returns a position after all members of a group.
fn after_group(group: &str) -> String {
    format!("{group}~")
}

/// Orders the entries of the highest priority: each group's oldest, then each one's second, and so
/// on. Groups beyond the end of a full page are left out, because that page may hide earlier ones.
fn interleave(pages: &[Vec<String>]) -> (Vec<String>, Vec<(TaskId, StepId)>) {
    let full = pages.iter().filter(|page| page.len() == PAGE_ENTRIES);
    let horizon = full.filter_map(|page| Some(page.last()?.split_once(SEPARATOR)?.0)).min();
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (group, member) in pages.iter().flatten().filter_map(|it| it.split_once(SEPARATOR)) {
        if horizon.is_none_or(|horizon| group <= horizon) {
            groups.entry(group).or_default().push(member);
        }
    }
    let highest = groups.keys().next().and_then(|group| priority(group));
    groups.retain(|group, _| priority(group) == highest);
    groups.values_mut().for_each(|members| members.sort_unstable());
    let round = |turn: usize| {
        groups.iter().filter_map(move |(group, members)| {
            let (_, task, step) = parse_ready_member(members.get(turn)?)?;
            Some(((*group).to_owned(), (task, step)))
        })
    };
    (0..GROUP_STEPS).flat_map(round).take(READ_STEPS).unzip()
}
