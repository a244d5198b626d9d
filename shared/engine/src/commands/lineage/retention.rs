//! Keeps ended tasks that the rest of their job still needs.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::lineage::LineageCommand;
use standfast_domain::state::record::Header;
use standfast_domain::time::Span;

use crate::{Engine, EngineError};

/// The shortest extension. Each adds an event, so they also grow with the age of the task.
const EXTENSION_MIN: Span = Span::from_secs(60);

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
        if header.continued().is_some_and(|it| it.is_pinned) {
            let (latest, latest_header) = self.latest_generation(task, header).await?;
            let is_needed = latest != *task && header.lineage().superseded.is_none();
            until = latest_header.remove_at.or(Some(later)).filter(|at| is_needed && *at > now);
        }
        let is_shared = header.lineage().shares_budget || header.has_superseded;
        if until.is_none() && is_shared && !self.open_detached_tasks(task, header).await?.is_empty()
        {
            until = Some(later);
        }
        let Some(until) = until else { return Ok(false) };
        self.command_lineage(task, LineageCommand::Retain(until)).await?;
        Ok(true)
    }
}
