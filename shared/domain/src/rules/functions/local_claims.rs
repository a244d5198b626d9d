//! Claims a function's calls for the worker that runs the function.

use std::sync::Arc;

use super::FunctionRequest;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::definition::HandlerSet;
use crate::rules::attempts::claim::ClaimStep;
use crate::rules::attempts::running;
use crate::rules::{Command, flow};
use crate::state::record::{CallKind, Claim, StepStatus};
use crate::state::view::View;

impl FunctionRequest {
    /// Returns the command that claims a call for the function's worker, if it may run there.
    pub(crate) fn claim(&self, view: &View, step: &StepId) -> Result<Option<Command>, DecideError> {
        let (held, call) = (running::held_claim(view, &self.at)?, view.definition(step)?);
        let is_local = call.called_by() == Some(&self.at.step)
            && call.plan.queue == view.definition(&self.at.step)?.plan.queue
            && (!self.is_queue_paused || call.is_call(CallKind::Inline))
            && matches!(view.step(step)?.status, StepStatus::Ready { .. })
            && (self.ceiling.is_unlimited() || self.ceiling.tool_violation(&call.plan).is_none());
        Ok(is_local.then(|| {
            Command::ClaimStep(ClaimStep {
                handlers: self.handlers_of(held),
                request: Some(self.claim_request()),
                ..ClaimStep::new(step.clone(), self.at.worker.clone(), held.length)
            })
        }))
    }

    /// Returns what the worker that holds a function's claim presents for its calls.
    pub fn handlers_of(&self, function: &Claim) -> Option<Arc<HandlerSet>> {
        let handlers = self.handlers.as_deref().cloned()?;
        Some(Arc::new(handlers.with_build(function.build.clone())))
    }

    /// Returns true if a call would be claimed for the function's worker, once it has a permit.
    pub fn awaits_permit(&self, view: &View, step: &StepId) -> bool {
        flow::needs_permit(view, step) && self.may_claim(view, step)
    }

    /// Returns true if a call is ready to be claimed for the function's worker.
    pub fn may_claim(&self, view: &View, step: &StepId) -> bool {
        self.start.contains(step) && self.claim(view, step).is_ok_and(|claim| claim.is_some())
    }
}
