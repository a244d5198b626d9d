//! Detects the fields that [`super::FLOOR_FORMAT`] introduced.

use super::{CallKind, Definition, Record, StepPolicy, StepStatus};
use crate::ids::Principal;
use crate::plan::flow::TaskFlow;
use crate::plan::{ApprovalRequestPlan, StepPlan};

impl Record {
    pub(super) fn needs_floor_format(&self) -> bool {
        match self {
            Self::Definition(step) => step.needs_floor_format(),
            Self::Header(header) => !header.permits.is_empty(),
            Self::Meta(meta) => {
                has_new_key(&meta.flow) || meta.senders.iter().any(Principal::is_end_user)
            }
            Self::Step(state) => {
                state.is_exempt
                    || matches!(&state.status, StepStatus::Held { hold }
                        if hold.asked.iter().any(Principal::is_end_user))
            }
            Self::Revision(revision) => {
                revision.after.iter().any(|it| it.definition.needs_floor_format())
            }
            Self::Inherited(step) => {
                let mut added = step.result.iter().flat_map(|result| &result.added);
                step.call.as_deref().is_some_and(Definition::needs_floor_format)
                    || added.any(|it| it.definition.needs_floor_format())
            }
            _ => false,
        }
    }
}

impl Definition {
    fn needs_floor_format(&self) -> bool {
        self.call.as_ref().is_some_and(|it| it.kind == CallKind::Local || it.covers.is_some())
            || self.guards.iter().flat_map(|it| &it.by).any(Principal::is_end_user)
            || has_new_options(&self.plan)
    }
}

impl StepPolicy {
    pub(crate) fn needs_floor_format(&self) -> bool {
        self.covers.is_some() || self.approval.as_deref().is_some_and(has_new_terms)
    }
}

fn has_new_terms(request: &ApprovalRequestPlan) -> bool {
    !request.conditions.is_empty() || request.approvers().any(Principal::is_end_user)
}

fn has_new_options(step: &StepPlan) -> bool {
    step.approval_request().is_some_and(has_new_terms)
        || step.uses.children().is_some_and(|children| {
            has_new_key(&children.plan.flow) || children.plan.steps.iter().any(has_new_options)
        })
}

fn has_new_key(flow: &TaskFlow) -> bool {
    flow.app.is_some() || flow.singleton.as_ref().is_some_and(|it| it.is_by_arguments)
}
