//! Lists tasks, newest first, page by page.
//!
//! Each index holds members `TIME|TASK`, the same for a task in every index. A page walks the
//! shortest index that its filters name, from the cursor towards older tasks, over all
//! partitions in one call. Whoever is not an admin sees few tasks of many: what it may see stands
//! in two indexes for each of its names (itself and its groups), `owner:NAME` and `sees:NAME`,
//! and a page walks those together unless a filter's index is shorter. Entries are hints: each
//! candidate's records are read and all filters checked again. Members are unique and never
//! change, so a task that exists throughout is given exactly once, whatever is created, removed
//! or changes in between.
//!
//! ```text
//! partition 0   9 7 4 2 …     fetched: 9 7        merged, newest first: 9 8 7 6
//! partition 1   8 6 5 1 …              8 6        below 6, partition 1 may hold more:
//!                                                 the next round starts there
//! ```
//!
//! Tasks that are looked for by their holds are walked in [`held_tasks`]. A stop or rewind by a
//! filter walks as the list does. The work for a page is bounded; one that came short still
//! carries a cursor.

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use serde_json::json;
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{Partition, TaskId};
use standfast_domain::state::index::{TASKS, owner_index, parse_task_member, viewer_index};
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;
use standfast_engine::ports::{BATCH_MAX, IndexRange};
use standfast_protocol::paths;
use standfast_protocol::tasks::{TaskPage, TaskQuery, TaskSearch};

use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_filter::{
    CANDIDATES_MAX, CANDIDATES_PER_READ, STEPS_MAX, TaskFilter, bad_query, first_round_size,
    matches,
};
use crate::routes::tasks::queries::task_records::{
    self, TASK_RECORD_KEYS, TaskRecords, TaskSummary,
};
use crate::routes::tasks::queries::{held_tasks, task_summary};
use crate::{Api, views};

/// Ranges that one call reads: with the entries that each gives, some thousands.
const RANGES_MAX: usize = 256;
/// Tasks of a page.
pub(crate) enum MatchedTasks {
    Records(Vec<TaskRecords>),
    /// Looked at closely, to find their holds.
    Summaries(Vec<TaskSummary>),
}

/// Lists tasks that the caller may see, newest first. A page may hold fewer tasks than its
/// limit, even none, and still have a `next_cursor`.
#[utoipa::path(get, path = paths::TASKS, tag = "tasks",
    params(
        ("state" = Option<String>, Query, description = "Filter by state"),
        ("kind" = Option<String>, Query, description = "Filter by kind"),
        ("owner" = Option<String>, Query, description = "Filter by owner"),
        ("label" = Option<Vec<String>>, Query, description = "Filter by `key=value`; repeatable"),
        ("text" = Option<String>, Query,
            description = "Text to search for in the ID, kind, goal and label values"),
        ("waiting" = Option<String>, Query,
            description = "Only tasks on hold for this reason, or `any`; longest wait first"),
        ("older_ms" = Option<u64>, Query,
            description = "Only tasks that have been on hold for at least this long"),
        ("as_of" = Option<String>, Query,
            description = "The reference time for `waiting` and `older_ms`; defaults to now"),
        ("created_after" = Option<String>, Query,
            description = "Only tasks created at or after this time or date"),
        ("created_before" = Option<String>, Query,
            description = "Only tasks created before this time or date"),
        ("limit" = Option<u32>, Query, description = "The page size, from 1 to 200"),
        ("cursor" = Option<String>, Query, description = "The previous page's `next_cursor`"),
    ),
    responses((status = 200, body = TaskPage, description = "A page of tasks")))]
pub(crate) async fn list(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<TaskPage>, ApiError> {
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(&uri)
        .map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let TaskSearch { query, text } = TaskSearch::from_pairs(pairs.0).map_err(bad_query)?;
    let (limit, cursor) = (query.page_limit() as usize, query.cursor.clone());
    let filter = match text {
        None => TaskFilter::new(query, &json!("tasks"), "?")?,
        Some(text) => TaskFilter::new(query, &json!(["tasks", text]), "?")?.containing(&text),
    };
    let place = cursor.map(|cursor| filter.list.position(&cursor)).transpose()?;
    let (found, last) = page(&api, &caller, &filter, place, limit).await?;
    let mut summaries = match found {
        MatchedTasks::Records(bases) => task_summary::summarize_tasks(api.engine(), bases).await?,
        MatchedTasks::Summaries(summaries) => summaries,
    };
    task_summary::find_wait_reasons(&api, &mut summaries).await?;
    Ok(Json(TaskPage {
        tasks: summaries.iter().map(views::task::view).collect(),
        next_cursor: last.map(|member| filter.list.cursor(&member)),
    }))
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

/// Gives up to `limit` tasks that match and that the caller may see, from a place on; and the
/// place to go on from, if there may be more. The newest come first, or where holds are looked
/// for the longest wait. Lists, stops and rewinds by filter all walk by this.
pub(crate) async fn page(
    api: &Api,
    caller: &Caller,
    filter: &TaskFilter,
    place: Option<String>,
    limit: usize,
) -> Result<(MatchedTasks, Option<String>), ApiError> {
    if let Some(holds) = &filter.holds {
        let place = place.unwrap_or_default();
        let (summaries, last) =
            held_tasks::page(api, caller, (filter, holds), place, limit).await?;
        return Ok((MatchedTasks::Summaries(summaries), last));
    }
    let before = match place {
        Some(place) => {
            parse_task_member(&place).ok_or_else(ApiError::bad_cursor)?;
            Some(filter.before.iter().cloned().fold(place, String::min))
        }
        None => filter.before.clone(),
    };
    let indexes = smallest_indexes(api, caller, &filter.query).await?;
    let mut page = TaskPageBuilder { tasks: Vec::new(), cost: 0, limit };
    let last = fill(api, caller, filter, IndexScan { indexes, before }, &mut page).await?;
    Ok((MatchedTasks::Records(page.tasks), last))
}

/// Names the indexes to walk: of those that hold all that the filters and the caller's rights
/// let through, the one with the fewest entries. What the caller sees stands in several.
async fn smallest_indexes(
    api: &Api,
    caller: &Caller,
    query: &TaskQuery,
) -> Result<Vec<String>, ApiError> {
    let mut ways: Vec<Vec<String>> = Vec::new();
    ways.extend(query.state.map(|state| vec![format!("state:{state}")]));
    ways.extend(query.kind.as_ref().map(|kind| vec![format!("kind:{kind}")]));
    ways.extend(query.owner.as_ref().map(|owner| vec![format!("owner:{owner}")]));
    let of_label = |(name, value): &(String, String)| vec![format!("label:{name}={value}")];
    ways.extend(query.labels.iter().map(of_label));
    ways.extend(visible_indexes(caller));
    if ways.len() < 2 {
        return Ok(ways.pop().unwrap_or_else(|| vec![TASKS.to_owned()]));
    }
    let mut best: Option<(u64, Vec<String>)> = None;
    for way in ways {
        let total = entries(api, &way).await?;
        if best.as_ref().is_none_or(|(least, _)| total < *least) {
            best = Some((total, way));
        }
    }
    Ok(best.map_or_else(Vec::new, |(_, way)| way))
}

/// Names the indexes that together hold all that the caller may see; none for those who may see
/// everything.
fn visible_indexes(caller: &Caller) -> Option<Vec<String>> {
    if caller.is_admin() {
        return None;
    }
    let names = caller.identity.names()?;
    Some(names.into_iter().flat_map(|name| [owner_index(name), viewer_index(name)]).collect())
}

/// Counts the entries of some indexes over all partitions.
async fn entries(api: &Api, indexes: &[String]) -> Result<u64, ApiError> {
    let all = indexes.iter().flat_map(|index| {
        Partition::all().map(move |partition| (IndexScope::Partition(partition), index.clone()))
    });
    let mut total = 0;
    for homes in all.collect::<Vec<_>>().chunks(BATCH_MAX) {
        total += api.engine().store().count_entries(homes).await?.into_iter().sum::<u64>();
    }
    Ok(total)
}

struct TaskPageBuilder {
    tasks: Vec<TaskRecords>,
    cost: usize,
    limit: usize,
}

impl TaskPageBuilder {
    /// Takes a task in if there is room for it; a page always has room for its first.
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

/// Fills a page. Gives the member to go on below, or nothing at the end of the list. Each round
/// reads further ahead than the one before, so that few of them get through what is not taken.
async fn fill(
    api: &Api,
    caller: &Caller,
    filter: &TaskFilter,
    mut walk: IndexScan,
    page: &mut TaskPageBuilder,
) -> Result<Option<String>, ApiError> {
    let (mut room, mut each) = (CANDIDATES_MAX, first_round_size(page.limit));
    loop {
        let (members, more) = read_next_members(api, filter, &walk, each).await?;
        for members in members.chunks(CANDIDATES_PER_READ) {
            let members = &members[..members.len().min(room)];
            let bases = candidates(api, members).await?;
            for (member, base) in members.iter().zip(bases) {
                if page.tasks.len() == page.limit {
                    return Ok(walk.before);
                }
                if let Some(base) = base
                    && matches(filter, &base)
                    && caller.may_see(&base.meta)
                    && !page.try_add(filter, base)
                {
                    return Ok(walk.before);
                }
                walk.before = Some(member.clone());
            }
            room -= members.len();
            if room == 0 {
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

/// Reads the next members of all partitions and merges them down to where all are known; gives
/// that place, or nothing if there is no more.
async fn read_next_members(
    api: &Api,
    filter: &TaskFilter,
    walk: &IndexScan,
    each: usize,
) -> Result<(Vec<String>, Option<String>), ApiError> {
    let of = |index: &String, partition| IndexRange {
        index_scope: IndexScope::Partition(partition),
        index: index.clone(),
        after: filter.after.clone(),
        before: walk.before.clone(),
        limit: each,
        reverse: true,
    };
    let all = walk.indexes.iter().flat_map(|index| Partition::all().map(move |p| of(index, p)));
    let mut pages = Vec::new();
    for ranges in all.collect::<Vec<IndexRange>>().chunks(RANGES_MAX) {
        pages.extend(api.engine().store().read_ranges(ranges).await?);
    }
    Ok(merge(pages, each))
}

/// Merges pages of `each` members, newest first, down to the newest of the last members of full
/// pages: below it a partition may hold members that were not read.
fn merge(pages: Vec<Vec<String>>, each: usize) -> (Vec<String>, Option<String>) {
    let full = pages.iter().filter(|page| page.len() >= each);
    let threshold = full.filter_map(|page| page.last()).max().cloned();
    let mut members: Vec<String> = pages.into_iter().flatten().collect();
    if let Some(threshold) = &threshold {
        members.retain(|member| member >= threshold);
    }
    members.sort_unstable_by(|a, b| b.cmp(a));
    members.dedup(); // a task stands in the index of each who may see it
    (members, threshold)
}

/// Reads the tasks behind members, in their order; stale members have none.
async fn candidates(api: &Api, members: &[String]) -> Result<Vec<Option<TaskRecords>>, ApiError> {
    let parsed: Vec<Option<(Time, TaskId)>> =
        members.iter().map(|member| parse_task_member(member)).collect();
    let wants: Vec<(TaskId, Vec<Key>)> = parsed
        .iter()
        .flatten()
        .map(|(_, task)| (task.clone(), TASK_RECORD_KEYS.to_vec()))
        .collect();
    let mut found = task_records::read_records(api.engine(), &wants).await?.into_iter();
    Ok(parsed
        .into_iter()
        .map(|parsed| {
            let (time, task) = parsed?;
            let mut records = found.next()?;
            task_records::take_task_records(task, &mut records)
                .filter(|base| base.meta.created_at == time)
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
    fn what_stands_in_several_indexes_is_given_once() {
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
