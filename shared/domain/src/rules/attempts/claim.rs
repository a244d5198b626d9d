//! Claims attempts and renews claims. Neither writes an event, so many steps of a task can start
//! concurrently. Both guard the records that they read.

use std::collections::BTreeSet;

use crate::amounts::Amounts;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{HandlerName, StepId, WorkerId};
use crate::plan::{EffectClass, Uses};
use crate::rules::approvals::ask;
use crate::rules::steps::release;
use crate::rules::{Decision, DecisionContext, flow, functions, leases, sources, step_keys};
use crate::state::event::{Change, ClaimRenewal};
use crate::state::record::{
    CallKind, Claim, ClaimRequestId, Definition, Gate, Key, OVERRUN, Phase, StepGroup, StepState,
    StepStatus,
};
use crate::state::view::{Attempt, View};
use crate::time::{SPAN_MAX, Span};

pub(crate) struct ClaimParams<'a> {
    pub step: &'a StepId,
    pub attempt: Option<u32>,
    pub worker: &'a WorkerId,
    pub length: Span,
    pub handlers: Option<&'a BTreeSet<HandlerName>>,
    pub request: Option<&'a ClaimRequestId>,
    pub permit: Option<&'a crate::flow::Permit>,
}

impl ClaimParams<'_> {
    /// Returns true if the claim was created by this same request, whose response was lost.
    fn is_answered_by(&self, claim: &Claim, given: &DecisionContext) -> bool {
        self.request.is_some()
            && claim.request.as_ref() == self.request
            && claim.worker == *self.worker
            && claim.principal == given.actor
    }
}

pub(crate) fn claim(
    view: &View,
    request: &ClaimParams<'_>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let step = request.step;
    view.require([Key::Header, Key::Gate])?;
    view.require(step_keys(step))?;
    let claimed = view.claim(step)?;
    if claimed.is_some_and(|claim| request.is_answered_by(claim, given)) {
        return Ok(Decision::unchanged());
    }
    let refuse = |why| Err(CommandRejection::NotClaimable { step: step.clone(), why }.into());
    let (header, definition) = (view.header()?, view.definition(step)?);
    let (gate, state) = (view.gate()?, view.step(step)?);
    if let Some(why) = forbidden_by_task(view, definition, &gate)? {
        return refuse(why);
    }
    let StepStatus::Ready { .. } = state.status else {
        return refuse("is not ready");
    };
    if let Some(why) = ineligibility_reason(request, definition, &state, given) {
        return refuse(why);
    }
    if let Some(why) = reserved_for_function(view, request, definition, given)? {
        return refuse(why);
    }
    if claimed.is_some() {
        // This applies to the same worker too: a duplicate message would start the attempt twice.
        return refuse("is claimed by a worker");
    }
    let give_up_at = state.total_deadline(&gate, given.now);
    if give_up_at.is_some_and(|at| at <= given.now) {
        return refuse("has exceeded its total timeout");
    }
    if flow::is_expired(view, given)? {
        return refuse("belongs to a task that has expired");
    }
    if let Some(instead) = hold_instead_of_start(view, definition, &state, given)? {
        return Ok(instead);
    }
    let permit = match leases::permit_start(view, definition, &state, given)? {
        Ok(permit) => permit,
        Err(instead) => return Ok(instead),
    };
    flow::require_permit(view, definition, &state, request.permit)?;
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
        request: request.request.cloned(),
        reserved: permit.reserved,
        cost: None,
        is_over_limit: false,
        reserved_above: permit.reserved_above,
        permit: request.permit.cloned().map(Box::new),
        limited: permit.limited,
    };
    let claimed = Change::StepClaimed { step: step.clone(), claim };
    if header.started {
        return Ok(claimed.into());
    }
    let started = Change::TaskStarted { step: step.clone(), worker: request.worker.clone() };
    Ok(vec![started, claimed].into())
}

/// Returns the hold that replaces a start whose approval or data is no longer valid.
fn hold_instead_of_start(
    view: &View,
    definition: &Definition,
    state: &StepState,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let request = ask::check_at_claim(view, definition, state, given)?;
    if request.is_some() || definition.plan.effect_class() == EffectClass::None {
        return Ok(request);
    }
    let hold = sources::hold_if_stale(view, definition, given.now)?;
    Ok(hold.map(|hold| Change::TaskHeld { hold }.into()))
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
    request: &ClaimParams<'_>,
    definition: &Definition,
    given: &DecisionContext,
) -> Result<Option<&'static str>, DecideError> {
    let Some(function) = definition.called_by() else { return Ok(None) };
    let why = if definition.is_call(CallKind::Inline) {
        "is an inline call, which only its function can run"
    } else if functions::may_have_timed_out(view, definition, given)? {
        "may have timed out, which its function has yet to decide"
    } else {
        return Ok(None);
    };
    let own = functions::claim_request(function, view.step(function)?.attempt);
    Ok((request.request != Some(&own)).then_some(why))
}

/// Returns why this worker cannot claim this attempt, if it cannot.
fn ineligibility_reason(
    request: &ClaimParams<'_>,
    definition: &Definition,
    state: &StepState,
    given: &DecisionContext,
) -> Option<&'static str> {
    if let (Uses::Handler(handler), Some(known)) = (&definition.plan.uses, request.handlers)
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

/// Returns why the task or one of its ancestors prevents a step from starting, if one does.
pub(crate) fn forbidden_by_task(
    view: &View,
    definition: &Definition,
    gate: &Gate,
) -> Result<Option<&'static str>, DecideError> {
    let phase = &view.header()?.phase;
    let is_closed = gate.closed && definition.step_group() == StepGroup::Main;
    if let Phase::Ended { .. } = phase {
        return Ok(Some("belongs to a task that has ended"));
    }
    if !release::may_progress(phase, definition) || is_closed {
        return Ok(Some("belongs to a task that is ending"));
    }
    if !gate.holds.is_empty() {
        return Ok(Some("belongs to a task that is held"));
    }
    forbidden_above(view, definition)
}

/// Returns why an ancestor prevents a step from starting, if one does. Undo and `finally` steps
/// start regardless of their ancestors.
fn forbidden_above(
    view: &View,
    definition: &Definition,
) -> Result<Option<&'static str>, DecideError> {
    if definition.step_group() != StepGroup::Main {
        return Ok(None);
    }
    let gates = view.ancestor_gates()?;
    if gates.iter().any(|(_, gate)| gate.closed) {
        return Ok(Some("belongs to a task whose parent is ending"));
    }
    let is_held = gates.iter().any(|(_, gate)| !gate.holds.is_empty());
    Ok(is_held.then_some("belongs to a task whose parent is held"))
}

/// Returns the attempt's claim, or rejects the attempt if it has been fenced.
pub(crate) fn held_claim<'v>(view: &'v View, at: &Attempt) -> Result<&'v Claim, DecideError> {
    view.require([Key::Gate, Key::Claim(at.step.clone())])?;
    let fenced = || CommandRejection::Fenced { step: at.step.clone(), attempt: at.attempt };
    let claim = view.claim(&at.step)?.ok_or_else(fenced)?;
    let held = claim.worker == at.worker
        && claim.attempt == at.attempt
        && claim.epoch == at.epoch
        && view.gate()?.epoch == at.epoch;
    if held { Ok(claim) } else { Err(fenced().into()) }
}

pub(crate) fn renew(
    view: &View,
    at: &Attempt,
    details: Option<String>,
    alive: bool,
    cost: Option<Amounts>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let claim = held_claim(view, at)?;
    let alive_at = if alive { given.now } else { claim.last_alive_at() };
    let most = Claim { last_alive_at: Some(alive_at), ..claim.clone() }.renewal_limit();
    // A worker that keeps running after the lease has expired is fenced within `OVERRUN`.
    let most =
        view.gate()?.lease_expired_since().map_or(most, |since| most.min(since.after(OVERRUN)));
    // Schedulers detect a renewal by a changed expiry, so advance it even if the clock has not
    // moved or another process's clock is ahead.
    let later = claim.expires_at.after(Span(1));
    let expires_at = given.now.after(claim.length).max(later).min(most);
    let (step, last_alive_at) = (at.step.clone(), alive_at);
    let renewal = ClaimRenewal { step, expires_at, details, last_alive_at, cost };
    Ok(Change::ClaimRenewed(renewal).into())
}
