//! Finds the sensitive values and errors that a response about some tasks may contain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{TaskId, Tenant};
use standfast_domain::masking::SensitiveData;
use standfast_domain::plan::sensitive::DeclaredNames;
use standfast_domain::queries::sensitive::{
    PastFailure, declared_input, has_declared_step, sensitive_data,
};
use standfast_domain::state::index::{SENSITIVE, parse_linked_task};
use standfast_domain::state::record::{Header, Key, Record};
use standfast_domain::state::view::View;

use crate::ports::{BATCH_MAX, IndexRange};
use crate::queries::events::read_events;
use crate::runtime::sensitive_cache::{CachedTask, FailureHistory};
use crate::{Engine, EngineError};

/// The events of one read from the store.
const EVENTS_PER_READ: u64 = 500;

/// The tasks whose data a response may contain.
#[derive(Default)]
struct RelatedTasks {
    /// The named tasks, with their roots, series and the sources of forks.
    jobs: BTreeSet<TaskId>,
    /// Those whose input is stored with them, and not only in an archive.
    with_input: BTreeSet<TaskId>,
}

impl Engine {
    /// Returns the sensitive data in the tree, chain or conversation of one task.
    pub async fn sensitive_data_of(&self, task: &TaskId) -> Result<SensitiveData, EngineError> {
        self.sensitive_data(&[task.clone()].into(), &BTreeSet::new(), None).await
    }

    /// Returns the sensitive data for a response that is about the tasks or mailboxes `subjects`,
    /// and mentions others. If nothing is declared sensitive, this takes one call to the store.
    #[boxed]
    pub async fn sensitive_data(
        &self,
        subjects: &BTreeSet<TaskId>,
        mentioned: &BTreeSet<TaskId>,
        tenant: Option<&Tenant>,
    ) -> Result<SensitiveData, EngineError> {
        let (tasks, mut data) = (subjects | mentioned, SensitiveData::default());
        if tasks.is_empty() {
            return Ok(data);
        }
        let (declared, may_be_marked) =
            (self.declared_names().await?, self.has_marks(&tasks).await?);
        if declared.is_empty() && !may_be_marked {
            return Ok(data);
        }
        let related = self.related_tasks(tasks).await?;
        // For each task to read: whether it has a sensitive step, or a descendant with one.
        let mut wanted = BTreeMap::new();
        if !declared.is_empty() {
            wanted.extend(subjects.union(&related.with_input).map(|it| (it.clone(), false)));
        }
        if may_be_marked {
            wanted.extend(self.marked_tasks(&related.jobs).await?.into_iter().map(|it| (it, true)));
        }
        let keys = Vec::from_iter(wanted.keys().map(|it| (it.clone(), Key::Header)));
        for (header, (task, is_marked)) in self.read_each(&keys).await?.into_iter().zip(wanted) {
            let Some(Record::Header(header)) = header else { continue };
            // A mask in its own data would tell a tenant that it has guessed another one's value.
            if tenant.is_some_and(|it| header.tenant_budget != Some(it.id())) {
                continue;
            }
            match self.read_sensitive(task, &header, is_marked, &declared).await {
                Ok(found) => data.extend(&found.data),
                Err(error) if !is_marked && error.is_not_found() => {} // it is being deleted
                Err(error) => return Err(error),
            }
        }
        Ok(data)
    }

    async fn read_sensitive(
        &self,
        task: TaskId,
        header: &Header,
        is_marked: bool,
        declared: &Arc<DeclaredNames>,
    ) -> Result<Arc<CachedTask>, EngineError> {
        let cached =
            self.core.sensitive.task(&task).filter(|it| it.created_at == header.created_at);
        if let Some(it) = &cached
            && (&it.hash, &it.declared, it.is_marked) == (&header.hash, declared, is_marked)
        {
            return Ok(it.clone());
        }
        let mut history = cached.map(|it| it.history.clone()).unwrap_or_default();
        // A restored store may have fewer events than were read before.
        if history.events >= header.next_event {
            history = FailureHistory::default();
        }
        let is_sensitive =
            is_marked || self.query(&task, |view| has_declared_step(view, declared)).await?;
        while is_sensitive && history.events < header.next_event {
            let events = read_events(self, &task, history.events, EVENTS_PER_READ).await?;
            let Some(last) = events.last() else { break };
            history.events = last.sequence + 1;
            history.failures.extend(events.into_iter().filter_map(|it| PastFailure::of(it.change)));
        }
        let read = |view: &View| {
            let own = is_sensitive
                .then(|| sensitive_data(view, declared, &history.failures))
                .transpose()?;
            Ok(SensitiveData { inputs: declared_input(view, declared)?, ..own.unwrap_or_default() })
        };
        let found = Arc::new(CachedTask {
            data: self.query(&task, read).await?,
            created_at: header.created_at,
            hash: header.hash.clone(),
            declared: declared.clone(),
            is_marked,
            history,
        });
        self.core.sensitive.keep(task, found.clone());
        Ok(found)
    }

    /// Returns true if any task in the partitions of `tasks` has a sensitive step.
    async fn has_marks(&self, tasks: &BTreeSet<TaskId>) -> Result<bool, EngineError> {
        let partitions = BTreeSet::from_iter(tasks.iter().map(TaskId::partition)).into_iter();
        let indexes =
            Vec::from_iter(partitions.map(|it| (IndexScope::Partition(it), SENSITIVE.into())));
        Ok(self.store().count_entries(&indexes).await?.iter().any(|it| *it > 0))
    }

    async fn related_tasks(&self, tasks: BTreeSet<TaskId>) -> Result<RelatedTasks, EngineError> {
        let mut unread = Vec::from_iter(tasks.iter().cloned());
        let mut all = RelatedTasks { jobs: tasks, ..RelatedTasks::default() };
        while !unread.is_empty() {
            let tasks = std::mem::take(&mut unread);
            let found = self.read_summaries(&tasks, &[Key::Header, Key::Meta]).await?;
            for (task, records) in tasks.iter().zip(&found) {
                for record in records.values() {
                    let related = match record {
                        Record::Header(header) => header.series(),
                        Record::Meta(meta) => {
                            let has_input =
                                !meta.input.is_null() || meta.large_start_sha256.is_some();
                            all.with_input.extend(has_input.then(|| task.clone()));
                            let source = meta.forked_from.as_ref().map(|it| &it.task);
                            meta.parent.as_ref().map(|link| &link.ancestors[0]).or(source)
                        }
                        _ => None,
                    };
                    unread.extend(related.cloned().filter(|it| all.jobs.insert(it.clone())));
                }
            }
        }
        Ok(all)
    }

    /// Returns the tasks of these jobs that have a sensitive step, and their ancestors.
    async fn marked_tasks(&self, jobs: &BTreeSet<TaskId>) -> Result<BTreeSet<TaskId>, EngineError> {
        let ranges = Vec::from_iter(jobs.iter().map(|job| IndexRange::of_task(job, SENSITIVE)));
        let mut marked = BTreeSet::new();
        for ranges in ranges.chunks(BATCH_MAX) {
            self.visit_ranges(ranges.to_vec(), |it| marked.extend(parse_linked_task(it))).await?;
        }
        let tasks = Vec::from_iter(marked.iter().cloned());
        for records in self.read_summaries(&tasks, &[Key::Meta]).await? {
            if let Some(Record::Meta(meta)) = records.get(&Key::Meta) {
                marked.extend(meta.parent.iter().flat_map(|it| it.ancestors.clone()));
            }
        }
        Ok(marked)
    }
}
