//! Selects the failed steps that match a filter.

use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::state::hold::HoldReason;
use crate::state::outcome::FailureClass;
use crate::state::record::{StepGroup, StepState, StepStatus};
use crate::state::view::View;
use crate::time::Time;

/// A filter for failed steps. All fields that are set must match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureFilter {
    pub step: Option<StepId>,
    pub class: Option<FailureClass>,
    /// The latest failure time that matches.
    pub as_of: Option<Time>,
}

/// Rejects a task that has no failed step matching the filter.
pub(crate) fn require_failure(view: &View, filter: &FailureFilter) -> Result<(), DecideError> {
    let header = view.header()?;
    // Avoid loading the steps if none has failed or is blocked.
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

/// Returns true if a step has failed permanently, or is held after exhausting its retries.
pub(crate) fn has_failed(state: &StepState) -> bool {
    failure(state).is_some()
}

/// Returns the time and class of a step's failure, or `None` if it has not failed.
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
