//! Creates successors, finds the latest generation of a chain, and undoes earlier ones.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::Submission;
use standfast_domain::rules::lineage::{LineageCommand, Successor, awaited_generation, successor};
use standfast_domain::state::index::CHAINS;
use standfast_domain::state::record::{ContinuationStage, Header, Lineage};

use crate::ports::StoreError;
use crate::runtime::creation::prewrite_records;
use crate::{Engine, EngineError};

/// The number of carried signals above which they are written before the successor is created.
const SIGNALS_PER_COMMIT_MAX: usize = 8;
/// The most earlier generations whose effects a cancellation's preview or report reads.
const GENERATIONS_LISTED_MAX: usize = 100;

impl Engine {
    /// Creates the successor of a sealed task, unless it exists.
    #[boxed]
    pub(crate) async fn start_successor(&self, task: &TaskId) -> Result<(), EngineError> {
        let timeline = self.timeline().await?;
        let Some(header) = self.read_header(task).await? else { return Ok(()) };
        if header.continued().is_none_or(|it| it.stage != ContinuationStage::Sealed) {
            return Ok(());
        }
        let below = self.descendants(task, &header).await?;
        let has_undo = below.iter().any(|(_, header)| header.undo_top > 0);
        let has_dependents = header.children > 0
            && self.indexed_dependent(task, Some(header.changed_at)).await?.is_some();
        let Some(Successor { task: next, submission, is_pinned }) =
            self.query(task, |view| successor(view, has_undo, has_dependents)).await?
        else {
            return Ok(());
        };
        // A failover must keep or lose the seal, the successor and its record in that order.
        self.confirm(timeline).await?;
        self.create_successor(task, &next, submission).await?;
        self.confirm(timeline).await?;
        let continued = LineageCommand::Continued { successor: next, is_pinned };
        self.command_lineage(task, continued).await.map(drop)
    }

    pub(crate) async fn create_successor(
        &self,
        task: &TaskId,
        next: &TaskId,
        mut submission: Submission,
    ) -> Result<(), EngineError> {
        self.register_queues_of(&submission.plan.steps).await?;
        let inherited = submission.inherited.as_deref();
        let has_workspace = inherited.is_some_and(|it| it.workspace.is_some());
        // The reservation of the ID also removes the linked files if the task is never created.
        if has_workspace || inherited.is_some_and(|it| it.len() > SIGNALS_PER_COMMIT_MAX) {
            prewrite_records(self, next, &submission).await?;
            submission.prewritten = true;
        }
        if has_workspace {
            let blobs = self.core.blobs()?;
            blobs.link_workspace(task, next).await.map_err(StoreError::from)?;
        }
        self.create(next, submission, Principal::system(), Vec::new()).await.map(drop)
    }

    /// Returns the current generation of a task's chain, or the task itself. The cost does not
    /// depend on the length of the chain.
    #[boxed]
    pub async fn latest_generation(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<(TaskId, Header), EngineError> {
        let mut latest = (task.clone(), header.clone());
        let Some(chain) = &header.lineage().chain else { return Ok(latest) };
        if !header.is_current_generation() {
            latest = self.indexed_generation(&chain.first).await?.unwrap_or(latest);
        }
        while let Some(next) = latest.1.continued().map(|it| it.task.clone()) {
            self.start_successor(&latest.0).await?;
            let Some(header) = self.read_header(&next).await? else { break };
            latest = (next, header);
        }
        Ok(latest)
    }

    /// Like [`Self::latest_generation`], for a task that has not been read.
    #[boxed]
    pub async fn latest_task(&self, task: &TaskId) -> Result<TaskId, EngineError> {
        Ok(match self.read_header(task).await? {
            Some(header) => self.latest_generation(task, &header).await?.0,
            None => task.clone(),
        })
    }

    /// A chain has two entries while it continues or is rewound. The earlier generation decides.
    pub(crate) async fn indexed_generations(
        &self,
        first: &TaskId,
    ) -> Result<Vec<TaskId>, EngineError> {
        Ok(self.linked_tasks(CHAINS, first, None).await?.0)
    }

    async fn indexed_generation(
        &self,
        first: &TaskId,
    ) -> Result<Option<(TaskId, Header)>, EngineError> {
        for task in self.indexed_generations(first).await? {
            if let Some(header) = self.read_header(&task).await? {
                return Ok(Some((task, header)));
            }
        }
        Ok(None)
    }

    /// Undoes the earlier generations of a task that was cancelled with `undo`, latest first.
    #[boxed]
    pub(crate) async fn undo_generations(&self, task: &TaskId) -> Result<(), EngineError> {
        while let Some(earlier) = self.query(task, awaited_generation).await? {
            let mut header = self.read_header(&earlier).await?;
            if header.is_some() {
                self.command_lineage(&earlier, LineageCommand::UndoGeneration).await?;
                header = self.read_header(&earlier).await?;
            }
            if header.as_ref().is_some_and(|header| !header.state.is_final()) {
                return Ok(()); // its end continues this task
            }
            let further = match &header {
                Some(header) => self.undone_after(header).await?,
                None => Vec::new(),
            };
            self.command_lineage(task, LineageCommand::GenerationUndone(earlier, further)).await?;
        }
        Ok(())
    }

    /// Returns the generations that are undone after one, the first of them last. Replaced ones
    /// end where they branch off, because the rewound generation leads to the earlier ones.
    async fn undone_after(&self, header: &Header) -> Result<Vec<TaskId>, EngineError> {
        let Lineage { chain: Some(chain), superseded, .. } = header.lineage() else {
            return Ok(Vec::new());
        };
        if let (Some(_), Some(earlier)) = (superseded, &chain.undo_next) {
            let earlier = self.read_header(earlier).await?;
            if earlier.is_none_or(|it| it.lineage().superseded != *superseded) {
                return Ok(chain.replaced.clone());
            }
        }
        Ok(chain.to_undo())
    }

    /// Returns the latest of the earlier generations that a cancellation with `undo` reopens, and
    /// whether there are more.
    pub(crate) async fn generations_to_undo(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<(Vec<(TaskId, Header)>, bool), EngineError> {
        let mut found = Vec::new();
        let mut seen = BTreeSet::from([task.clone()]);
        let mut pending = self.undone_once_collected(task, header).await?;
        while let Some(task) = pending.pop() {
            if !seen.insert(task.clone()) {
                continue;
            }
            let Some(header) = self.read_header(&task).await? else { continue };
            if found.len() == GENERATIONS_LISTED_MAX {
                return Ok((found, true));
            }
            pending.extend(self.undone_once_collected(&task, &header).await?);
            found.push((task, header));
        }
        Ok((found, false))
    }

    /// Like [`Self::undone_after`], with the generations that a rewind is still stopping.
    async fn undone_once_collected(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<Vec<TaskId>, EngineError> {
        let mut generations = self.undone_after(header).await?;
        if header.lineage().is_collecting && header.lineage().chain.is_some() {
            for (later, other) in self.uncollected_tasks(task).await? {
                let may_have_undo = other.may_have_undo() || !other.state.is_final();
                if may_have_undo && other.series() == header.series() {
                    generations.push(later);
                }
            }
        }
        Ok(generations)
    }
}
