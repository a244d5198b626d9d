//! Walks tasks by their open holds, the longest wait first, page by page.
//!
//! Each hold has an entry `SINCE|TASK|STEP` in the index of its reason. A page walks these
//! indexes from the oldest entry on, over all partitions. Entries are hints: a task is given at
//! the entry of its oldest hold that the filters take, if that is still open, and so only once.

mod sources;

use std::collections::{BTreeMap, BTreeSet};

use standfast_domain::commit::IndexScope;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::permissions::{Permission, TaskPrincipals};
use standfast_domain::state::hold::{Hold, HoldReason};
use standfast_domain::state::index::{held_member, parse_held_member, task_member, time_key};
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;
use standfast_engine::ports::{BATCH_MAX, IndexRange};

use self::sources::HoldSource;
use crate::middleware::auth::Caller;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_filter::{
    CANDIDATES_MAX, CANDIDATES_PER_READ, HoldFilter, STEPS_MAX, TaskFilter, first_round_size,
    matches,
};
use crate::routes::tasks::queries::task_records::{
    self, TASK_RECORD_KEYS, TaskRecords, TaskSummary,
};
use crate::routes::tasks::queries::task_summary;
use crate::{Api, views};

/// Ranges that one call reads: one index in every partition.
const RANGES_MAX: usize = 64;

/// Which holds are looked for.
struct HoldMatcher<'a> {
    reasons: &'a [HoldReason],
    /// Holds that began later are too young.
    since_max: Option<Time>,
    /// If set, only holds that this caller can answer.
    addressee: Option<&'a Caller>,
    sources: Vec<HoldSource>,
}

/// Gives a page from an entry on; and the entry to go on from, if there may be more.
pub(crate) async fn page(
    api: &Api,
    caller: &Caller,
    (filter, holds): (&TaskFilter, &HoldFilter),
    place: String,
    limit: usize,
) -> Result<(Vec<TaskSummary>, Option<String>), ApiError> {
    let wanted = hold_matcher(api, holds, None).await?;
    matching_page(api, caller, (filter, &wanted), place, limit).await
}

/// Like [`page`], for the holds that the caller can answer.
pub(crate) async fn inbox_page(
    api: &Api,
    caller: &Caller,
    (filter, holds): (&TaskFilter, &HoldFilter),
    place: String,
    limit: usize,
) -> Result<(Vec<TaskSummary>, Option<String>), ApiError> {
    let wanted = hold_matcher(api, holds, Some(caller)).await?;
    matching_page(api, caller, (filter, &wanted), place, limit).await
}

/// True if a hold waits for a person, and the caller can be that one.
pub(crate) fn is_for(caller: &Caller, base: &TaskRecords, hold: &Hold) -> bool {
    if hold.reason.facts().ended_by.is_some() {
        return false;
    }
    match hold.asked.is_empty() {
        true => {
            let people = TaskPrincipals::of(&base.meta.owner, &base.meta);
            caller.identity.has_task_permission(Permission::Answer, &people)
        }
        false => hold.asked.iter().any(|one| caller.identity.matches(one)),
    }
}

async fn matching_page(
    api: &Api,
    caller: &Caller,
    (filter, wanted): (&TaskFilter, &HoldMatcher<'_>),
    place: String,
    limit: usize,
) -> Result<(Vec<TaskSummary>, Option<String>), ApiError> {
    if !place.is_empty() {
        parse_held_member(&place).ok_or_else(ApiError::bad_cursor)?;
    }
    let mut page =
        HeldTaskPage { limit, room: CANDIDATES_MAX, last_read: place, ..HeldTaskPage::default() };
    let mut each = first_round_size(limit);
    let more = loop {
        let (members, threshold) = read_next_entries(api, wanted, &page.last_read, each).await?;
        if page.fill(api, caller, filter, &members).await? {
            break true;
        }
        let Some(threshold) = threshold else { break false };
        page.last_read = threshold;
        each = (each * 2).min(BATCH_MAX); // so that few rounds get through what is not taken
    };
    let bases: Vec<TaskRecords> = page.tasks.into_values().collect();
    let summaries = task_summary::summarize_tasks(api.engine(), bases).await?;
    let mut oldest: BTreeMap<String, TaskSummary> = summaries
        .into_iter()
        .filter_map(|summary| Some((wanted.oldest(&summary)?, summary)))
        .collect();
    let given = page.members.iter().filter_map(|member| oldest.remove(member)).collect();
    Ok((given, Some(page.last_read).filter(|_| more)))
}

async fn hold_matcher<'a>(
    api: &Api,
    holds: &'a HoldFilter,
    addressee: Option<&'a Caller>,
) -> Result<HoldMatcher<'a>, ApiError> {
    let HoldFilter { reasons, older_ms, as_of } = holds;
    let as_of = match as_of {
        Some(time) => Some(*time),
        None if *older_ms == 0 => None,
        None => Some(api.engine().now().await?),
    };
    let since_max = as_of.map(|time| Time(time.0.saturating_sub_unsigned(*older_ms)));
    let sources = match addressee {
        Some(caller) => {
            sources::by_addressee(api.engine().store(), &caller.identity, reasons).await?
        }
        None => sources::by_reason(reasons),
    };
    Ok(HoldMatcher { reasons, since_max, addressee, sources })
}

impl HoldMatcher<'_> {
    fn matches(&self, reason: HoldReason, since: Time) -> bool {
        self.reasons.contains(&reason) && self.since_max.is_none_or(|max| since <= max)
    }

    /// Gives the entry of a task's oldest open hold that is looked for.
    fn oldest(&self, summary: &TaskSummary) -> Option<String> {
        let base = &summary.records;
        if base.header.state.is_final() {
            return None;
        }
        let own = base.gate.holds.iter().map(|hold| (None, hold));
        let of_steps = summary.active_steps.iter().filter_map(|live| {
            let hold = views::step::open_hold(&base.header.phase, live.step_group, &live.state)?;
            Some((Some(&live.step), hold))
        });
        let open = own.chain(of_steps).filter(|(_, hold)| self.matches(hold.reason, hold.since));
        let open = open.filter(|(_, hold)| self.addressee.is_none_or(|it| is_for(it, base, hold)));
        open.map(|(step, hold)| held_member(hold.since, &base.task, step)).min()
    }
}

#[derive(Default)]
struct HeldTaskPage {
    /// Entries in order.
    members: Vec<String>,
    tasks: BTreeMap<TaskId, TaskRecords>,
    /// Tasks that were looked at and are not taken.
    rejected: BTreeSet<TaskId>,
    cost: usize,
    limit: usize,
    /// Entries that may still be looked at.
    room: usize,
    /// The entry that was looked at last.
    last_read: String,
}

impl HeldTaskPage {
    /// Takes entries in as long as there is room; says whether there is none left.
    async fn fill(
        &mut self,
        api: &Api,
        caller: &Caller,
        filter: &TaskFilter,
        members: &[String],
    ) -> Result<bool, ApiError> {
        for members in members.chunks(CANDIDATES_PER_READ) {
            let members = &members[..members.len().min(self.room)];
            let mut found = self.read(api, members).await?;
            for member in members {
                if !self.try_add(caller, filter, member, &mut found) {
                    return Ok(true);
                }
                self.last_read.clone_from(member);
            }
            self.room -= members.len();
            if self.room == 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes one entry in, or passes it over; gives false if it is meant and there is no room.
    fn try_add(
        &mut self,
        caller: &Caller,
        filter: &TaskFilter,
        member: &str,
        found: &mut BTreeMap<TaskId, TaskRecords>,
    ) -> bool {
        let Some((_, task, _)) = parse_held_member(member) else { return true };
        if let Some(base) = found.remove(&task) {
            let takes = matches(filter, &base) && caller.may_see(&base.meta);
            let created = task_member(base.meta.created_at, &task);
            let within = filter.after < created
                && filter.before.as_ref().is_none_or(|before| created < *before);
            let cost = filter.cost(&base);
            let full = self.tasks.len() == self.limit
                || (!self.tasks.is_empty() && self.cost + cost > STEPS_MAX);
            if !(takes && within) {
                self.rejected.insert(task.clone());
            } else if full {
                return false;
            } else {
                self.cost += cost;
                self.tasks.insert(task.clone(), base);
            }
        }
        if self.tasks.contains_key(&task) {
            self.members.push(member.to_owned());
        }
        true
    }

    /// Reads the tasks behind entries that were not looked at before.
    async fn read(
        &self,
        api: &Api,
        members: &[String],
    ) -> Result<BTreeMap<TaskId, TaskRecords>, ApiError> {
        let tasks: BTreeSet<TaskId> = members
            .iter()
            .filter_map(|member| parse_held_member(member).map(|(_, task, _)| task))
            .filter(|task| !self.tasks.contains_key(task) && !self.rejected.contains(task))
            .collect();
        let wants: Vec<(TaskId, Vec<Key>)> =
            tasks.into_iter().map(|task| (task, TASK_RECORD_KEYS.to_vec())).collect();
        let found = task_records::read_records(api.engine(), &wants).await?;
        let bases = wants.into_iter().zip(found).filter_map(|((task, _), mut records)| {
            Some((task.clone(), task_records::take_task_records(task, &mut records)?))
        });
        Ok(bases.collect())
    }
}

/// Reads the next entries of all sources and merges them up to where all are
/// known; gives that place, or nothing if there is no more.
async fn read_next_entries(
    api: &Api,
    wanted: &HoldMatcher<'_>,
    after: &str,
    each: usize,
) -> Result<(Vec<String>, Option<String>), ApiError> {
    let before = wanted.since_max.map(|max| time_key(Time(max.0.saturating_add(1))));
    let mut pages = Vec::new();
    for sources in wanted.sources.chunks(RANGES_MAX) {
        let ranges: Vec<IndexRange> = sources
            .iter()
            .map(|source| IndexRange {
                index_scope: IndexScope::Partition(source.partition),
                index: source.index.clone(),
                after: after.to_owned(),
                before: before.clone(),
                limit: each,
                reverse: false,
            })
            .collect();
        pages.extend(api.engine().store().read_ranges(&ranges).await?);
    }
    let mut included = BTreeSet::new();
    for (source, page) in wanted.sources.iter().zip(&pages) {
        included.extend(page.iter().filter(|member| source.includes(member)).cloned());
    }
    let (mut members, threshold) = merge(pages, each);
    members.retain(|member| included.contains(member));
    Ok((members, threshold))
}

/// Merges pages of `each` members, oldest first, up to the oldest of the last members of full
/// pages: above it a partition may hold members that were not read.
fn merge(pages: Vec<Vec<String>>, each: usize) -> (Vec<String>, Option<String>) {
    let full = pages.iter().filter(|page| page.len() >= each);
    let threshold = full.filter_map(|page| page.last()).min().cloned();
    let mut members: Vec<String> = pages.into_iter().flatten().collect();
    if let Some(threshold) = &threshold {
        members.retain(|member| member <= threshold);
    }
    members.sort_unstable();
    members.dedup();
    (members, threshold)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_stops_where_a_partition_may_hold_more() {
        let page = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let (members, more) = merge(vec![page(&["1", "4"]), page(&["2", "3"]), page(&["3"])], 2);
        assert_eq!(
            (members, more.as_deref()),
            (vec!["1".into(), "2".into(), "3".into()], Some("3"))
        );
        assert_eq!(merge(vec![page(&["2"]), page(&["1"])], 2).1, None);
    }
}
