//! Lists tasks, newest first.
//!
//! Every task index holds members `TIME|TASK`. A page scans the smallest index that covers the
//! filter, merging all partitions. For a caller who is not an admin, the `owner:NAME` and
//! `sees:NAME` indexes of its names together count as one such index.
//!
//! Index entries are hints, so each candidate's records are checked against the filter. Members
//! never change, so a task that exists throughout a listing appears exactly once. The work per page
//! is bounded: a short page can still have a cursor.

pub mod counts;
pub mod filter;
mod hold_sources;
pub(crate) mod holds;
pub mod updates;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{Partition, TaskId};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::index::{
    TASKS, owner_index, parse_task_member, tenant_index, time_key, viewer_index,
};
use standfast_domain::state::record::TaskState;
use standfast_domain::time::Time;

use crate::dispatch::registry::WorkerRegistry;
use crate::ports::{BATCH_MAX, IndexRange};
use crate::queries::access::may_see;
use crate::queries::listing::filter::{
    CANDIDATES_MAX, CANDIDATES_PER_READ, STEPS_MAX, TaskFilter, first_round_size,
};
use crate::queries::listing::holds::held_page;
use crate::queries::records::{TASK_RECORD_KEYS, TaskRecords, take_task_records};
use crate::queries::summary::{TaskSummary, find_wait_reasons, summarize_tasks};
use crate::{Engine, RequestError};

/// Index ranges read per call to the store.
const RANGES_MAX: usize = 256;

/// The tasks of one page.
pub(crate) enum MatchedTasks {
    Records(Vec<TaskRecords>),
    /// Tasks that were summarised to find their holds.
    Summaries(Vec<TaskSummary>),
}

impl MatchedTasks {
    pub fn into_records(self) -> Vec<TaskRecords> {
        match self {
            Self::Records(bases) => bases,
            Self::Summaries(summaries) => {
                summaries.into_iter().map(|summary| summary.records).collect()
            }
        }
    }
}

/// Returns a page of task summaries, and the position of the next page.
#[boxed]
pub async fn list_tasks(
    engine: &Engine,
    registry: Option<&WorkerRegistry>,
    caller: &Identity,
    filter: &TaskFilter,
    from: Option<String>,
    limit: usize,
) -> Result<(Vec<TaskSummary>, Option<String>), RequestError> {
    let (found, next) = matching_tasks(engine, caller, filter, from, limit).await?;
    let mut summaries = match found {
        MatchedTasks::Records(records) => summarize_tasks(engine, records).await?,
        MatchedTasks::Summaries(summaries) => summaries,
    };
    find_wait_reasons(engine, registry, &mut summaries).await?;
    Ok((summaries, next))
}

/// Returns up to `limit` matching tasks that the caller may see, and the next position.
pub(crate) async fn matching_tasks(
    engine: &Engine,
    caller: &Identity,
    filter: &TaskFilter,
    position: Option<String>,
    limit: usize,
) -> Result<(MatchedTasks, Option<String>), RequestError> {
    if let Some(holds) = &filter.holds {
        let position = position.unwrap_or_default();
        let (summaries, last) =
            held_page(engine, caller, filter, holds, None, position, limit).await?;
        return Ok((MatchedTasks::Summaries(summaries), last));
    }
    let before = match position {
        Some(position) => {
            parse_task_member(&position).ok_or(RequestError::BadCursor)?;
            Some(filter.created_before.into_iter().map(time_key).fold(position, String::min))
        }
        None => filter.created_before.map(time_key),
    };
    let indexes = smallest_indexes(engine, caller, filter).await?;
    let mut page = TaskPageBuilder { tasks: Vec::new(), cost: 0, limit };
    let last = fill(engine, caller, filter, IndexScan { indexes, before }, &mut page).await?;
    Ok((MatchedTasks::Records(page.tasks), last))
}

/// Chooses the smallest set of indexes that contains every possible match.
async fn smallest_indexes(
    engine: &Engine,
    caller: &Identity,
    query: &TaskFilter,
) -> Result<Vec<String>, RequestError> {
    // A cursor in any other index could name another tenant's task.
    if let Some(tenant) = caller.tenant() {
        return Ok(vec![tenant_index(&tenant)]);
    }
    let mut ways: Vec<Vec<String>> = Vec::new();
    ways.extend(query.state.map(|state| vec![state_index(state)]));
    ways.extend(query.kind.as_ref().map(|kind| vec![format!("kind:{kind}")]));
    ways.extend(query.owner.as_ref().map(|owner| vec![owner_index(owner)]));
    let of_label = |(name, value): &(String, String)| vec![format!("label:{name}={value}")];
    ways.extend(query.labels.iter().map(of_label));
    ways.extend(visible_indexes(caller));
    if ways.len() < 2 {
        return Ok(ways.pop().unwrap_or_else(|| vec![TASKS.to_owned()]));
    }
    let mut best: Option<(u64, Vec<String>)> = None;
    for way in ways {
        let total = entries(engine, &way).await?;
        if best.as_ref().is_none_or(|(least, _)| total < *least) {
            best = Some((total, way));
        }
    }
    Ok(best.map_or_else(Vec::new, |(_, way)| way))
}

fn state_index(state: TaskState) -> String {
    format!("state:{state}")
}

/// Returns the indexes of the tasks that the caller may see, unless that is all tasks.
fn visible_indexes(caller: &Identity) -> Option<Vec<String>> {
    if caller.is_admin() {
        return None;
    }
    let names = caller.names()?;
    Some(names.iter().flat_map(|name| [owner_index(name), viewer_index(name)]).collect())
}

/// Counts the entries of some indexes over all partitions.
async fn entries(engine: &Engine, indexes: &[String]) -> Result<u64, RequestError> {
    let all = indexes.iter().flat_map(|index| {
        Partition::all().map(move |partition| (IndexScope::Partition(partition), index.clone()))
    });
    let mut total = 0;
    for homes in all.collect::<Vec<_>>().chunks(BATCH_MAX) {
        total += engine.store().count_entries(homes).await?.into_iter().sum::<u64>();
    }
    Ok(total)
}

struct TaskPageBuilder {
    tasks: Vec<TaskRecords>,
    cost: usize,
    limit: usize,
}

impl TaskPageBuilder {
    /// Adds a task if it fits. The first task always does.
    fn try_add(&mut self, filter: &TaskFilter, base: TaskRecords) -> bool {
        let cost = filter.cost(&base);
        let fits = self.tasks.is_empty() || self.cost + cost <= STEPS_MAX;
        if fits {
            self.cost += cost;
            self.tasks.push(base);
        }
        fits
    }
}

struct IndexScan {
    indexes: Vec<String>,
    before: Option<String>,
}

/// Fills a page and returns the next position. Rounds grow, to skip non-matching tasks quickly.
async fn fill(
    engine: &Engine,
    caller: &Identity,
    filter: &TaskFilter,
    mut walk: IndexScan,
    page: &mut TaskPageBuilder,
) -> Result<Option<String>, RequestError> {
    let (mut remaining, mut each) = (CANDIDATES_MAX, first_round_size(page.limit));
    loop {
        let (members, more) = read_next_members(engine, filter, &walk, each).await?;
        for members in members.chunks(CANDIDATES_PER_READ) {
            let members = &members[..members.len().min(remaining)];
            let bases = candidates(engine, members).await?;
            for (member, base) in members.iter().zip(bases) {
                if page.tasks.len() == page.limit {
                    return Ok(walk.before);
                }
                if let Some(base) = base
                    && filter.matches(&base)
                    && may_see(caller, &base.meta)
                    && !page.try_add(filter, base)
                {
                    return Ok(walk.before);
                }
                walk.before = Some(member.clone());
            }
            remaining -= members.len();
            if remaining == 0 {
                return Ok(walk.before);
            }
        }
        match more {
            None => return Ok(None),
            Some(threshold) => walk.before = Some(threshold),
        }
        if page.tasks.len() == page.limit {
            return Ok(walk.before);
        }
        each = (each * 2).min(BATCH_MAX);
    }
}

/// Reads and merges the next members of all partitions.
async fn read_next_members(
    engine: &Engine,
    filter: &TaskFilter,
    walk: &IndexScan,
    each: usize,
) -> Result<(Vec<String>, Option<String>), RequestError> {
    let of = |index: &String, partition| IndexRange {
        after: filter.created_after.map(time_key).unwrap_or_default(),
        before: walk.before.clone(),
        limit: each,
        reverse: true,
        ..IndexRange::first_page(partition, index)
    };
    let all = walk.indexes.iter().flat_map(|index| Partition::all().map(move |p| of(index, p)));
    let mut pages = Vec::new();
    for ranges in all.collect::<Vec<IndexRange>>().chunks(RANGES_MAX) {
        pages.extend(engine.store().read_ranges(ranges).await?);
    }
    Ok(merge(pages, each))
}

/// Merges pages, newest first, down to the threshold below which a partition may have more.
fn merge(pages: Vec<Vec<String>>, each: usize) -> (Vec<String>, Option<String>) {
    let full = pages.iter().filter(|page| page.len() >= each);
    let threshold = full.filter_map(|page| page.last()).max().cloned();
    let mut members: Vec<String> = pages.into_iter().flatten().collect();
    if let Some(threshold) = &threshold {
        members.retain(|member| member >= threshold);
    }
    members.sort_unstable_by(|a, b| b.cmp(a));
    members.dedup(); // a task can be in several of the indexes
    (members, threshold)
}

/// Reads the task of each member, or `None` for a stale member.
async fn candidates(
    engine: &Engine,
    members: &[String],
) -> Result<Vec<Option<TaskRecords>>, RequestError> {
    let parsed: Vec<Option<(Time, TaskId)>> =
        members.iter().map(|member| parse_task_member(member)).collect();
    let tasks: Vec<TaskId> = parsed.iter().flatten().map(|(_, task)| task.clone()).collect();
    let mut found = engine.read_summaries(&tasks, &TASK_RECORD_KEYS).await?.into_iter();
    Ok(parsed
        .into_iter()
        .map(|parsed| {
            let (time, task) = parsed?;
            let mut records = found.next()?;
            take_task_records(task, &mut records).filter(|base| base.meta.created_at == time)
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(pages: &[&[&str]]) -> Vec<Vec<String>> {
        pages.iter().map(|page| page.iter().map(|text| (*text).to_owned()).collect()).collect()
    }

    #[test]
    fn a_merge_stops_where_a_partition_may_hold_more() {
        let (members, more) = merge(pages(&[&["9", "7"], &["8", "6"], &["5"]]), 2);
        assert_eq!(members, ["9", "8", "7"]);
        assert_eq!(more.as_deref(), Some("7"));
    }

    #[test]
    fn a_merge_removes_duplicates() {
        let (members, more) = merge(pages(&[&["9", "7"], &["9", "8"], &["7"]]), 2);
        assert_eq!(members, ["9", "8"]);
        assert_eq!(more.as_deref(), Some("8"));
    }

    #[test]
    fn a_merge_of_short_pages_is_the_end() {
        let (members, more) = merge(pages(&[&["2"], &[], &["3"]]), 2);
        assert_eq!((members, more), (vec!["3".to_owned(), "2".to_owned()], None));
    }
}
