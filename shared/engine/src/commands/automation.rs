//! Starts tasks for schedules and event triggers, with their creators' permissions.

mod schedules;
mod triggers;

use serde_json::{Map, Value};
use standfast_domain::ids::check_name;
use standfast_domain::plan::Fault;
use standfast_domain::rules::Submission;
use standfast_domain::rules::permissions::{Identity, Permission};
use standfast_domain::schedule::{Creator, Target};
use standfast_domain::time::Span;
use standfast_expressions::{EvaluationContext, resolve_data};

pub use self::triggers::{Trigger, TriggerMessage};
use crate::commands::submission::{HandlerCatalog, SubmissionInput};
use crate::commands::submitter::Submitter;
use crate::dispatch::registry::WorkerRegistry;
use crate::installation::tokens::{TokenService, TokenStatus};
use crate::{Engine, RequestError};

/// The use cases of schedules and triggers.
#[derive(Clone, Copy)]
pub struct Automation<'a> {
    pub engine: &'a Engine,
    /// Provides the functions that workers have announced.
    pub registry: &'a WorkerRegistry,
    /// Validates the input of built-in handlers.
    pub handlers: &'a dyn HandlerCatalog,
    /// Provides the creators' current permissions.
    pub tokens: &'a TokenService,
    /// The default retention of finished tasks.
    pub retention: Span,
}

impl Automation<'_> {
    /// Returns a creator's current permissions.
    async fn identity(&self, creator: &Creator) -> Result<Identity, RequestError> {
        let principal = creator.principal.clone();
        let Some(token) = &creator.token else {
            return Ok(Identity { principal, ..Identity::local() });
        };
        match self.tokens.status_by_id(token).await? {
            TokenStatus::Valid(found) if found.identity.has_permission(Permission::Submit) => {
                Ok(found.identity)
            }
            _ => Err(RequestError::NotApplicable(format!(
                "token {token} of {principal}, who applied it, is no longer valid; apply it again"
            ))),
        }
    }

    /// Validates one run. Its label names the schedule or trigger.
    async fn prepare(
        &self,
        caller: &Identity,
        body: Value,
        label: &str,
        name: &str,
        key: Option<String>,
    ) -> Result<Submission, RequestError> {
        let Self { engine, registry, handlers, retention, .. } = *self;
        let submitter =
            Submitter { engine, registry, handlers, retention, allows_plan_dir: false, caller };
        let by = caller.principal.clone();
        let input = SubmissionInput { body, plan_dir: None, by, key, traceparent: None };
        let mut submission = submitter.validate(input).await?;
        submission.plan.labels.insert(label.to_owned(), name.to_owned());
        Ok(submission)
    }
}

/// Evaluates the templates of a target's input, if it has one.
fn evaluate_input(
    target: &Target,
    context: &EvaluationContext,
) -> Result<Option<Map<String, Value>>, RequestError> {
    let Some(input) = &target.input else { return Ok(None) };
    match resolve_data(input, context, "/input") {
        Ok(Value::Object(fields)) => Ok(Some(fields)),
        Ok(_) => Err(RequestError::invalid("/input", "expected an object")),
        Err((pointer, error)) => Err(RequestError::invalid(&pointer, error.message)),
    }
}

fn require_name(name: &str) -> Result<(), RequestError> {
    check_name(name).map_err(|error| RequestError::invalid("/name", error.to_string()))
}

fn require_valid(errors: Vec<Fault>) -> Result<(), RequestError> {
    if errors.is_empty() { Ok(()) } else { Err(RequestError::Invalid(errors)) }
}
