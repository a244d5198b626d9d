//! Keeps a child task off the builds that cannot replay its parent.
//!
//! The parent's new code may guard the child with a check that the task has not passed. A child
//! that stays behind records a mismatch that names its own function in place of a call.

use super::connected::ConnectedBuilds;
use super::mismatch;
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::{Build, StepId, TaskId};
use crate::plan::StepPlan;
use crate::plan::definition::HandlerSet;
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::outcome::{Failure, FailureClass};
use crate::state::record::{Claim, Definition, FunctionState, Key, Record, StepStatus};
use crate::state::view::View;
use crate::time::{Span, Time};

/// The shortest and longest delay of a child whose parent has yet to be replayed.
const DELAY: (Span, Span) = (Span::from_secs(1), Span::from_secs(60));

/// The function that waits for this task, in the parent task.
struct Parent<'v> {
    task: &'v TaskId,
    plan: &'v StepPlan,
    function: &'v FunctionState,
    /// Since when it has been unable to replay. `None` if it can do so at once.
    busy_since: Option<Time>,
}

impl<'v> Parent<'v> {
    /// Returns the parent, unless `build` has made the call that started this task.
    fn unless_called_by(view: &'v View, build: &Build) -> Result<Option<Self>, DecideError> {
        if !view.header()?.is_child {
            return Ok(None);
        }
        let Some(link) = view.meta()?.parent.as_ref().filter(|it| !it.detached) else {
            return Ok(None);
        };
        let (task, call) = (link.parent(), &link.position.step);
        let open_step = |step: &StepId| -> Result<_, DecideError> {
            let [definition, state] = [Key::Definition(step.clone()), Key::Step(step.clone())]
                .map(|key| view.key_of(task, key));
            view.require([definition.clone(), state.clone()])?;
            Ok(match (view.get(&definition)?, view.get(&state)?) {
                (Some(Record::Definition(definition)), Some(Record::Step(state))) => {
                    (!state.is_settled()).then_some((definition, state))
                }
                _ => None,
            })
        };
        let Some((definition, _)) = open_step(call)? else { return Ok(None) };
        let is_of_other_build =
            definition.call.as_ref().is_some_and(|it| it.build != *build) && !definition.finally;
        let Some(caller) = definition.called_by().filter(|_| is_of_other_build) else {
            return Ok(None);
        };
        let Some((definition, state)) = open_step(caller)? else { return Ok(None) };
        let busy_since = match &state.status {
            StepStatus::Ready { since, .. } => Some(*since),
            StepStatus::Held { hold } if hold.call.is_none() => Some(hold.since),
            StepStatus::Retrying { .. } => state.first_ready_at,
            _ => None,
        };
        let function = state.function.as_deref().filter(|it| it.build != *build);
        let plan = &definition.plan;
        Ok(function.map(|function| Self { task, plan, function, busy_since }))
    }

    /// Returns true if a worker has code for the parent that may differ from any replayed so far.
    fn awaits_replay(
        &self,
        build: &Build,
        handlers: Option<&HandlerSet>,
        connected: &ConnectedBuilds,
    ) -> bool {
        let is_current =
            connected.candidate(self.plan, self.function) == Some(&self.function.build);
        if connected.serving(self.plan).any(|it| it == build) {
            return !is_current;
        }
        let Some(own) = handlers.map(HandlerSet::definitions) else { return false };
        // `connected` may be too old to include the worker. Or it serves only the child's queue.
        own.of(self.plan).is_some() || (own.route(self.plan.uses.as_str()).is_some() && !is_current)
    }
}

/// Ends the attempt of a build that would take a child over before it has taken its parent over.
pub(super) fn follow_parent(
    view: &View,
    function: &Definition,
    claim: &Claim,
    handlers: Option<&HandlerSet>,
    connected: &ConnectedBuilds,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let (step, build) = (&function.plan.id, &claim.build);
    let journal = view.function(step)?;
    if function.finally || (journal.build == *build && !journal.is_empty()) {
        return Ok(None);
    }
    let Some(parent) = Parent::unless_called_by(view, build)? else { return Ok(None) };
    if parent.function.incompatible.contains(build) {
        return mismatch::of_parent(view, function, claim, parent.task, given).map(Some);
    }
    if !parent.awaits_replay(build, handlers, connected) {
        return Ok(None);
    }
    let waited = given.now.since(parent.busy_since.unwrap_or(given.now));
    let retry_after = Some(Span(waited.0 / 4).clamp(DELAY.0, DELAY.1));
    let message =
        format!("its parent {} must be replayed before build `{build}` runs it", parent.task);
    let failure = Failure { retry_after, ..Failure::new(FailureClass::Cancelled, message) };
    end_attempt::end_without_charge(view, step, claim, &failure, &Amounts::default(), given)
        .map(Some)
}

/// Returns the parent task and the step of it that waits for this task.
pub fn parent_call(view: &View) -> Result<Option<(TaskId, StepId)>, DecideError> {
    let link = view.meta()?.parent.as_ref().filter(|it| !it.detached);
    Ok(link.map(|it| (it.parent().clone(), it.position.step.clone())))
}

/// Returns true if a function has stayed behind for its parent, which no longer excludes the build.
pub(super) fn is_released(view: &View, step: &StepId) -> Result<bool, DecideError> {
    let function = view.function(step)?;
    let is_inherited = function.mismatch.as_ref() == Some(step) && !function.is_pinned;
    let Some(last) = function.incompatibility.as_ref().filter(|_| is_inherited) else {
        return Ok(false);
    };
    let parent = Parent::unless_called_by(view, &last.build)?;
    Ok(parent.is_none_or(|it| !it.function.incompatible.contains(&last.build)))
}
