//! Claims attempts and renews claims. Neither needs an event, so many steps of a task can start
//! concurrently. Both guard the records that they read.

use std::sync::Arc;

use crate::error::DecideError;
use crate::ids::{StepId, WorkerId};
use crate::plan::Uses;
use crate::plan::definition::HandlerSet;
use crate::rules::admission;
use crate::rules::admission::Stage;
use crate::rules::decision::{Decision, DecisionContext, step_keys};
use crate::rules::effects::lost::LostEffects;
use crate::rules::flow;
use crate::rules::functions::connected::ConnectedBuilds;
use crate::state::event::Change;
use crate::state::record::{Claim, ClaimRequestId, Definition, Key, StepState, StepStatus};
use crate::state::view::View;
use crate::time::{SPAN_MAX, Span};

/// A worker's request for an attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimStep {
    pub step: StepId,
    /// The attempt number from the step message. `None` claims the next attempt.
    pub attempt: Option<u32>,
    pub worker: WorkerId,
    /// How long the claim lasts unless renewed.
    pub length: Span,
    /// The worker's handlers. `None` skips the check.
    pub handlers: Option<Arc<HandlerSet>>,
    /// The connected builds. `None` skips the check of a call's function against them.
    pub connected: Option<Arc<ConnectedBuilds>>,
    /// The request's ID. A retried request returns the same claim.
    pub request: Option<ClaimRequestId>,
    /// Required if the step has limits.
    pub permit: Option<Box<crate::flow::Permit>>,
    /// Required after a recovery, if the claim is the intent of an effect.
    pub lost: Option<Box<LostEffects>>,
}

impl ClaimStep {
    /// Requests the next attempt of a step, without any of the optional fields.
    pub fn new(step: StepId, worker: WorkerId, length: Span) -> Self {
        Self {
            step,
            attempt: None,
            worker,
            length,
            handlers: None,
            connected: None,
            request: None,
            permit: None,
            lost: None,
        }
    }

    /// Returns true if the claim was created by this same request, whose response was lost.
    fn is_answered_by(&self, claim: &Claim, given: &DecisionContext) -> bool {
        self.request.is_some()
            && claim.request == self.request
            && claim.worker == self.worker
            && claim.principal == given.actor
    }
}

pub(crate) fn claim(
    view: &View,
    request: &ClaimStep,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let step = &request.step;
    view.require([Key::Header, Key::Gate])?;
    view.require(step_keys(step))?;
    let claimed = view.claim(step)?;
    if claimed.is_some_and(|claim| request.is_answered_by(claim, given)) {
        return Ok(Decision::unchanged());
    }
    let (header, definition) = (view.header()?, view.definition(step)?);
    let (gate, state) = (view.gate()?, view.step(step)?);
    let give_up_at = state.total_deadline(&gate, given.now);
    let ineligible = if !matches!(state.status, StepStatus::Ready { .. }) {
        Some("is not ready")
    } else if let Some(why) = ineligibility_reason(request, definition, &state, given) {
        Some(why)
    } else if let Some(why) = reserved_for_function(view, request, definition, given)? {
        Some(why)
    } else if claimed.is_some() {
        // This applies to the same worker too: a duplicate message would start the attempt twice.
        Some("is claimed by a worker")
    } else if give_up_at.is_some_and(|at| at <= given.now) {
        Some("has exceeded its total timeout")
    } else {
        flow::is_expired(view, given)?.then_some("belongs to a task that has expired")
    };
    let stage = Stage::Claim {
        ineligible,
        permit: request.permit.as_deref(),
        handlers: request.handlers.as_deref(),
        connected: request.connected.as_deref(),
        lost: request.lost.as_deref(),
    };
    let admission::Admitted { permit, matched } =
        match admission::admit(view, definition, &state, stage, given)? {
            Ok(admitted) => admitted,
            Err(instead) => return Ok(instead),
        };
    let (longest, heartbeat) = time_limits(definition);
    let ends_at =
        permit.ends_at.into_iter().chain(give_up_at).fold(given.now.after(longest), Ord::min);
    let claim = Claim {
        worker: request.worker.clone(),
        principal: given.actor.clone(),
        attempt: state.attempt,
        epoch: gate.epoch,
        started_at: given.now,
        expires_at: given.now.after(request.length),
        ends_at,
        length: request.length,
        details: None,
        last_alive_at: None,
        heartbeat,
        request: request.request.clone(),
        reserved: permit.reserved,
        cost: None,
        is_over_limit: false,
        reserved_above: permit.reserved_above,
        permit: request.permit.clone().filter(|_| !definition.plan.function),
        limited: permit.limited,
        build: request.handlers.as_ref().map(|it| it.build().clone()).unwrap_or_default(),
    };
    let Decision { mut changes, payloads } = matched;
    if let Some(permit) = request.permit.as_deref().filter(|_| definition.plan.function) {
        changes.push(flow::keep_permit(view, definition, &state, permit)?);
    }
    if !header.started {
        changes.push(Change::TaskStarted { step: step.clone(), worker: request.worker.clone() });
    }
    changes.push(Change::StepClaimed { step: step.clone(), claim });
    Ok(Decision { changes, payloads })
}

/// Returns the attempt timeout and the heartbeat timeout. A function's timeout counts from its last
/// progress.
fn time_limits(definition: &Definition) -> (Span, Option<Span>) {
    let timeout = definition.plan.timeout;
    match definition.plan.function {
        true => (SPAN_MAX, timeout.heartbeat.or(Some(timeout.attempt))),
        false => (timeout.attempt, timeout.heartbeat),
    }
}

/// Returns why only its function may start a call now, unless the request comes from that function.
fn reserved_for_function(
    view: &View,
    request: &ClaimStep,
    definition: &Definition,
    given: &DecisionContext,
) -> Result<Option<&'static str>, DecideError> {
    let Some(function) = definition.called_by() else { return Ok(None) };
    let why = if definition.is_in_process() {
        "runs in the process of its function"
    } else if may_have_timed_out(view, definition, given)? {
        "may have timed out, which its function has yet to decide"
    } else {
        return Ok(None);
    };
    let own = claim_request(function, view.step(function)?.attempt);
    Ok((request.request != Some(own)).then_some(why))
}

/// Returns why this worker cannot claim this attempt, if it cannot.
fn ineligibility_reason(
    request: &ClaimStep,
    definition: &Definition,
    state: &StepState,
    given: &DecisionContext,
) -> Option<&'static str> {
    if let (Uses::Handler(handler), Some(known)) = (&definition.plan.uses, &request.handlers)
        && !known.contains(handler)
    {
        return Some("uses a handler that this worker does not have");
    }
    if request.attempt.is_some_and(|attempt| attempt != state.attempt) {
        return Some("has changed since the message was sent");
    }
    let is_own = state.ask.as_ref().is_some_and(|approval| approval.has_vote_of(&given.actor));
    is_own.then_some("was approved by this worker's own principal")
}

pub(crate) fn claim_request(function: &StepId, attempt: u32) -> ClaimRequestId {
    ClaimRequestId { id: format!("{function}/{attempt}"), indexed: false }
}

/// How long a function gets to replay its journal and cancel the calls that have timed out.
const REPLAY_TIME: Span = Span::from_secs(15);

/// Returns true for an approved call whose function has yet to react to a timer, which may be this
/// call's timeout. Otherwise an approval that came too late would run after a worker outage.
fn may_have_timed_out(
    view: &View,
    step: &Definition,
    given: &DecisionContext,
) -> Result<bool, DecideError> {
    let (Some(call), Some(function), Some(_)) = (&step.call, &step.added_by, &step.plan.approval)
    else {
        return Ok(false);
    };
    let has_fired = view.function(function)?.fired_timer.is_some_and(|at| at >= call.seen);
    if !has_fired || view.step(function)?.is_settled() {
        return Ok(false);
    }
    // A function that keeps running does not report which entries it has received.
    Ok(view.claim(function)?.is_none_or(|it| given.now < it.started_at.after(REPLAY_TIME)))
}
