//! Keeps ended tasks that the rest of their job still needs.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::lineage::{LineageCommand, needs_detached, needs_replaced};
use standfast_domain::state::index::DEPENDENTS;
use standfast_domain::state::record::{ChildPosition, Header, Key, ParentLink, Record};
use standfast_domain::time::{Span, Time};

use crate::{Engine, EngineError};

/// The shortest extension. Each adds an event, so they also grow with the age of the task.
const EXTENSION_MIN: Span = Span::from_secs(60);

/// The most ancestors that a deletion checks. Detached tasks can start each other without limit.
const ANCESTORS_MAX: usize = 64;

impl Engine {
    /// Extends the retention of a task whose time is up, if other tasks need its ID, budget, ledger
    /// or undos. Returns false if it can be deleted.
    #[boxed]
    pub async fn retain_for_lineage(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<bool, EngineError> {
        let now = self.now().await?;
        let later = now.after(Span(now.since(header.created_at).0 / 10).max(EXTENSION_MIN));
        let mut until = None;
        if header.is_pinned() {
            let (latest, latest_header) = self.latest_generation(task, header).await?;
            let is_needed = latest != *task && latest_header.lineage().superseded.is_none();
            until = latest_header.remove_at.or(Some(later)).filter(|at| is_needed && *at > now);
        }
        if let Some(turn) = header.turn()
            && self.is_turn_needed(task, turn).await?
        {
            until = Some(later);
        }
        if until.is_none() {
            let dependent = self.find_dependent(task, header, Some(now)).await?;
            until = dependent.map(|(_, header)| header.remove_at.unwrap_or(later));
        }
        let Some(until) = until else { return Ok(false) };
        self.command_lineage(task, LineageCommand::Retain(until)).await?;
        Ok(true)
    }

    /// Returns an open task that needs the records of a task or of its child tasks. With
    /// `retained_at`, a failed one also counts if it can still be retried at that time.
    #[boxed]
    pub async fn find_dependent(
        &self,
        task: &TaskId,
        header: &Header,
        retained_at: Option<Time>,
    ) -> Result<Option<(TaskId, Header)>, EngineError> {
        if let Some((by, _)) = &header.lineage().superseded
            && let Some(rewound) = self.read_header(by).await?
            && rewound.lineage().is_collecting
            && !rewound.state.is_final()
        {
            return Ok(Some((by.clone(), rewound)));
        }
        if let Some(ancestor) = self.dependent_ancestor(task, header).await? {
            return Ok(Some(ancestor));
        }
        if header.effects + header.children == 0 && header.series().is_none() {
            return Ok(None);
        }
        let below = match self.descendants(task, header).await {
            Err(error) if error.is_outage() => return Err(error),
            // A task whose archive is lost must remain deletable.
            found => found.unwrap_or_default(),
        };
        let mut owners = vec![task.clone()];
        owners.extend(below.into_iter().filter(|(_, it)| it.children > 0).map(|(task, _)| task));
        for owner in owners {
            if let Some(found) = self.indexed_dependent(&owner, retained_at).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Returns a former ancestor that has yet to record or replace a detached task, or the
    /// replacement that has yet to inherit from it.
    async fn dependent_ancestor(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<Option<(TaskId, Header)>, EngineError> {
        let mut link = self.parent_link(task, header).await?;
        let mut earlier = header.clone();
        for _ in 0..ANCESTORS_MAX {
            let Some(child) = link.take() else { break };
            let id = child.parent();
            // A newer task may have reused the parent's ID.
            let parent = self.read_header(id).await?;
            let Some(parent) = parent.filter(|it| it.created_at <= header.created_at) else {
                break;
            };
            if !parent.state.is_final()
                && self.query(id, |view| needs_detached(view, &child.position)).await?
            {
                return Ok(Some((id.clone(), parent)));
            }
            let next = ChildPosition { start: child.position.start + 1, ..child.position.clone() };
            let next = next.task(id);
            let replacement = self.read_header(&next).await?;
            if let Some(replacement) = replacement.filter(|it| needs_replaced(it, &earlier)) {
                return Ok(Some((next, replacement)));
            }
            link = self.parent_link(id, &parent).await?;
            earlier = parent;
        }
        Ok(None)
    }

    /// Reads the parent link of a task or of its first generation, without opening an archive.
    async fn parent_link(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<Option<ParentLink>, EngineError> {
        let task = header.lineage().chain.as_ref().map_or(task, |chain| &chain.first);
        let mut found = match self.read_summaries(std::slice::from_ref(task), &[Key::Meta]).await {
            Err(error) if error.is_outage() => return Err(error),
            // A damaged task must remain deletable.
            found => found.unwrap_or_default(),
        };
        Ok(match found.pop().and_then(|mut records| records.remove(&Key::Meta)) {
            Some(Record::Meta(meta)) => meta.parent,
            _ => None,
        })
    }

    pub(super) async fn indexed_dependent(
        &self,
        owner: &TaskId,
        retained_at: Option<Time>,
    ) -> Result<Option<(TaskId, Header)>, EngineError> {
        let mut cursor = None;
        loop {
            let (tasks, next) = self.linked_tasks(DEPENDENTS, owner, cursor).await?;
            for task in tasks {
                let Some(header) = self.read_header(&task).await? else { continue };
                let is_retained =
                    header.remove_at.zip(retained_at).is_some_and(|(at, now)| at > now);
                if is_retained || !header.state.is_final() {
                    return Ok(Some((task, header)));
                }
            }
            if next.is_none() {
                return Ok(None);
            }
            cursor = next;
        }
    }
}
