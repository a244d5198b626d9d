//! Chooses the indexes to scan for holds.

use std::collections::BTreeSet;

use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{Partition, TaskId};
use standfast_domain::rules::permissions::{Groups, Identity};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{
    ANSWERABLE_HOLDS, CHILDREN, GROUP_HOLDS, OPERATOR_HOLDS, approver_index, held_index,
    owner_index, parse_held_member, parse_task_member, viewer_index,
};

use crate::ports::{BATCH_MAX, IndexRange, Store, StoreError};

/// One partition's index of holds.
pub(crate) struct HoldSource {
    pub partition: Partition,
    pub index: String,
    /// If set, the holds of other tasks are skipped without reading their records.
    tasks: Option<BTreeSet<TaskId>>,
}

impl HoldSource {
    fn new(partition: Partition, index: &str) -> Self {
        Self { partition, index: index.to_owned(), tasks: None }
    }

    pub fn includes(&self, member: &str) -> bool {
        let Some(tasks) = &self.tasks else { return true };
        parse_held_member(member).is_some_and(|(_, task, _)| tasks.contains(&task))
    }
}

/// Returns the sources of all holds with one of these reasons.
pub(crate) fn by_reason(reasons: &[HoldReason]) -> Vec<HoldSource> {
    let of = |partition| reasons.iter().map(move |it| HoldSource::new(partition, &held_index(*it)));
    Partition::all().flat_map(of).collect()
}

/// Returns sources that contain every hold that the caller can answer, and few others.
pub(crate) async fn by_addressee(
    store: &dyn Store,
    caller: &Identity,
    reasons: &[HoldReason],
) -> Result<Vec<HoldSource>, StoreError> {
    let mut own = vec![approver_index(&caller.principal.person())];
    match caller.acting_groups() {
        Groups::Named(groups) => own.extend(groups.iter().map(approver_index)),
        Groups::All => own.push(GROUP_HOLDS.to_owned()),
    }
    let answerable = reasons.iter().filter(|reason| reason.facts().ended_by.is_none());
    let held: Vec<String> = answerable.copied().map(held_index).collect();
    let wanted: Vec<String> = reasons.iter().copied().map(held_index).collect();
    let counted =
        [&[ANSWERABLE_HOLDS, OPERATOR_HOLDS, CHILDREN].map(str::to_owned)[..], &held].concat();
    let counts = count(store, &counted).await?;
    let (mut sources, mut without_children) = (Vec::new(), Vec::new());
    for (partition, counts) in Partition::all().zip(counts.chunks(counted.len())) {
        let [asked, for_operators, parents, by_reason @ ..] = counts else { continue };
        let source = |index: &String| HoldSource::new(partition, index);
        let wanted_count: u64 = by_reason.iter().sum();
        if wanted_count == 0 {
            continue;
        }
        // The reasons are selective, so their indexes are the shorter ones.
        if wanted_count <= asked / 2 {
            sources.extend(wanted.iter().map(source));
            continue;
        }
        if asked > for_operators {
            sources.extend(own.iter().map(source));
        }
        match (for_operators, parents) {
            (0, _) => {}
            (_, 0) => without_children.push(HoldSource::new(partition, OPERATOR_HOLDS)),
            // Child tasks are not indexed by who can see them.
            _ => sources.push(HoldSource::new(partition, OPERATOR_HOLDS)),
        }
    }
    restrict_to_visible(store, caller, &mut without_children).await?;
    sources.extend(without_children);
    Ok(sources)
}

/// Counts the entries of some indexes, partition by partition.
async fn count(store: &dyn Store, indexes: &[String]) -> Result<Vec<u64>, StoreError> {
    let of =
        |partition| indexes.iter().map(move |it| (IndexScope::Partition(partition), it.clone()));
    let all: Vec<_> = Partition::all().flat_map(of).collect();
    let mut counts = Vec::with_capacity(all.len());
    for part in all.chunks(BATCH_MAX) {
        counts.extend(store.count_entries(part).await?);
    }
    Ok(counts)
}

/// Limits each source to the tasks that the caller can see, where those are few.
async fn restrict_to_visible(
    store: &dyn Store,
    caller: &Identity,
    sources: &mut Vec<HoldSource>,
) -> Result<(), StoreError> {
    /// Entries read from each index of visible tasks. A longer index is not used as a filter.
    const VISIBLE_MAX: usize = 100;
    let Some(names) = caller.names().filter(|_| !caller.is_admin() && caller.tenant().is_none())
    else {
        return Ok(());
    };
    let indexes: Vec<String> =
        names.iter().flat_map(|it| [owner_index(it), viewer_index(it)]).collect();
    for part in sources.chunks_mut(BATCH_MAX.div_ceil(indexes.len())) {
        let mut ranges = Vec::new();
        for source in &*part {
            let whole = indexes.iter().map(|it| IndexRange::first_page(source.partition, it));
            ranges.extend(whole.map(|range| IndexRange { limit: VISIBLE_MAX, ..range }));
        }
        let pages = store.read_ranges(&ranges).await?;
        for (source, pages) in part.iter_mut().zip(pages.chunks(indexes.len())) {
            if pages.iter().all(|page| page.len() < VISIBLE_MAX) {
                let tasks = pages.iter().flatten().filter_map(|member| parse_task_member(member));
                source.tasks = Some(tasks.map(|(_, task)| task).collect());
            }
        }
    }
    sources.retain(|source| !source.tasks.as_ref().is_some_and(BTreeSet::is_empty));
    Ok(())
}
