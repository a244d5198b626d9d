//! Selects the failed steps that match a filter.

use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::{EffectClass, OnFailure};
use crate::state::hold::HoldReason;
use crate::state::outcome::ErrorDetails;
use crate::state::outcome::FailureClass;
use crate::state::record::Definition;
use crate::state::record::{SkipReason, StepGroup, StepState, StepStatus};
use crate::state::view::View;
use crate::time::Time;
use std::collections::{BTreeMap, BTreeSet};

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
        let mut causes = FailureCauses::default();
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

/// The failed calls that made their functions fail, by function.
#[derive(Default)]
pub(super) struct FailureCauses(BTreeMap<StepId, BTreeSet<StepId>>);

impl FailureCauses {
    /// Returns true for a failed call whose function handled the failure.
    pub fn is_handled(&mut self, view: &View, call: &Definition) -> Result<bool, DecideError> {
        let Some(function) = call.called_by() else { return Ok(false) };
        if !view.step(&call.plan.id)?.is_settled() || call.plan.on_failure == Some(OnFailure::Fail)
        {
            return Ok(false);
        }
        if !self.0.contains_key(function) {
            self.0.insert(function.clone(), causes(view, function)?);
        }
        Ok(!self.0[function].contains(&call.plan.id))
    }
}

/// Returns the calls that made a function fail: the failed ones that no later call has seen.
///
/// An uncaught exception of a call is a permanent failure. Cleanup calls may have followed it, so
/// the last failed call counts in any case. After any other exception, rejections remain in force.
pub(crate) fn causes(view: &View, function: &StepId) -> Result<BTreeSet<StepId>, DecideError> {
    let state = view.step(function)?;
    let failure = state.failure.as_ref().filter(|_| state.function.is_some() && has_failed(&state));
    if let Some(error) = failure.and_then(|failure| failure.error.as_deref())
        && let Some(call) = unusable_result(view, function, error)?
    {
        return Ok(BTreeSet::from([call]));
    }
    let is_uncaught = match failure {
        Some(failure) if failure.error.as_deref().is_some_and(is_not_accepted) => {
            return Ok(BTreeSet::new());
        }
        Some(failure) if failure.class == FailureClass::Permanent => true,
        Some(failure) if failure.class == FailureClass::Retryable => false,
        _ => return Ok(BTreeSet::new()),
    };
    let calls = view.definitions()?.into_iter().filter(|it| it.called_by() == Some(function));
    let (mut seen, mut failed) = (0, BTreeMap::new());
    for call in calls {
        if !view.step(&call.plan.id)?.is_withdrawn() {
            seen = call.call.as_ref().map_or(seen, |call| seen.max(call.seen));
        }
    }
    for (call, position) in view.journal(function, 0..u32::MAX)?.into_iter().zip(0..) {
        if let StepStatus::Failed { class, .. } = &view.step(call)?.status
            && (is_uncaught || *class != Some(FailureClass::Rejected))
        {
            failed.insert(position, call.clone());
        }
    }
    let last = failed.keys().next_back().filter(|_| is_uncaught);
    let first = last.map_or(seen, |last| seen.min(*last));
    Ok(failed.split_off(&first).into_values().collect())
}

/// The errors that agent frameworks raise for a model's reply that does not fit its schema.
const MALFORMED_REPLY: [&str; 4] = [
    "ModelBehaviorError",
    "UnexpectedModelBehavior",
    "NoObjectGeneratedError",
    "AI_NoObjectGeneratedError",
];

/// Returns the call that did not fail, but whose outcome raises this error on every replay: the
/// last one that an operator skipped, or the last one before a malformed reply was noticed.
fn unusable_result(
    view: &View,
    function: &StepId,
    error: &ErrorDetails,
) -> Result<Option<StepId>, DecideError> {
    let cause = error.cause.as_deref().and_then(|cause| cause.split(':').next());
    let is = |name: &str| error.type_name.as_deref() == Some(name) || cause == Some(name);
    let is_skip = is("Skipped");
    if !is_skip && !MALFORMED_REPLY.into_iter().any(is) {
        return Ok(None);
    }
    let journal = view.journal(function, 0..u32::MAX)?;
    view.require_steps(journal.iter().copied())?;
    for call in journal.into_iter().rev() {
        let (definition, state) = (view.definition(call)?, view.step(call)?);
        if is_skip && state.status.skip_reason() == Some(SkipReason::Answer) {
            return Ok(Some(call.clone()));
        }
        if !is_skip && state.attempts > 0 {
            return Ok((definition.plan.effect_class() == EffectClass::None).then(|| call.clone()));
        }
    }
    Ok(None)
}

/// Returns true for the error of a function that has used up its acceptance rounds. The rejected
/// reviews did not cause it, and stay in force.
fn is_not_accepted(error: &ErrorDetails) -> bool {
    error.type_name.as_deref() == Some("NotAccepted")
}
