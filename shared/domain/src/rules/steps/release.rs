//! Releases steps whose dependencies have finished, and notifies dependents.

use serde_json::Value;

use super::signal;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Uses;
use crate::rules::approvals::ask;
use crate::rules::approvals::{self, StepReads};
use crate::rules::effects::undo::UNDO_ALLOWANCE;
use crate::rules::fork::inherit;
use crate::rules::{Decision, DecisionContext, children, digest, effects, leases};
use crate::state::event::Change;
use crate::state::hold::{Hold, HoldReason};
use crate::state::lease::call_digest;
use crate::state::outcome::FailureClass;
use crate::state::record::{Definition, Key, Phase, Record, SkipReason, StepState, StepStatus};
use crate::state::view::View;
use crate::time::Time;

/// The result of evaluating a step's `if` and templates, which happens outside the domain.
#[derive(Clone, Debug, PartialEq)]
pub enum Resolution {
    /// The step runs. `with` is `None` if it contains no templates.
    Run {
        /// The resolved input.
        with: Option<Value>,
        /// The resolved input of the effect's check.
        check: Option<Value>,
        /// The approval request's description and the effect's labels, if they contain templates.
        description: Option<Value>,
    },
    /// The step is a timer.
    Timer { due: Time },
    /// The step starts child tasks. `with` is `None` if it contains no templates.
    Children {
        /// The resolved input.
        with: Option<Value>,
        /// The number of child tasks.
        count: usize,
    },
    /// Its `if` is false.
    Skip,
    /// An expression could not be evaluated.
    Fault {
        /// The location and cause of the error.
        message: String,
    },
}

pub(crate) fn open_roots(view: &View) -> Result<Decision, DecideError> {
    Ok(match view.header()?.roots_from {
        Some(chunk) if view.header()?.phase == Phase::Main => Change::RootsOpened { chunk }.into(),
        Some(_) | None => Decision::unchanged(),
    })
}

pub(crate) fn notify_dependents(view: &View, step: &StepId) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let wanted = may_progress(&view.header()?.phase, view.definition(step)?);
    Ok(match view.step(step)?.notifying_chunk.filter(|_| wanted) {
        Some(chunk) => Change::DependentsNotified { step: step.clone(), chunk }.into(),
        None => Decision::unchanged(),
    })
}

/// Returns true if a step may progress in this phase of its task.
pub(crate) fn may_progress(phase: &Phase, definition: &Definition) -> bool {
    phase.allows(definition.step_group())
}

/// Returns true if a step is waiting only for its release, and its task allows that.
fn is_releasable(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<bool, DecideError> {
    let header = view.header()?;
    let wanted = may_progress(&header.phase, definition) && header.pending_start().is_none();
    Ok(wanted && state.status == StepStatus::Pending && state.remaining == 0)
}

/// Returns a step's definition if its expressions must be evaluated before its release.
pub fn to_resolve<'v>(
    view: &'v View,
    step: &StepId,
) -> Result<Option<&'v Definition>, DecideError> {
    view.require([Key::Header, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let definition = view.definition(step)?;
    let state = view.step(step)?;
    if !is_releasable(view, definition, &state)? || state.need_skipped {
        return Ok(None);
    }
    Ok((!inherit::settles(view, definition, &state)?).then_some(definition))
}

pub(crate) fn release(
    view: &View,
    step: &StepId,
    resolution: &Resolution,
    reads: &StepReads,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    if !is_releasable(view, definition, &state)? {
        return Ok(Decision::unchanged());
    }
    if let Some(taken) = inherit::take_over(view, definition, &state)? {
        return Ok(taken);
    }
    let step = step.clone();
    if state.need_skipped || approvals::is_denied(view, definition, reads)? {
        return Ok(Change::StepSkipped { step, reason: SkipReason::Need }.into());
    }
    if let Resolution::Run { with, .. } = resolution
        && let Some(instead) = beyond_lease(view, definition, with.as_ref(), given)?
    {
        return Ok(instead);
    }
    if let Some(request) = required_request(view, definition, &state, resolution, reads, given)? {
        return Ok(request);
    }
    match resolution {
        Resolution::Skip => Ok(Change::StepSkipped { step, reason: SkipReason::Condition }.into()),
        Resolution::Timer { due } => {
            let message = format!("waits until {}", due.rfc3339());
            let for_a_span = definition.plan.with.get("for").is_some();
            let gate = view.gate()?;
            let hold = Hold {
                due: Some(*due),
                paused_ms: for_a_span.then(|| gate.total_paused_ms(given.now)),
                ..Hold::new(HoldReason::Timer, message, given.now)
            };
            Ok(Change::StepHeld { step, hold }.into())
        }
        Resolution::Children { with, count } => {
            let children_request = children::ChildrenRequest { with: with.as_ref(), count: *count };
            children::release(view, definition, &state, &children_request, given)
        }
        Resolution::Fault { message } => {
            let class = FailureClass::Permanent;
            crate::rules::attempts::end_attempt::fail_permanently(
                view, definition, &state, class, message, given,
            )
        }
        Resolution::Run { with, check, description } => {
            let sha256 = with.as_ref().map(digest);
            let sent = with.as_ref().unwrap_or(&definition.plan.with);
            let mut changes =
                vec![ready(view, definition, &state, given.now, ReadyReason::Resolved(sha256))?];
            if let Some(hold) =
                effects::changed_at_release(view, definition, &state, sent, given.now)?
            {
                changes.push(Change::StepHeld { step: step.clone(), hold });
            }
            let round = state.round;
            let with = with.iter().map(|with| (Key::Resolution(step.clone(), round), with));
            let check = check.iter().map(|check| (Key::Check(step.clone(), round), check));
            let description = description
                .iter()
                .map(|description| (Key::Description(step.clone(), round), description));
            let records = with.chain(check).chain(description);
            let payloads = records.map(|(key, value)| (key, Record::Value(value.clone())));
            Ok(Decision { changes, payloads: payloads.collect() })
        }
    }
}

/// Returns the request for approval, input or a signal that a step must wait for, if any.
fn required_request(
    view: &View,
    definition: &Definition,
    state: &StepState,
    resolution: &Resolution,
    reads: &StepReads,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let resolved = match resolution {
        Resolution::Run { with, check, description } => ask::ResolvedApprovalRequest {
            with: with.as_ref(),
            check: check.as_ref(),
            description: description.as_ref(),
        },
        // A step that starts child tasks is released again once it is approved.
        Resolution::Children { with, .. }
            if state.ask.as_ref().is_some_and(|it| it.is_approved()) =>
        {
            let approved = ask::current_input(view, definition, state)?;
            if with.as_ref().is_none_or(|with| *with == approved) {
                return Ok(None);
            }
            let (class, why) =
                (FailureClass::Permanent, "its input changed after approval; rewind it");
            return crate::rules::attempts::end_attempt::fail_permanently(
                view, definition, state, class, why, given,
            )
            .map(Some);
        }
        Resolution::Children { with, .. } => {
            ask::ResolvedApprovalRequest { with: with.as_ref(), check: None, description: None }
        }
        Resolution::Timer { .. } | Resolution::Skip | Resolution::Fault { .. } => return Ok(None),
    };
    if let Uses::Signal(plan) = &definition.plan.uses {
        let with = resolved.with.unwrap_or(&definition.plan.with);
        if let Some(taken) = signal::take_kept(view, definition, state, plan, with)? {
            return Ok(Some(taken));
        }
    }
    let mut renewal = approvals::renewal(view, definition, state, reads)?;
    if renewal.is_none() && definition.plan.approval_request().is_none() {
        // A rejected renewal stays necessary for the rest of its round.
        let rejected = state.ask.as_ref().and_then(|ask| ask.renewal.clone());
        let Some(rejected) = rejected else { return Ok(None) };
        renewal = Some(rejected);
    }
    ask::request(view, definition, state, renewal, &resolved, given).map(Some)
}

/// Returns the decision that replaces a step's release if the step would exceed its lease.
fn beyond_lease(
    view: &View,
    definition: &Definition,
    with: Option<&Value>,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let Uses::Handler(handler) = &definition.plan.uses else { return Ok(None) };
    if view.lease()?.is_none() {
        return Ok(None);
    }
    if let Some(held) = leases::forbidden(view, definition, given)? {
        return Ok(Some(held.into()));
    }
    let input = match &definition.call {
        Some(call) => call.fingerprint.clone(),
        None => digest(with.unwrap_or(&definition.plan.with)),
    };
    let call = call_digest(handler.as_str(), &input);
    Ok(leases::repeat_limit_changes(view, definition, &call, given)?.map(Decision::from))
}

/// Why a step becomes ready.
pub(crate) enum ReadyReason {
    /// The step was released. Holds the digest of its resolved input, if that has templates.
    Resolved(Option<String>),
    /// The step is retried.
    NextAttempt,
    /// An answer or approval restarts the step.
    Restarted,
}

/// Makes a step ready for its next attempt. Its total timeout counts from when it was first ready
/// or last restarted. For an undo step, it is also capped by the undo allowance.
pub(crate) fn ready(
    view: &View,
    definition: &Definition,
    state: &StepState,
    now: Time,
    start: ReadyReason,
) -> Result<Change, DecideError> {
    let afresh = matches!(start, ReadyReason::Restarted);
    let (mut give_up_at, mut paused_ms) = (state.give_up_at, state.paused_ms);
    if afresh || state.first_ready_at.is_none() {
        paused_ms = view.gate()?.total_paused_ms(now);
        give_up_at = definition.plan.timeout.total.map(|span| now.after(span));
        if let Phase::Undoing { until } = view.header()?.phase {
            let until = if afresh { now.after(UNDO_ALLOWANCE) } else { until };
            give_up_at = Some(give_up_at.map_or(until, |at| at.min(until)));
        }
    }
    Ok(Change::StepReady {
        step: definition.plan.id.clone(),
        attempt: state.attempt,
        round: state.round,
        queue: definition.plan.queue.clone(),
        with_sha256: match start {
            ReadyReason::Resolved(sha256) => sha256,
            ReadyReason::NextAttempt | ReadyReason::Restarted => None,
        },
        give_up_at,
        paused_ms,
        start_by: definition.plan.timeout.queue.map(|span| now.after(span)),
        afresh,
    })
}
