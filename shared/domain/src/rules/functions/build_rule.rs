//! Decides which builds may claim a function or one of its calls.
//!
//! A function runs on every build that has not failed to replay it. A call runs only on a build
//! whose code has made it, so an incompatibility is found before any side effect.

use serde::{Deserialize, Serialize};

use crate::error::DecideError;
use crate::ids::{Build, HandlerName, Queue, StepId};
use crate::plan::definition::HandlerSet;
use crate::state::hold::HoldReason;
use crate::state::record::{Definition, StepState, StepStatus};
use crate::state::view::View;

/// The restriction on the builds that may claim a step. Referrals carry it between processes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BuildRule {
    /// A function, and the builds that cannot replay it.
    Function(Vec<Build>),
    /// A function that is offered to one build.
    Offered(Build),
    Call(Box<CallRule>),
}

/// What the claim of a call depends on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CallRule {
    /// The build that made the call, and the one that made it again most recently.
    callers: [Build; 2],
    function: HandlerName,
    queue: Queue,
    is_suspended: bool,
    /// Whether no connected build can replay the function, or a new one has yet to try.
    is_blocked: bool,
    /// The builds that cannot replay the function.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    incompatible: Vec<Build>,
}

/// What a worker may do with a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildVerdict {
    Run,
    /// Its function must be replayed first.
    Replay,
    Refuse,
}

impl BuildRule {
    /// Returns the rule for the workers that have a step's handler, if there is one.
    pub fn of(view: &View, step: &StepId) -> Result<Option<Self>, DecideError> {
        let (definition, state) = (view.definition(step)?, view.step(step)?);
        let Some(function) = &state.function else { return Self::of_call(view, definition) };
        Ok(match (&function.offered_to, &function.incompatible[..]) {
            (Some(build), _) => Some(Self::Offered(build.clone())),
            (None, []) => None,
            (None, incompatible) => Some(Self::Function(incompatible.to_vec())),
        })
    }

    /// Returns the rule for a call, unless it outlives its function.
    pub(crate) fn of_call(view: &View, step: &Definition) -> Result<Option<Self>, DecideError> {
        let (Some(call), Some(caller)) = (&step.call, step.called_by()) else { return Ok(None) };
        if call.is_cleanup || step.finally {
            return Ok(None);
        }
        view.require_steps([caller])?;
        let (plan, state) = (&view.definition(caller)?.plan, view.step(caller)?);
        let Some(function) = plan.uses.handler().filter(|_| !state.is_settled()) else {
            return Ok(None);
        };
        let journal = view.function(caller)?;
        Ok(Some(Self::Call(Box::new(CallRule {
            callers: [call.build.clone(), journal.build.clone()],
            function: function.clone(),
            queue: plan.queue.clone(),
            incompatible: journal.incompatible.clone(),
            is_suspended: state.is_suspended(),
            is_blocked: is_mismatched(&state)
                || journal.offered_to.as_ref().is_some_and(|it| *it != journal.build),
        }))))
    }

    /// Returns true for a call whose function a worker has in a build that has not made the call.
    pub(crate) fn has_untested_caller(&self, worker: &HandlerSet) -> bool {
        matches!(self, Self::Call(rule)
            if !rule.callers.contains(worker.build()) && worker.contains(&rule.function))
    }

    /// Decides for a worker of `build`, which `serves` some handlers on some queues.
    pub fn verdict(
        &self,
        build: &Build,
        serves: impl Fn(&Queue, &HandlerName) -> bool,
    ) -> BuildVerdict {
        let run_unless = |refused| if refused { BuildVerdict::Refuse } else { BuildVerdict::Run };
        match self {
            Self::Function(incompatible) => run_unless(incompatible.contains(build)),
            Self::Offered(only) => run_unless(only != build),
            Self::Call(rule) if rule.callers.contains(build) => BuildVerdict::Run,
            // The worker of another application or queue cannot replay the function.
            Self::Call(rule) if !serves(&rule.queue, &rule.function) => {
                run_unless(rule.is_blocked || rule.incompatible.contains(build))
            }
            // This includes an incompatible build: the function is held if the others have left.
            Self::Call(rule) if rule.is_suspended => BuildVerdict::Replay,
            Self::Call(_) => BuildVerdict::Refuse,
        }
    }
}

/// Returns true for a function that is held because of a replay mismatch.
pub(crate) fn is_mismatched(state: &StepState) -> bool {
    matches!(&state.status, StepStatus::Held { hold } if hold.reason == HoldReason::ReplayMismatch)
}
