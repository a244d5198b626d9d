//! Offers a function to the newest build that may replay it, and holds it while there is none.

use std::sync::Arc;

use super::build_rule::{BuildRule, BuildVerdict, is_mismatched};
use super::connected::ConnectedBuilds;
use super::parent_builds;
use crate::error::DecideError;
use crate::ids::{Build, StepId, TaskId};
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext, step_keys};
use crate::rules::steps::transitions::{self, ReadyReason};
use crate::state::event::{Change, JournalChange};
use crate::state::hold::{Hold, HoldReason};
use crate::state::outcome::FailureClass;
use crate::state::record::{Definition, FunctionState, Incompatibility, StepStatus};
use crate::state::view::{Attempt, View};

/// Precedes the rewind that the hold of a mismatch suggests.
pub const REWIND_HINT: &str = " To run the current code from that call, use ";

/// Compares the builds that have failed to replay a function with the connected ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildMatch {
    /// The function, or a call of it that is about to run.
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
    if definition.called_by().is_none() && !definition.plan.function {
        return Ok(Decision::unchanged());
    }
    if let Some(caller) = definition.called_by() {
        let woken = match definition.plan.uses.children() {
            // A child task waits for this replay.
            Some(_) => request_replay(view, caller, &request.connected)?,
            None => replay_caller(view, definition, &request.connected)?,
        };
        return match woken {
            Some(woken) => Ok(woken),
            None => decide(view, &BuildMatch { step: caller.clone(), ..request.clone() }, given),
        };
    }
    let is_idle = view.claim(step)?.is_none() && state.throttled_by().is_none();
    if !is_idle || !transitions::may_progress(&view.header()?.phase, definition) {
        return Ok(Decision::unchanged());
    }
    if parent_builds::is_released(view, step)? {
        let mut changes =
            vec![Change::JournalChanged(JournalChange::Retried { step: step.clone() })];
        if is_mismatched(&state) {
            let reason = ReadyReason::Restarted;
            changes.push(transitions::ready(view, definition, &state, given.now, reason)?);
        }
        return Ok(changes.into());
    }
    let function = view.function(step)?;
    let connected = Vec::from_iter(request.connected.serving(&definition.plan));
    let candidate = request.connected.candidate(&definition.plan, function);
    let journal_changed = Change::JournalChanged;
    let offer = |build: Option<&Build>| {
        journal_changed(JournalChange::Offered { step: step.clone(), build: build.cloned() })
    };
    let woken = journal_changed(JournalChange::Woken { step: step.clone() });
    let is_ready = matches!(state.status, StepStatus::Ready { .. });
    if is_mismatched(&state) {
        // A hold that lists no build was caused by an unversioned one.
        let may_replay = candidate.is_some_and(|it| !it.is_default() || function.is_restricted());
        let ready = may_replay.then(|| {
            transitions::ready(view, definition, &state, given.now, ReadyReason::Restarted)
        });
        return Ok(Vec::from_iter(ready.transpose()?).into());
    }
    if function.offered_to.as_ref().is_some_and(|it| !connected.contains(&it)) {
        return Ok(offer(None).into());
    }
    if let Some(build) = candidate {
        let moves = state.is_suspended() && *build != function.build && !definition.finally;
        return Ok(if moves { vec![woken, offer(Some(build))] } else { Vec::new() }.into());
    }
    let is_stuck = (is_ready || state.is_suspended())
        && !function.incompatible.is_empty()
        && (request.follows_mismatch || !connected.is_empty());
    if !is_stuck {
        return Ok(Decision::unchanged());
    }
    let mut held = block(view, definition, function, given)?;
    held.changes.splice(0..0, state.is_suspended().then_some(woken));
    Ok(held)
}

/// Ends the attempt of a draining build, unless every newer one has failed to replay the function.
pub(super) fn pass_on(
    view: &View,
    function: &Definition,
    at: &Attempt,
    connected: &ConnectedBuilds,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let Some(own) = view.claim(&at.step)?.map(|claim| &claim.build) else { return Ok(None) };
    if function.finally || connected.record(own).is_none_or(|it| !it.has_conflict) {
        return Ok(None);
    }
    let journal = view.function(&at.step)?;
    let mut newer = connected.serving(&function.plan).take_while(|it| *it != own);
    let Some(build) = newer.find(|it| !journal.incompatible.contains(it)) else { return Ok(None) };
    let why = format!("build `{own}` is draining, so `{build}` replays it");
    let mut decision = end_attempt::hand_back(view, at, &why, given)?;
    let offer = JournalChange::Offered { step: at.step.clone(), build: Some(build.clone()) };
    decision.changes.insert(0, Change::JournalChanged(offer));
    Ok(Some(decision))
}

/// Returns true if a function is on the newest connected build that may be able to replay it.
pub(crate) fn is_current(
    view: &View,
    step: &StepId,
    connected: &ConnectedBuilds,
) -> Result<bool, DecideError> {
    view.require(step_keys(step))?;
    let function = view.function(step)?;
    Ok(connected.candidate(&view.definition(step)?.plan, function) == Some(&function.build))
}

/// Wakes a suspended function that is not current, for the next worker of its queue.
pub(crate) fn request_replay(
    view: &View,
    step: &StepId,
    connected: &ConnectedBuilds,
) -> Result<Option<Decision>, DecideError> {
    if is_current(view, step, connected)? || !view.step(step)?.is_suspended() {
        return Ok(None);
    }
    let definition = view.definition(step)?;
    if !transitions::may_progress(&view.header()?.phase, definition) {
        return Ok(None);
    }
    let candidate = connected.candidate(&definition.plan, view.function(step)?).cloned();
    let offer = candidate.map(|it| JournalChange::Offered { step: step.clone(), build: Some(it) });
    let changes = [JournalChange::Woken { step: step.clone() }].into_iter().chain(offer);
    Ok(Some(Vec::from_iter(changes.map(Change::JournalChanged)).into()))
}

/// Wakes the function of a call whose handler no worker has. If a new build has renamed or removed
/// that handler, its replay reports the mismatch.
fn replay_caller(
    view: &View,
    call: &Definition,
    connected: &ConnectedBuilds,
) -> Result<Option<Decision>, DecideError> {
    let is_ready = matches!(view.step(&call.plan.id)?.status, StepStatus::Ready { .. });
    let is_stranded = is_ready && connected.serving(&call.plan).next().is_none();
    let (Some(function), Some(rule), true) =
        (call.called_by(), BuildRule::of_call(view, call)?, is_stranded)
    else {
        return Ok(None);
    };
    let mut builds = connected.serving(&view.definition(function)?.plan);
    let may_replay = builds.any(|build| rule.verdict(build, |_, _| true) == BuildVerdict::Replay);
    let woken = may_replay.then(|| JournalChange::Woken { step: function.clone() });
    Ok(woken.map(|woken| Change::JournalChanged(woken).into()))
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
    let follows_parent = *call == step;
    let message = match follows_parent {
        true => format!(
            "the task {}. It continues with its parent; see `standfast explain` for that task",
            last.problem
        ),
        false => describe(task, function, call, last),
    };
    let hold = Hold::new(HoldReason::ReplayMismatch, message, given.now);
    let refuses_keep = follows_parent
        || function.is_pinned
        || (last.is_open_call && !function.open.is_empty())
        || view.may_still_send(&step, call)?;
    let hold = Hold { refuses_keep, call: Some(call.clone()), ..hold };
    Ok(Change::StepHeld { step, hold }.into())
}

fn describe(
    task: &TaskId,
    function: &FunctionState,
    call: &StepId,
    last: &Incompatibility,
) -> String {
    let cause = match function.incompatible.contains(&function.build) {
        true => "The code has changed or is not deterministic".to_owned(),
        false if function.is_pinned => format!(
            "It continues when that build connects, or when `standfast retry {task}` unpins it"
        ),
        false => format!(
            "Build `{}` cannot replay the task, which continues when a compatible one such as `{}` \
             connects",
            last.build, function.build
        ),
    };
    format!("call `{call}` {}. {cause}.{REWIND_HINT}`standfast rewind {task}/{call}`", last.problem)
}
