//! Detects the fields that [`super::TENANT_FORMAT`] introduced.

use super::{Definition, Record, Vote};
use crate::plan::StepPlan;

impl Record {
    pub(super) fn needs_tenant_format(&self) -> bool {
        let is_delegated = |vote: &Vote| vote.by.is_delegated();
        match self {
            Self::Published(_) => true,
            Self::Header(it) => {
                it.has_published || it.tenant_budget.is_some() || it.sensitive_in.is_some()
            }
            Self::Gate(gate) => {
                gate.stop.as_ref().is_some_and(|stop| stop.by.is_delegated())
                    || gate.standing.iter().any(|it| is_delegated(&it.vote))
            }
            Self::Meta(meta) => meta.submitted_by.is_delegated(),
            Self::Owner(it) => it.submitted_by.is_delegated() || !it.labels.is_empty(),
            Self::Definition(step) => step.needs_tenant_format(),
            Self::Step(state) => {
                state.called_back.is_some()
                    || state.ask.as_ref().is_some_and(|it| it.votes.iter().any(is_delegated))
            }
            Self::Inherited(step) => {
                step.call.as_deref().is_some_and(Definition::needs_tenant_format)
                    || step.result.as_ref().is_some_and(|it| it.child_starts.is_some())
            }
            _ => false,
        }
    }
}

impl Definition {
    fn needs_tenant_format(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.publishes.is_some() || call.is_callback)
            || self.awaited_callback().is_some()
            || self.plan.needs_tenant_format()
    }
}

impl StepPlan {
    /// Returns true if it, or a step of its child tasks, has an option of that format.
    pub fn needs_tenant_format(&self) -> bool {
        let mut below = self.uses.children().into_iter().flat_map(|it| &it.plan.steps);
        self.is_sensitive()
            || self.limits.iter().any(|limit| limit.is_shared)
            || below.any(Self::needs_tenant_format)
    }
}
