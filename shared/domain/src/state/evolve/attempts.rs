//! Applies step changes from readiness to the outcome of an attempt.

use super::lease::{AttemptResult, SpentAttempt};
use super::{effects, enter_status, functions, lease, leave_status, settle, timers};
use crate::amounts::{Amounts, USD};
use crate::error::DecideError;
use crate::ids::{Build, Principal, StepId, WorkerId};
use crate::state::event::{Change, ClaimRenewal, Event, LateResult, Suspension};
use crate::state::record::{Claim, Key, LastAttempt, LastFailure, Record, StepStatus};
use crate::state::view::View;
use crate::time::Time;

pub(super) fn step_ready(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::StepReady {
        step,
        attempt,
        queue,
        with_sha256,
        give_up_at,
        start_by,
        paused_ms,
        afresh,
        is_exempt,
        ..
    } = &event.change
    else {
        return Ok(());
    };
    let claim = Key::Claim(step.clone());
    if view.step(step)?.status == StepStatus::Pending {
        view.assume_absent(claim); // cannot be claimed yet; commits that rely on this guard it
    }
    if view.lease()?.is_some() && view.step(step)?.status == StepStatus::Pending {
        lease::count_call(view, step, with_sha256.as_deref())?;
    }
    leave_status(view, step, event.at)?;
    enter_status(view, step, StepStatus::Ready { since: event.at, queue: queue.clone() })?;
    view.edit_step(step, |state| {
        state.attempt = *attempt;
        state.resolved |= with_sha256.is_some();
        if *is_exempt {
            state.inputs_given = state.last_modified_input();
            state.ask = None;
            state.is_exempt = true;
        }
        if *afresh {
            state.charged = 0;
            state.first_ready_at = None;
        }
        state.first_ready_at.get_or_insert(event.at);
        state.give_up_at = *give_up_at;
        state.paused_ms = *paused_ms;
        timers::reset(state);
        state.start_by = *start_by;
    })?;
    super::flow::set_rank(view, step)?;
    functions::call_ready(view, step, event.at)
}

pub(super) fn suspended(view: &mut View, at: Time, event: &Suspension) -> Result<(), DecideError> {
    let Suspension { step, attempt, worker, build, started_at } = event.clone();
    let (taken_from, result) = (None, AttemptResult::Suspended);
    let ran = FinishedAttempt { worker, build, started_at, attempt, taken_from, result };
    attempt_ended(view, &step, ran, at, &Amounts::default())?;
    functions::suspend(view, &step, at)
}

/// Stores a claim and reserves its budget.
pub(super) fn step_claimed(
    view: &mut View,
    step: &StepId,
    claim: &Claim,
) -> Result<(), DecideError> {
    view.put(Key::Claim(step.clone()), Some(Record::Claim(claim.clone())))?;
    super::ledger::claimed(view, step, claim)?;
    lease::reserve(view, step, claim)
}

/// Extends a claim and records the progress and cost in its heartbeat.
pub(super) fn claim_renewed(view: &mut View, renewal: &ClaimRenewal) -> Result<(), DecideError> {
    let ClaimRenewal { step, expires_at, details, last_alive_at, cost, headroom } = renewal;
    let Some(mut claim) = view.claim(step)?.cloned() else { return Ok(()) };
    claim.expires_at = *expires_at;
    claim.details = details.clone().or(claim.details);
    claim.last_alive_at = Some(*last_alive_at);
    if let Some(cost) = cost {
        lease::grow(view, step, &mut claim, cost)?;
        // Keep the highest cost: an amount reserved for a call may be spent even if a later
        // heartbeat reports less.
        claim.cost.get_or_insert_default().raise_to(cost);
    }
    if !headroom.is_empty() {
        let was_over_limit = claim.is_over_limit;
        lease::grow(view, step, &mut claim, headroom)?;
        claim.is_over_limit = was_over_limit;
    }
    claim.is_over_limit |= lease::has_ended_above(view, step)?;
    view.put(Key::Claim(step.clone()), Some(Record::Claim(claim)))
}

pub(super) fn step_succeeded(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::StepSucceeded {
        step,
        attempt,
        worker,
        build,
        started_at,
        cost_usd_micros,
        meters,
        checkpoint,
        ..
    } = &event.change
    else {
        return Ok(());
    };
    let at = event.at;
    let (worker, started_at, attempt) = (worker.clone(), *started_at, *attempt);
    let (taken_from, result) = (None, AttemptResult::Succeeded);
    let ran =
        FinishedAttempt { worker, build: build.clone(), started_at, attempt, taken_from, result };
    attempt_ended(view, step, ran, at, &meters.with_usd(*cost_usd_micros))?;
    lease::count_idle(view, checkpoint.is_some())?;
    effects::mark_uncertain(view, step, attempt, at)?;

    view.edit_step(step, |state| state.details = None)?;
    if let Some(name) = checkpoint {
        functions::checkpoint_passed(view, step, name)?;
    }
    settle(view, step, StepStatus::Succeeded { at })
}

pub(super) fn step_failed(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::StepFailed { step, class, message, unattempted, error } = &event.change else {
        return Ok(());
    };
    // Keep the last attempt's failure: it explains the step's failure, and identifies a repeated
    // report. The code that made a call needs its final failure instead.
    if *unattempted && (view.step(step)?.failure.is_none() || view.definition(step)?.call.is_some())
    {
        let (class, message, error, at) = (*class, message.clone(), error.clone(), event.at);
        view.edit_step(step, |state| {
            let attempt = state.attempt;
            let rejection = state.failure.take().and_then(|failure| failure.rejection);
            state.failure =
                Some(Box::new(LastFailure { class, message, rejection, error, attempt, at }));
        })?;
    }
    settle(view, step, StepStatus::Failed { at: event.at, class: Some(*class) })
}

pub(super) fn attempt_failed(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::AttemptFailed {
        step,
        attempt,
        worker,
        build,
        started_at,
        class,
        message,
        error,
        cost_usd_micros,
        meters,
        charged,
        details,
        claimed_by,
        ..
    } = &event.change
    else {
        return Ok(());
    };
    let taken_from = claimed_by.clone();
    let (worker, started_at) = (worker.clone(), *started_at);
    let result = if *charged { AttemptResult::Failed } else { AttemptResult::Uncharged };
    let ran = FinishedAttempt {
        worker,
        build: build.clone(),
        started_at,
        attempt: *attempt,
        taken_from,
        result,
    };
    attempt_ended(view, step, ran, event.at, &meters.with_usd(*cost_usd_micros))?;
    effects::mark_uncertain(view, step, *attempt, event.at)?;
    if error.as_ref().is_some_and(|error| error.is_still_running()) {
        effects::mark_running(view, step, *attempt, true)?;
    }
    let failure = LastFailure {
        class: *class,
        message: message.clone(),
        error: error.clone(),
        rejection: None,
        attempt: *attempt,
        at: event.at,
    };
    view.edit_step(step, |state| {
        state.attempt = attempt.saturating_add(1);
        state.charged += u32::from(*charged);
        state.failure = Some(Box::new(failure));
        state.details = details.clone().or(state.details.take());
    })
}

pub(super) fn late_result_refused(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::LateResultRefused(LateResult { step, attempt, cost_usd_micros, meters, .. }) =
        &event.change
    else {
        return Ok(());
    };
    effects::mark_running(view, step, *attempt, false)?;
    let last = view.step(step)?.last.clone();
    let (cost, counted) =
        (meters.with_usd(*cost_usd_micros), last.map(|last| last.counted).unwrap_or_default());
    lease::correct(view, &counted, &cost)?;
    let known = |sum: u64| sum.saturating_sub(counted.get(USD)).saturating_add(*cost_usd_micros);
    view.edit_header(|header| header.cost_usd_micros = known(header.cost_usd_micros))?;
    view.edit_step(step, |state| {
        state.cost_usd_micros = known(state.cost_usd_micros);
        if let Some(last) = &mut state.last {
            last.late = true;
            last.counted = Amounts::default();
        }
    })
}

/// An attempt that has ended.
struct FinishedAttempt {
    worker: WorkerId,
    build: Build,
    started_at: Time,
    attempt: u32,
    /// The principal that held the claim, if it was revoked.
    taken_from: Option<Principal>,
    result: AttemptResult,
}

/// Removes the claim, and records the attempt and its cost.
fn attempt_ended(
    view: &mut View,
    step: &StepId,
    ran: FinishedAttempt,
    ended_at: Time,
    cost: &Amounts,
) -> Result<(), DecideError> {
    let FinishedAttempt { worker, build, started_at, attempt, taken_from, result } = ran;
    let cost_usd_micros = cost.get(USD);
    let counts = result != AttemptResult::Suspended;
    let gate = view.gate()?;
    let last = LastAttempt {
        worker,
        build,
        started_at,
        ended_at,
        attempt,
        epoch: gate.epoch,
        counted: if taken_from.is_some() { cost.clone() } else { Amounts::default() },
        taken_from,
        late: false,
        after_stop: gate.stop.is_some(),
    };
    lease::settle(view, step, &SpentAttempt { cost, started_at, ended_at, result })?;
    view.put(Key::Claim(step.clone()), None)?;
    view.edit_header(|header| {
        header.attempts += u64::from(counts);
        header.attempts_lost += u64::from(counts && result != AttemptResult::Succeeded);
        header.cost_usd_micros = header.cost_usd_micros.saturating_add(cost_usd_micros);
    })?;
    view.edit_step(step, |state| {
        state.last = Some(last);
        state.attempts += u32::from(counts);
        state.cost_usd_micros = state.cost_usd_micros.saturating_add(cost_usd_micros);
    })
}
