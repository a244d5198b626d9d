//! Keeps ended tasks that the rest of their job still needs.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::lineage::{LineageCommand, needs_detached, needs_replaced};
use standfast_domain::state::index::DEPENDENTS;
use standfast_domain::state::record::{ChildPosition, Header, Key, ParentLink, Record};
use standfast_domain::state::view::View;
use standfast_domain::time::{Span, Time};

use crate::{Engine, EngineError};

/// The shortest extension. Each adds an event, so they also grow with the age of the task.
const EXTENSION_MIN: Span = Span::from_secs(60);

/// The most ancestors that a deletion checks. Detached tasks can start each other without limit.
const ANCESTORS_MAX: usize = 64;

/// Returns true if a task or its child tasks may hold entries of the ledger.
fn has_effects(header: &Header) -> bool {
    header.effects + header.children > 0
}

/// Returns true if a task is open, or can still be retried or rewound at `retained_at`.
fn may_run(header: &Header, retained_at: Option<Time>) -> bool {
    !header.state.is_final() || header.remove_at.zip(retained_at).is_some_and(|(at, now)| at > now)
}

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
            && ((rewound.lineage().is_collecting && !rewound.state.is_final())
                || (has_effects(header) && may_run(&rewound, retained_at)))
        {
            return Ok(Some((by.clone(), rewound)));
        }
        if let Some(ancestor) = self.dependent_ancestor(task, header, retained_at).await? {
            return Ok(Some(ancestor));
        }
        if !has_effects(header) && header.series().is_none() {
            return Ok(None);
        }
        if has_effects(header)
            && let Some(fork) = self.dependent_fork(task, retained_at).await?
        {
            return Ok(Some(fork));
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

    /// Returns another fork of a task's job, which may yet take its effects.
    async fn dependent_fork(
        &self,
        task: &TaskId,
        retained_at: Option<Time>,
    ) -> Result<Option<(TaskId, Header)>, EngineError> {
        let job = match self.query(task, View::job).await {
            Ok(job) => job,
            Err(error) if error.is_outage() => return Err(error),
            // A damaged task must remain deletable.
            Err(_) => return Ok(None),
        };
        let is_other = |fork: &TaskId| job.fork.as_ref() != Some(fork);
        self.first_dependent(&job.ledger, retained_at, is_other).await
    }

    /// Returns a former ancestor that has yet to record or replace a detached task, or the
    /// replacement that has yet to inherit from it. The effects of a replaced task are kept as long
    /// as either can run, because they are deleted with it.
    async fn dependent_ancestor(
        &self,
        task: &TaskId,
        header: &Header,
        retained_at: Option<Time>,
    ) -> Result<Option<(TaskId, Header)>, EngineError> {
        let mut link = self.parent_link(task, header).await?;
        let mut earlier = header.clone();
        let has_effects = has_effects(header);
        let mut is_replaced = header.lineage().superseded.is_some();
        for _ in 0..ANCESTORS_MAX {
            let Some(child) = link.take() else { break };
            let id = child.parent();
            // A newer task may have reused the parent's ID.
            let parent = self.read_header(id).await?;
            let Some(parent) = parent.filter(|it| it.created_at <= header.created_at) else {
                break;
            };
            if !parent.state.is_final()
                && self.query(id, |view| needs_detached(view, &child.position, has_effects)).await?
            {
                return Ok(Some((id.clone(), parent)));
            }
            let next = ChildPosition { start: child.position.start + 1, ..child.position.clone() };
            let next = next.task(id);
            let replacement = self.read_header(&next).await?;
            is_replaced |= replacement.is_some();
            let may_take = |it: &Header| has_effects && is_replaced && may_run(it, retained_at);
            if let Some(it) = replacement.filter(|it| needs_replaced(it, &earlier) || may_take(it))
            {
                return Ok(Some((next, it)));
            }
            if may_take(&parent) {
                return Ok(Some((id.clone(), parent)));
            }
            // A detached task of the rerun can outlive both.
            if has_effects && is_replaced {
                let found = match self.indexed_dependent(id, retained_at).await? {
                    None => self.running_below(&next, retained_at).await?,
                    found => found,
                };
                if found.is_some() {
                    return Ok(found);
                }
            }
            link = self.parent_link(id, &parent).await?;
            earlier = parent;
        }
        Ok(None)
    }

    /// Returns a task that has been started by this one or below it, and that may still run.
    async fn running_below(
        &self,
        task: &TaskId,
        retained_at: Option<Time>,
    ) -> Result<Option<(TaskId, Header)>, EngineError> {
        let mut pending = vec![task.clone()];
        while let Some(task) = pending.pop() {
            let Some(header) = self.read_header(&task).await? else { continue };
            if may_run(&header, retained_at) {
                return Ok(Some((task, header)));
            }
            pending.extend(header.continued().map(|it| it.task.clone()));
            if header.children > 0 {
                match self.all_child_tasks(&task).await {
                    Err(error) if error.is_outage() => return Err(error),
                    // A lost archive must not keep other tasks from being deleted.
                    found => pending.extend(found.unwrap_or_default()),
                }
            }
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
        self.first_dependent(owner, retained_at, |_| true).await
    }

    async fn first_dependent(
        &self,
        owner: &TaskId,
        retained_at: Option<Time>,
        counts: impl Fn(&TaskId) -> bool,
    ) -> Result<Option<(TaskId, Header)>, EngineError> {
        let mut cursor = None;
        loop {
            let (tasks, next) = self.linked_tasks(DEPENDENTS, owner, cursor).await?;
            for task in tasks.into_iter().filter(&counts) {
                let Some(header) = self.read_header(&task).await? else { continue };
                if may_run(&header, retained_at) {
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
