//! Lists tasks by their open holds, longest wait first.
//!
//! Each hold has an index entry `SINCE|TASK|STEP`. Entries are hints. A task appears once, at the
//! entry of its oldest matching hold that is still open. An ended task has one entry while any of
//! its effects is unresolved. Only the inbox lists it, because filters select tasks for commands.

use std::collections::{BTreeMap, BTreeSet};

use standfast_domain::ids::TaskId;
use standfast_domain::rules::is_for_staff;
use standfast_domain::rules::permissions::{Identity, Permission, TaskPrincipals};
use standfast_domain::state::hold::{Hold, HoldReason};
use standfast_domain::state::index::{held_member, parse_held_member, time_key};
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;

use crate::ports::{BATCH_MAX, IndexRange};
use crate::queries::access::may_see;
use crate::queries::listing::filter::{
    CANDIDATES_MAX, CANDIDATES_PER_READ, HoldFilter, STEPS_MAX, TaskFilter, first_round_size,
};
use crate::queries::listing::hold_sources::{HoldSource, by_addressee, by_reason};
use crate::queries::records::{TASK_RECORD_KEYS, TaskRecords, read_records, take_task_records};
use crate::queries::step_status::open_hold;
use crate::queries::summary::{TaskSummary, summarize_tasks};
use crate::{Engine, RequestError};

/// Ranges read per call to the store: one index in every partition.
const RANGES_MAX: usize = 64;

/// Selects the holds to list.
struct HoldMatcher<'a> {
    reasons: &'a [HoldReason],
    /// Holds that began after this time are excluded.
    since_max: Option<Time>,
    /// If set, only holds that this caller can answer.
    addressee: Option<&'a Identity>,
    sources: Vec<HoldSource>,
}

/// Returns whether a hold needs an answer that the caller can provide.
pub(crate) fn is_for(caller: &Identity, base: &TaskRecords, hold: &Hold) -> bool {
    if hold.reason.facts().ended_by.is_some() {
        return false;
    }
    match hold.asked.is_empty() {
        true if is_for_staff(&caller.principal, hold.reason, false) && !caller.has_link => false,
        true => {
            let principals = TaskPrincipals::of(&base.meta.owner, &base.meta);
            caller.has_task_permission(Permission::Answer, &principals)
        }
        false => hold.asked.iter().any(|one| caller.is_addressed_by(one)),
    }
}

/// Returns a page of tasks with a matching hold, and the next position. With an `addressee`, only
/// holds that it can answer match.
pub(crate) async fn held_page(
    engine: &Engine,
    caller: &Identity,
    filter: &TaskFilter,
    holds: &HoldFilter,
    addressee: Option<&Identity>,
    position: String,
    limit: usize,
) -> Result<(Vec<TaskSummary>, Option<String>), RequestError> {
    let mut wanted = hold_matcher(engine, holds, addressee).await?;
    if !position.is_empty() {
        parse_held_member(&position).ok_or(RequestError::BadCursor)?;
    }
    // A tenant's page must end at one of its own holds, so the scan of its partition has no limit.
    let partition = caller.tenant().map(|it| it.id().partition());
    wanted.sources.retain(|source| partition.is_none_or(|it| it == source.partition));
    let mut page = HeldTaskPage {
        limit,
        remaining: partition.map_or(CANDIDATES_MAX, |_| usize::MAX),
        last_read: position,
        ..HeldTaskPage::default()
    };
    let mut each = first_round_size(limit);
    let more = loop {
        let (members, threshold) =
            read_next_entries(engine, &wanted, &page.last_read, each).await?;
        if page.fill(engine, caller, filter, &members).await? {
            break true;
        }
        let Some(threshold) = threshold else { break false };
        page.last_read = threshold;
        each = (each * 2).min(BATCH_MAX); // skips non-matching entries quickly
    };
    let bases: Vec<TaskRecords> = page.tasks.into_values().collect();
    let summaries = summarize_tasks(engine, bases).await?;
    let mut oldest: BTreeMap<String, TaskSummary> = summaries
        .into_iter()
        .filter_map(|summary| Some((wanted.oldest(&summary)?, summary)))
        .collect();
    let given = page.members.iter().filter_map(|member| oldest.remove(member)).collect();
    let last = if partition.is_some() { page.members.pop() } else { Some(page.last_read) };
    Ok((given, last.filter(|_| more)))
}

async fn hold_matcher<'a>(
    engine: &Engine,
    holds: &'a HoldFilter,
    addressee: Option<&'a Identity>,
) -> Result<HoldMatcher<'a>, RequestError> {
    let HoldFilter { reasons, older_ms, as_of } = holds;
    let as_of = match as_of {
        Some(time) => Some(*time),
        None if *older_ms == 0 => None,
        None => Some(engine.now().await?),
    };
    let since_max = as_of.map(|time| Time(time.0.saturating_sub_unsigned(*older_ms)));
    let sources = match addressee {
        Some(caller) => by_addressee(engine.store(), caller, reasons).await?,
        None => by_reason(reasons),
    };
    Ok(HoldMatcher { reasons, since_max, addressee, sources })
}

impl HoldMatcher<'_> {
    fn matches(&self, reason: HoldReason, since: Time) -> bool {
        self.reasons.contains(&reason) && self.since_max.is_none_or(|max| since <= max)
    }

    /// Returns the index entry of a task's oldest matching hold.
    fn oldest(&self, summary: &TaskSummary) -> Option<String> {
        let base = &summary.records;
        if base.header.state.is_final() {
            let since = base.header.unresolved_since()?;
            let hold = Hold::new(HoldReason::UncertainEffect, "", since);
            let is_wanted = self.addressee.is_some_and(|it| is_for(it, base, &hold))
                && self.matches(hold.reason, since);
            return is_wanted.then(|| held_member(since, &base.task, None));
        }
        let own = base.gate.holds.iter().map(|hold| (None, hold));
        let of_steps = summary.active_steps.iter().filter_map(|live| {
            let hold = open_hold(&base.header.phase, live.step_group, &live.state)?;
            Some((Some(&live.step), hold))
        });
        let open = own.chain(of_steps).filter(|(_, hold)| self.matches(hold.reason, hold.since));
        let open = open.filter(|(_, hold)| self.addressee.is_none_or(|it| is_for(it, base, hold)));
        open.map(|(step, hold)| held_member(hold.since, &base.task, step)).min()
    }
}

#[derive(Default)]
struct HeldTaskPage {
    /// The accepted entries, in order.
    members: Vec<String>,
    tasks: BTreeMap<TaskId, TaskRecords>,
    /// Tasks that did not match.
    rejected: BTreeSet<TaskId>,
    cost: usize,
    limit: usize,
    /// Entries that may still be examined.
    remaining: usize,
    /// The last examined entry.
    last_read: String,
}

impl HeldTaskPage {
    /// Adds entries, and returns whether the page is full.
    async fn fill(
        &mut self,
        engine: &Engine,
        caller: &Identity,
        filter: &TaskFilter,
        members: &[String],
    ) -> Result<bool, RequestError> {
        for members in members.chunks(CANDIDATES_PER_READ) {
            let members = &members[..members.len().min(self.remaining)];
            let mut found = self.read(engine, members).await?;
            for member in members {
                if !self.try_add(caller, filter, member, &mut found) {
                    return Ok(true);
                }
                self.last_read.clone_from(member);
            }
            self.remaining -= members.len();
            if self.remaining == 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds or skips an entry. Returns false if it matches but does not fit.
    fn try_add(
        &mut self,
        caller: &Identity,
        filter: &TaskFilter,
        member: &str,
        found: &mut BTreeMap<TaskId, TaskRecords>,
    ) -> bool {
        let Some((_, task, _)) = parse_held_member(member) else { return true };
        if let Some(base) = found.remove(&task) {
            let matches = filter.matches(&base) && may_see(caller, &base.meta);
            let cost = filter.cost(&base);
            let full = self.tasks.len() == self.limit
                || (!self.tasks.is_empty() && self.cost + cost > STEPS_MAX);
            if !matches {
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

    /// Reads the tasks that have not been examined yet.
    async fn read(
        &self,
        engine: &Engine,
        members: &[String],
    ) -> Result<BTreeMap<TaskId, TaskRecords>, RequestError> {
        let tasks: BTreeSet<TaskId> = members
            .iter()
            .filter_map(|member| parse_held_member(member).map(|(_, task, _)| task))
            .filter(|task| !self.tasks.contains_key(task) && !self.rejected.contains(task))
            .collect();
        let wants: Vec<(TaskId, Vec<Key>)> =
            tasks.into_iter().map(|task| (task, TASK_RECORD_KEYS.to_vec())).collect();
        let found = read_records(engine, &wants).await?;
        let bases = wants.into_iter().zip(found).filter_map(|((task, _), mut records)| {
            Some((task.clone(), take_task_records(task, &mut records)?))
        });
        Ok(bases.collect())
    }
}

/// Reads and merges the next entries of all sources.
async fn read_next_entries(
    engine: &Engine,
    wanted: &HoldMatcher<'_>,
    after: &str,
    each: usize,
) -> Result<(Vec<String>, Option<String>), RequestError> {
    let before = wanted.since_max.map(|max| time_key(Time(max.0.saturating_add(1))));
    let mut pages = Vec::new();
    for sources in wanted.sources.chunks(RANGES_MAX) {
        let ranges: Vec<IndexRange> = sources
            .iter()
            .map(|source| IndexRange {
                after: after.to_owned(),
                before: before.clone(),
                limit: each,
                ..IndexRange::first_page(source.partition, &source.index)
            })
            .collect();
        pages.extend(engine.store().read_ranges(&ranges).await?);
    }
    let mut included = BTreeSet::new();
    for (source, page) in wanted.sources.iter().zip(&pages) {
        included.extend(page.iter().filter(|member| source.includes(member)).cloned());
    }
    let (mut members, threshold) = merge(pages, each);
    members.retain(|member| included.contains(member));
    Ok((members, threshold))
}

/// Merges pages, oldest first, up to the threshold above which a partition may have more.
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
