//! The transitions of a claim that several rules make, and the facts that they depend on.

use crate::amounts::Amounts;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, ClaimRenewal};
use crate::state::outcome::{Failure, FailureClass, MESSAGE_BYTES_MAX, truncate};
use crate::state::record::{Claim, Definition, Key, OVERRUN, Phase};
use crate::state::view::{Attempt, View};
use crate::time::Span;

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
    let renewal = renewal(view, at, alive, given)?;
    Ok(Change::ClaimRenewed(ClaimRenewal { details, cost, ..renewal }).into())
}

/// Returns a renewal that reports nothing.
pub(crate) fn renewal(
    view: &View,
    at: &Attempt,
    alive: bool,
    given: &DecisionContext,
) -> Result<ClaimRenewal, DecideError> {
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
    let headroom = Amounts::default();
    Ok(ClaimRenewal { step, expires_at, details: None, last_alive_at, cost: None, headroom })
}

/// Returns the rejection for a worker that no longer holds the attempt.
pub(crate) fn fenced(at: &Attempt) -> DecideError {
    CommandRejection::Fenced { step: at.step.clone(), attempt: at.attempt }.into()
}

pub(crate) fn attempt_failed(
    step: &StepId,
    claim: &Claim,
    failure: &Failure,
    cost: &Amounts,
    charged: bool,
) -> Change {
    let (cost_usd_micros, meters) = cost.split_usd();
    Change::AttemptFailed {
        step: step.clone(),
        attempt: claim.attempt,
        worker: claim.worker.clone(),
        build: claim.build.clone(),
        started_at: claim.started_at,
        class: failure.class,
        message: truncate(&failure.message, MESSAGE_BYTES_MAX),
        error: failure.error.as_ref().and_then(|error| error.normalized()),
        cost_usd_micros,
        meters,
        charged,
        details: claim.details.clone(),
        taken: false,
        claimed_by: None,
    }
}

/// Marks the attempts that these changes end as taken from their workers, which may still report
/// their cost.
pub(crate) fn mark_taken(
    view: &View,
    mut changes: Vec<Change>,
) -> Result<Vec<Change>, DecideError> {
    for change in &mut changes {
        if let Change::AttemptFailed { step, taken, claimed_by, .. } = change {
            *taken = true;
            *claimed_by = view.claim(step)?.map(|claim| claim.principal.clone());
        }
    }
    Ok(changes)
}

/// Returns the cost of an attempt whose worker has not reported it: for each meter, the most that
/// it has reported or reserved while it ran, or else the estimate. A late report replaces it.
pub(crate) fn assumed_cost(definition: &Definition, claim: &Claim) -> Amounts {
    // The calls of a function are charged in its place.
    let estimate = definition.plan.estimate.iter().filter(|_| !definition.plan.function);
    let estimate = estimate.map(|(meter, amount)| (meter.clone(), *amount)).collect();
    claim.cost.clone().unwrap_or_default().or(&estimate)
}

/// Returns true once a step's attempts must end. From then on, only their side effects are
/// recorded. A `drain` lets attempts finish, and undo, cleanup and `finally` steps always finish.
pub(crate) fn are_attempts_cancelled(view: &View, step: &StepId) -> Result<bool, DecideError> {
    let definition = view.definition(step)?;
    Ok(is_closing(&view.header()?.phase) && definition.is_cancelled_by(&view.gate()?))
}

/// Returns true once an ancestor has cancelled the attempts of all its descendants.
pub(crate) fn are_attempts_cancelled_above(view: &View) -> Result<bool, DecideError> {
    Ok(view.ancestor_gates()?.iter().any(|(_, gate)| gate.cancels_attempts()))
}

/// Returns true once no planned step may start.
pub(crate) fn is_closing(phase: &Phase) -> bool {
    match phase {
        Phase::Closing { .. } | Phase::Ended { .. } => true,
        Phase::Main | Phase::Undoing { .. } | Phase::Finally { .. } => false,
    }
}

/// Ends the attempt immediately without charging it, and appends `follows`.
pub(crate) fn end_at_intent(
    view: &View,
    at: &Attempt,
    why: &str,
    follows: Vec<Change>,
) -> Result<Decision, DecideError> {
    let claim = view.claim(&at.step)?.ok_or_else(|| fenced(at))?;
    let failure = Failure::new(FailureClass::Cancelled, why);
    let mut changes = vec![attempt_failed(&at.step, claim, &failure, &Amounts::default(), false)];
    changes.extend(follows);
    Ok(changes.into())
}
