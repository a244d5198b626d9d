//! Selects the failed steps that match a filter.

use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::state::hold::HoldReason;
use crate::state::outcome::FailureClass;
use crate::state::record::{StepGroup, StepState, StepStatus};
use crate::state::view::View;
use crate::time::Time;

/// Which failures are meant: those that match all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureFilter {
    /// Of this step.
    pub step: Option<StepId>,
    /// Of this class.
    pub class: Option<FailureClass>,
    /// Not later than this.
    pub as_of: Option<Time>,
}

/// Refuses a task in which nothing has failed like this.
pub(crate) fn require_failure(view: &View, filter: &FailureFilter) -> Result<(), DecideError> {
    let header = view.header()?;
    // Without a step that has failed for good or is held, none needs to be read.
    if header.failed + header.blocked > 0 {
        let mut causes = super::journals::FailureCauses::default();
        for definition in view.definitions()? {
            let step = &definition.plan.id;
            let is_meant = filter.step.as_ref().is_none_or(|wanted| wanted == step);
            let is_main = definition.step_group() == StepGroup::Main;
            if is_meant
                && is_main
                && filter.matches(&*view.step(step)?)
                && !causes.is_handled(view, definition)?
            {
                return Ok(());
            }
        }
    }
    Err(CommandRejection::NothingFailed.into())
}

impl FailureFilter {
    fn matches(&self, state: &StepState) -> bool {
        failure(state).is_some_and(|(at, class)| {
            self.as_of.is_none_or(|as_of| at <= as_of)
                && self.class.is_none_or(|wanted| class == Some(wanted))
        })
    }
}

/// True if a step has failed for good, or is held because it has failed too often.
pub(crate) fn has_failed(state: &StepState) -> bool {
    failure(state).is_some()
}

/// Gives when a step has failed, and how; nothing if it has not.
fn failure(state: &StepState) -> Option<(Time, Option<FailureClass>)> {
    let last = state.failure.as_ref().map(|failure| failure.class);
    match &state.status {
        StepStatus::Failed { at, class } => Some((*at, class.or(last))),
        StepStatus::Held { hold } if hold.reason == HoldReason::Failures => {
            Some((hold.since, last))
        }
        StepStatus::Pending
        | StepStatus::Ready { .. }
        | StepStatus::Retrying { .. }
        | StepStatus::Held { .. }
        | StepStatus::Succeeded { .. }
        | StepStatus::Skipped { .. } => None,
    }
}
