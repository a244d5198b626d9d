//! Stops or rewinds the tasks that match a filter, one page per request.
//!
//! Repeating a page is safe: a second stop changes nothing, and a rewound task has no failure
//! before `as_of`. Each rewind is confirmed by the digest of its preview, so a task that changes in
//! between is skipped. Commands run concurrently to share calls to the store.

use async_recursion::async_recursion as boxed;
use futures::future::join_all;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::queries::rewind_plan::RewindPlan;
use standfast_domain::rules::permissions::{Identity, Permission};
use standfast_domain::rules::{Command, FailureFilter, RewindRequest};
use standfast_domain::state::record::StopMode;

use crate::commands::rewind::{RewindOutcome, execute_rewind};
use crate::queries::access::require_on_task;
use crate::queries::listing::filter::TaskFilter;
use crate::queries::listing::matching_tasks;
use crate::queries::records::TaskRecords;
use crate::{Engine, EngineError, RequestError};

/// One page of a bulk operation.
pub struct BulkPage<'a> {
    pub engine: &'a Engine,
    /// The caller, whose permissions are checked for each task.
    pub caller: &'a Identity,
    pub filter: &'a TaskFilter,
    /// The cursor at which the page starts.
    pub from: Option<String>,
    /// The maximum number of tasks.
    pub limit: usize,
}

/// Prevents a bulk operation from changing more tasks than the caller previewed.
#[derive(Clone, Copy)]
pub struct BulkQuota {
    /// The number of tasks over all pages.
    pub expected: u64,
    /// How many may still be changed.
    pub left: u64,
}

/// The result of one page.
#[derive(Default)]
pub struct BulkOutcome {
    /// Tasks that were changed.
    pub changed: u64,
    /// Tasks that had already been stopped.
    pub already: u64,
    /// Tasks that were skipped, with the reason.
    pub rejected: Vec<(TaskId, String)>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

impl BulkPage<'_> {
    /// Returns the tasks that a stop would change.
    #[boxed]
    pub async fn preview_stops(
        &self,
        mode: StopMode,
    ) -> Result<(Vec<TaskId>, BulkOutcome), RequestError> {
        let ((found, mut outcome), mut tasks) = (self.read().await?, Vec::new());
        for base in found {
            let current = base.gate.stop.as_ref().map(|stop| stop.mode);
            if base.header.state.is_final() || current.is_some_and(|current| current >= mode) {
                outcome.already += u64::from(current.is_some());
                continue;
            }
            match require_on_task(self.caller, Permission::Stop, &base) {
                Ok(()) => tasks.push(base.task),
                Err(error) => outcome.rejected.push((base.task, error.to_string())),
            }
        }
        Ok((tasks, outcome))
    }

    /// Stops the page's tasks.
    #[boxed]
    pub async fn stop(
        &self,
        mode: StopMode,
        reason: Option<String>,
        quota: BulkQuota,
    ) -> Result<BulkOutcome, RequestError> {
        let (tasks, mut outcome) = self.preview_stops(mode).await?;
        quota.require(tasks.len())?;
        let stops = tasks.iter().map(|task| {
            let command = Command::Stop { reason: reason.clone(), mode };
            self.engine.execute(task, command, self.caller.principal.clone(), Vec::new())
        });
        for (result, task) in join_all(stops).await.into_iter().zip(tasks) {
            match result {
                Ok(done) if done.changed => outcome.changed += 1,
                Ok(_) => outcome.already += 1,
                Err(error) => outcome.skip(task, error)?,
            }
        }
        Ok(outcome)
    }

    /// Returns the preview of each task that has a matching failure.
    #[boxed]
    pub async fn preview_rewinds(
        &self,
        failures: &FailureFilter,
    ) -> Result<(Vec<(TaskId, RewindPlan)>, BulkOutcome), RequestError> {
        let ((found, mut outcome), mut previews) = (self.read().await?, Vec::new());
        let requests = found.iter().map(|base| {
            let request = RewindRequest { if_failed: Some(failures.clone()), ..Default::default() };
            execute_rewind(self.engine, self.caller, &base.task, request)
        });
        for (result, base) in join_all(requests).await.into_iter().zip(found) {
            match result {
                Ok(RewindOutcome::Preview(preview)) => {
                    match require_on_task(self.caller, Permission::Operate, &base) {
                        Ok(()) => previews.push((base.task, *preview)),
                        Err(error) => outcome.rejected.push((base.task, error.to_string())),
                    }
                }
                Ok(RewindOutcome::Rewound(_)) => unreachable!("a rewind requires a digest"),
                Err(error) => outcome.skip(base.task, error)?,
            }
        }
        Ok((previews, outcome))
    }

    /// Rewinds the page's tasks to their failed steps.
    #[boxed]
    pub async fn rewind(
        &self,
        failures: &FailureFilter,
        reason: Option<String>,
        quota: BulkQuota,
    ) -> Result<BulkOutcome, RequestError> {
        let (previews, mut outcome) = self.preview_rewinds(failures).await?;
        quota.require(previews.len())?;
        let rewinds = previews.iter().map(|(task, preview)| {
            let request = RewindRequest {
                digest: Some(preview.digest.clone()),
                reason: reason.clone(),
                if_failed: Some(failures.clone()),
                ..Default::default()
            };
            execute_rewind(self.engine, self.caller, task, request)
        });
        for (result, (task, _)) in join_all(rewinds).await.into_iter().zip(previews) {
            match result {
                Ok(RewindOutcome::Rewound(done)) => outcome.changed += u64::from(done.changed),
                Ok(RewindOutcome::Preview(_)) => {
                    let reason = "the task changed after the preview; try again";
                    outcome.rejected.push((task, reason.to_owned()));
                }
                Err(error) => outcome.skip(task, error)?,
            }
        }
        Ok(outcome)
    }

    async fn read(&self) -> Result<(Vec<TaskRecords>, BulkOutcome), RequestError> {
        let from = self.from.clone();
        let (found, next) =
            matching_tasks(self.engine, self.caller, self.filter, from, self.limit).await?;
        Ok((found.into_records(), BulkOutcome { next, ..BulkOutcome::default() }))
    }
}

impl BulkOutcome {
    /// Records a rejection, unless the task no longer matches. A store error fails the page.
    fn skip(&mut self, task: TaskId, error: EngineError) -> Result<(), EngineError> {
        match error {
            EngineError::Refused(
                CommandRejection::NothingFailed | CommandRejection::TaskNotFound(_),
            ) => {}
            EngineError::Refused(rejection) => {
                self.rejected.push((task, format!("failed to {rejection}")))
            }
            EngineError::Store(_) => return Err(error),
        }
        Ok(())
    }
}

impl BulkQuota {
    fn require(self, found: usize) -> Result<(), RequestError> {
        let Self { expected, left } = self;
        if found as u64 <= left {
            return Ok(());
        }
        Err(RequestError::NotApplicable(format!(
            "more than the expected {expected} tasks match; count them again, or narrow the \
             filter with `created_before` (`as_of` for holds and failures); changes already made \
             remain in effect"
        )))
    }
}
