//! Holds a function while no connected build can replay it, and releases it when one connects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::build_rule::{BuildRule, BuildVerdict, is_mismatched};
use crate::error::DecideError;
use crate::ids::{Build, HandlerName, Queue, StepId};
use crate::plan::StepPlan;
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext, step_keys};
use crate::rules::steps::transitions::{self, ReadyReason};
use crate::state::event::{Change, JournalChange};
use crate::state::hold::{Hold, HoldReason};
use crate::state::outcome::FailureClass;
use crate::state::record::{Definition, FunctionState, StepStatus};
use crate::state::view::View;

/// The builds of the online workers, by queue and handler.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectedBuilds(BTreeMap<(Queue, HandlerName), BTreeSet<Build>>);

impl ConnectedBuilds {
    /// Adds a worker.
    pub fn add(&mut self, build: &Build, queues: &[Queue], handlers: &[HandlerName]) {
        for queue in queues {
            for handler in handlers {
                self.0.entry((queue.clone(), handler.clone())).or_default().insert(build.clone());
            }
        }
    }

    fn serving(&self, step: &StepPlan) -> impl Iterator<Item = &Build> {
        let key = step.uses.handler().map(|handler| (step.queue.clone(), handler.clone()));
        key.and_then(|key| self.0.get(&key)).into_iter().flatten()
    }
}

/// Compares the builds that have failed to replay a function with the connected ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildMatch {
    /// The function, or a call of it that no worker can run.
    pub step: StepId,
    pub connected: Arc<ConnectedBuilds>,
    /// Whether a replay has just failed. Otherwise a function without any worker is not held,
    /// because all workers may be restarting.
    pub follows_mismatch: bool,
}

pub(crate) fn decide(
    view: &View,
    request: &BuildMatch,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let step = &request.step;
    view.require(step_keys(step))?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let is_idle = view.claim(step)?.is_none() && state.throttled_by().is_none();
    if !is_idle || !transitions::may_progress(&view.header()?.phase, definition) {
        return Ok(Decision::unchanged());
    }
    if definition.call.is_some() {
        return replay_caller(view, definition, &request.connected);
    }
    let function = view.function(step)?;
    // A hold from before builds were recorded lists none, and was caused by an unversioned one.
    let may_replay = |build: &Build| match function.incompatible.is_empty() {
        true => !build.is_default(),
        false => !function.incompatible.contains(build),
    };
    if request.connected.serving(&definition.plan).any(may_replay) {
        let ready = is_mismatched(&state).then(|| {
            transitions::ready(view, definition, &state, given.now, ReadyReason::Restarted)
        });
        return Ok(Vec::from_iter(ready.transpose()?).into());
    }
    let is_stuck = matches!(state.status, StepStatus::Ready { .. })
        && !function.incompatible.is_empty()
        && (request.follows_mismatch || request.connected.serving(&definition.plan).count() > 0);
    if is_stuck { block(view, definition, function, given) } else { Ok(Decision::unchanged()) }
}

/// Wakes the function of a call whose handler no worker has. If a new build has renamed or removed
/// that handler, its replay reports the mismatch.
fn replay_caller(
    view: &View,
    call: &Definition,
    connected: &ConnectedBuilds,
) -> Result<Decision, DecideError> {
    let is_ready = matches!(view.step(&call.plan.id)?.status, StepStatus::Ready { .. });
    let is_stranded = is_ready && connected.serving(&call.plan).next().is_none();
    let (Some(function), Some(rule), true) =
        (call.called_by(), BuildRule::of_call(view, call)?, is_stranded)
    else {
        return Ok(Decision::unchanged());
    };
    let mut builds = connected.serving(&view.definition(function)?.plan);
    let may_replay = builds.any(|build| rule.verdict(build, |_, _| true) == BuildVerdict::Replay);
    let woken = may_replay.then(|| JournalChange::Woken { step: function.clone() });
    Ok(Vec::from_iter(woken.map(Change::JournalChanged)).into())
}

fn block(
    view: &View,
    definition: &Definition,
    function: &FunctionState,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (Some(call), Some(last)) = (&function.mismatch, &function.incompatibility) else {
        return Ok(Decision::unchanged());
    };
    let (task, step) = (view.task(), definition.plan.id.clone());
    if definition.finally {
        // An ending task cannot be rewound, so there is nothing to wait for.
        let message = format!(
            "the cleanup could not run, because the code no longer makes call `{call}` as it was \
             recorded; release the task's resources manually"
        );
        let (state, class) = (view.step(&step)?, FailureClass::Permanent);
        return end_attempt::fail_permanently(view, definition, &state, class, &message, given);
    }
    let cause = match function.incompatible.contains(&function.build) {
        true => "The code has changed or is not deterministic".to_owned(),
        false => format!(
            "Build `{}` cannot replay the task, which continues when a compatible one such as `{}` \
             connects",
            last.build, function.build
        ),
    };
    let message = format!(
        "call `{call}` {}. {cause}. To run the current code from that call, use `standfast rewind \
         {task}/{call}`",
        last.problem
    );
    let hold = Hold::new(HoldReason::ReplayMismatch, message, given.now);
    let refuses_keep = last.is_open_call && function.open.contains(call);
    let hold = Hold { refuses_keep, build: Some(last.build.clone()), ..hold };
    Ok(Change::StepHeld { step, hold }.into())
}
