//! Validates and creates tasks on behalf of a caller.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::Submission;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::record::{Key, TaskState};
use standfast_domain::time::Span;

use crate::commands::submission::{Announced, HandlerCatalog, SubmissionInput, prepare_authorized};
use crate::dispatch::registry::WorkerRegistry;
use crate::{Engine, ExecutionResult, RequestError};

/// Submits plans with one caller's permissions.
pub struct Submitter<'a> {
    pub engine: &'a Engine,
    /// Provides the handlers that workers have registered.
    pub registry: &'a WorkerRegistry,
    /// Validates the input of built-in handlers.
    pub handlers: &'a dyn HandlerCatalog,
    /// The default retention of finished tasks.
    pub retention: Span,
    /// Whether clients share a file system with the workers.
    pub allows_plan_dir: bool,
    pub caller: &'a Identity,
}

/// An accepted task.
pub struct SubmittedTask {
    pub id: TaskId,
    /// False if its idempotency key matched an existing task.
    pub created: bool,
    pub state: TaskState,
}

impl From<ExecutionResult> for SubmittedTask {
    fn from(done: ExecutionResult) -> Self {
        let state = done.records.header().map_or(TaskState::Queued, |header| header.state);
        Self { id: done.records.task().clone(), created: done.changed, state }
    }
}

impl Submitter<'_> {
    /// Validates a plan and creates its task.
    #[boxed]
    pub async fn submit(&self, input: SubmissionInput) -> Result<SubmittedTask, RequestError> {
        let submission = self.validate(input).await?;
        Ok(self.engine.submit_and_read(submission, vec![Key::Header]).await?.into())
    }

    pub(crate) async fn validate(
        &self,
        input: SubmissionInput,
    ) -> Result<Submission, RequestError> {
        if input.plan_dir.is_some() && !self.allows_plan_dir {
            let message = "is accepted only by an API on a loopback address";
            return Err(RequestError::invalid("/plan_dir", message));
        }
        let check = |announced: &dyn Announced| {
            prepare_authorized(self.caller, input.clone(), self.retention, self.handlers, announced)
        };
        self.registry.check(check).await?.map_err(RequestError::Plan)
    }
}
