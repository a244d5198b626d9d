//! Validates and creates tasks on behalf of a caller.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::Submission;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::record::{Key, TaskState};
use standfast_domain::time::Span;

use crate::commands::submission::{
    Announced, AnyInput, HandlerCatalog, PlanRejection, SubmissionInput, prepare_authorized,
};
use crate::dispatch::registry::WorkerRegistry;
use crate::{Engine, EngineError, ExecutionResult, RequestError};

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
        super::submission::check_size(&input.body)?;
        self.prepare(&input).await?.map_err(RequestError::Plan)
    }

    /// Validates a plan. One that repeats an accepted request passes even if its input no longer
    /// fits the schema, so that its sender learns the task's ID.
    #[boxed]
    pub async fn prepare(
        &self,
        input: &SubmissionInput,
    ) -> Result<Result<Submission, PlanRejection>, EngineError> {
        let checked = self.registry.check(|announced| self.check(input, announced)).await?;
        let key = input.key.as_deref().or(input.body["idempotency_key"].as_str());
        match key.filter(|_| checked.is_err()).map(|key| TaskId::keyed(&input.by, key)) {
            Some(task) if self.engine.read_header(&task).await?.is_some() => {
                self.prepare_with_any_input(input).await
            }
            _ => Ok(checked),
        }
    }

    /// Validates all of a plan but its input.
    pub(crate) async fn prepare_with_any_input(
        &self,
        input: &SubmissionInput,
    ) -> Result<Result<Submission, PlanRejection>, EngineError> {
        self.registry.check(|announced| self.check(input, &AnyInput(announced))).await
    }

    fn check(
        &self,
        input: &SubmissionInput,
        announced: &dyn Announced,
    ) -> Result<Submission, PlanRejection> {
        prepare_authorized(self.caller, input.clone(), self.retention, self.handlers, announced)
    }
}
