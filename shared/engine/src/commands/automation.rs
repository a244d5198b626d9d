//! Starts tasks for schedules and event triggers, with their creators' permissions.

mod declared;
mod events;
mod schedules;
mod signatures;
mod templates;
mod triggers;
mod unwrap;

use serde_json::Value;
use standfast_domain::ids::check_name;
use standfast_domain::plan::Fault;
use standfast_domain::rules::Submission;
use standfast_domain::rules::permissions::{Identity, Permission};
use standfast_domain::schedule::Creator;
use standfast_domain::time::Span;

pub use self::events::{EventOutcome, PreparedEvent};
pub use self::signatures::verify_webhook;
pub(crate) use self::triggers::TriggerCache;
pub use self::triggers::{Trigger, Triggers};
pub use self::unwrap::{TriggerMessage, decode_body};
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
    pub async fn identity(&self, creator: &Creator) -> Result<Identity, RequestError> {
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

    /// Returns a submitter with a caller's permissions.
    pub fn submitter<'a>(&'a self, caller: &'a Identity) -> Submitter<'a> {
        let Self { engine, registry, handlers, retention, .. } = *self;
        Submitter { engine, registry, handlers, retention, allows_plan_dir: false, caller }
    }

    /// Validates one run.
    async fn prepare(
        &self,
        caller: &Identity,
        body: Value,
        key: Option<String>,
    ) -> Result<Submission, RequestError> {
        let by = caller.principal.clone();
        let input = SubmissionInput { body, plan_dir: None, by, key, traceparent: None };
        self.submitter(caller).validate(input).await
    }
}

fn require_name(name: &str) -> Result<(), RequestError> {
    check_name(name).map_err(|error| RequestError::invalid("/name", error.to_string()))
}

fn require_valid(errors: Vec<Fault>) -> Result<(), RequestError> {
    if errors.is_empty() { Ok(()) } else { Err(RequestError::Invalid(errors)) }
}
