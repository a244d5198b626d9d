//! Finds the sensitive values that a response about some tasks may contain.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{TaskId, Tenant};
use standfast_domain::masking::Masker;
use standfast_domain::queries::sensitive::sensitive_values;
use standfast_domain::state::index::{SENSITIVE, parse_linked_task, task_range};
use standfast_domain::state::record::{Key, Record};

use crate::ports::{BATCH_MAX, IndexRange};
use crate::{Engine, EngineError};

/// The tasks whose values a process keeps. The cache is cleared when it is full.
const CACHED_MAX: usize = 2_048;

impl Engine {
    /// Returns the sensitive values in the trees, chains and conversations of some tasks or
    /// mailboxes. Without any in their partitions, this takes one call to the store.
    #[boxed]
    pub async fn masker(
        &self,
        tasks: &BTreeSet<TaskId>,
        tenant: Option<&Tenant>,
    ) -> Result<Masker, EngineError> {
        let mut masker = Masker::default();
        let marked =
            Vec::from_iter(self.marked_tasks(tasks).await?.into_iter().map(|it| (it, Key::Header)));
        if marked.is_empty() {
            return Ok(masker);
        }
        let cache = || self.core.maskers.lock().unwrap_or_else(PoisonError::into_inner);
        for (header, (task, _)) in self.read_each(&marked).await?.into_iter().zip(marked) {
            let Some(Record::Header(header)) = header else { continue };
            // A mask in its own data would tell a tenant that it has guessed another one's value.
            if tenant.is_some_and(|it| header.tenant_budget != Some(it.id())) {
                continue;
            }
            let key = (task, header.hash);
            let cached = cache().get(&key).cloned();
            let values = match cached {
                Some(values) => values,
                None => Arc::new(self.query(&key.0, sensitive_values).await?),
            };
            masker.extend(&values);
            let mut cache = cache();
            let is_full = cache.len() >= CACHED_MAX;
            if !cache.contains_key(&key) {
                cache.retain(|(task, _), _| !is_full && *task != key.0);
                cache.insert(key, values);
            }
        }
        Ok(masker)
    }

    async fn marked_tasks(
        &self,
        tasks: &BTreeSet<TaskId>,
    ) -> Result<BTreeSet<TaskId>, EngineError> {
        let partitions = BTreeSet::from_iter(tasks.iter().map(TaskId::partition)).into_iter();
        let indexes =
            Vec::from_iter(partitions.map(|it| (IndexScope::Partition(it), SENSITIVE.into())));
        let mut marked = BTreeSet::new();
        if tasks.is_empty() || self.store().count_entries(&indexes).await?.iter().all(|it| *it == 0)
        {
            return Ok(marked);
        }
        let (mut jobs, mut unread) = (tasks.clone(), Vec::from_iter(tasks.iter().cloned()));
        while !unread.is_empty() {
            let tasks = std::mem::take(&mut unread);
            let found = self.read_summaries(&tasks, &[Key::Header, Key::Meta]).await?;
            for record in found.iter().flat_map(|records| records.values()) {
                let related = match record {
                    Record::Header(header) => header.series(),
                    Record::Meta(meta) => {
                        let source = meta.forked_from.as_ref().map(|it| &it.task);
                        meta.parent.as_ref().map(|link| &link.ancestors[0]).or(source)
                    }
                    _ => None,
                };
                unread.extend(related.cloned().filter(|it| jobs.insert(it.clone())));
            }
        }
        let ranges = Vec::from_iter(jobs.iter().map(|job| {
            let (after, before) = task_range(job);
            let all = IndexRange::first_page(job.partition(), SENSITIVE);
            IndexRange { after, before: Some(before), ..all }
        }));
        for ranges in ranges.chunks(BATCH_MAX) {
            self.visit_ranges(ranges.to_vec(), |it| marked.extend(parse_linked_task(it))).await?;
        }
        Ok(marked)
    }
}
