//! Recognises the records that need [`AGENTS_FORMAT`](super::AGENTS_FORMAT).

use super::Record;
use crate::plan::StepPlan;
use crate::state::lease::Lease;

impl Record {
    /// Returns true if it contains a field that the format introduced.
    pub(super) fn needs_agents_format(&self) -> bool {
        match self {
            Self::Sources(_) | Self::Announcement(_) | Self::WorkspaceUpload(_) => true,
            Self::Header(header) => header.workspace.is_some(),
            Self::Gate(gate) => {
                gate.has_sources
                    || !gate.standing.is_empty()
                    || gate.holds.iter().any(|hold| hold.reason.is_about_data())
            }
            Self::Meta(meta) => meta.workspace.is_some() || meta.lease.needs_agents_format(),
            Self::Lease(lease) => lease.terms.needs_agents_format(),
            Self::Definition(step) => step_needs_format(&step.plan),
            Self::Step(state) => {
                state.workspace.is_some()
                    || !state.sources.is_empty()
                    || state.ask.as_ref().is_some_and(|request| request.is_standing)
                    || state.children.as_ref().is_some_and(|children| children.is_steered)
            }
            Self::Inherited(step) => step.result.as_ref().is_some_and(|result| {
                result.workspace.is_some()
                    || !result.sources.is_empty()
                    || result.added.iter().any(|it| step_needs_format(&it.definition.plan))
            }),
            _ => false,
        }
    }
}

impl Lease {
    pub(crate) fn needs_agents_format(&self) -> bool {
        self.data.is_some() || self.standing.is_some()
    }
}

fn step_needs_format(step: &StepPlan) -> bool {
    let child = step.uses.children().map(|children| &children.plan);
    step.workspace
        || child.is_some_and(|plan| {
            plan.lease.needs_agents_format()
                || plan.steps.iter().chain(&plan.finally).any(step_needs_format)
        })
}
