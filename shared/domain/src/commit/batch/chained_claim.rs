//! A worker's request to claim its next step in the commit that stores its result.

use std::sync::Arc;

use crate::ids::{Principal, Queue, StepId, WorkerId};
use crate::plan::definition::HandlerSet;
use crate::rules::ClaimStep;
use crate::rules::Command;
use crate::state::record::ClaimRequestId;
use crate::time::Span;

/// A worker's request to claim its next step in the commit that stores its outcome. Only a step
/// that the batch releases on the same queue qualifies.
#[derive(Clone, Debug)]
pub struct ChainedClaim {
    pub queue: Queue,
    pub worker: WorkerId,
    /// The principal that the worker acts as.
    pub principal: Principal,
    /// How long the claim lasts unless renewed.
    pub length: Span,
    /// The handlers that the worker has.
    pub handlers: Arc<HandlerSet>,
    /// Identifies the claim request, so that a claim that never reached its worker can be found.
    pub request: Option<ClaimRequestId>,
}

impl ChainedClaim {
    /// Returns the command that claims a step for the worker.
    pub fn claim(&self, step: StepId, attempt: u32) -> Command {
        Command::ClaimStep(ClaimStep {
            attempt: Some(attempt),
            handlers: Some(self.handlers.clone()),
            request: self.request.clone(),
            ..ClaimStep::new(step, self.worker.clone(), self.length)
        })
    }
}
