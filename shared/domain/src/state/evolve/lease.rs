//! Applies spending and lease changes.

use crate::amounts::{ATTEMPTS, Amounts, FAILURES, IDLE_STEPS, ONE, SECONDS, USD};
use crate::canonical::digest_of;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::plan::Uses;
use crate::state::event::LeaseChange;
use crate::state::lease::{DeferredStart, Lease, LeaseState, call_digest};
use crate::state::record::{Claim, Key, Record, StepGroup};
use crate::state::view::View;
use crate::time::Time;

/// An ended attempt, as its lease accounts for it.
pub(super) struct SpentAttempt<'a> {
    pub cost: &'a Amounts,
    pub started_at: Time,
    pub ended_at: Time,
    pub result: AttemptResult,
}

/// How an attempt counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptResult {
    Succeeded,
    Failed,
    /// It failed and is not charged.
    Uncharged,
    /// A function was suspended.
    Suspended,
}

/// Starts the lease of a newly submitted task, if it has one.
pub(super) fn begin(view: &mut View, now: Time) -> Result<(), DecideError> {
    let planned = view.meta()?.lease.clone();
    match planned.is_empty() {
        true => Ok(()),
        false => create(view, LeaseState::new(&planned, now)),
    }
}

fn create(view: &mut View, lease: LeaseState) -> Result<(), DecideError> {
    view.edit_gate(|gate| gate.is_leased = true)?;
    view.put(Key::Lease, Some(Record::Lease(Box::new(lease))))
}

pub(super) fn changed(view: &mut View, change: &LeaseChange) -> Result<(), DecideError> {
    let terms: Lease = change.terms.clone();
    if view.lease()?.is_none() {
        let spent = Amounts::of(USD, change.spent_usd_micros);
        return create(view, LeaseState { terms, spent, ..LeaseState::default() });
    }
    view.edit_lease(|lease| {
        lease.terms = terms;
        lease.is_over = false;
    })
}

/// Marks the lease as expired or no longer relevant, and clears its waiting list.
pub(super) fn end(view: &mut View) -> Result<(), DecideError> {
    view.edit_lease(|lease| {
        lease.is_over = true;
        lease.waiting.clear();
        lease.overflow.clear();
    })
}

/// Reactivates the lease of a reopened task.
pub(super) fn reactivate(view: &mut View) -> Result<(), DecideError> {
    view.edit_lease(|lease| lease.is_over = false)
}

pub(super) fn start_deferred(view: &mut View, start: &DeferredStart) -> Result<(), DecideError> {
    let wait = |lease: &mut LeaseState| lease.wait(start.waiting.clone());
    match start.budget == *view.task() {
        true => view.edit_lease(wait),
        false => view.edit_ancestor_lease(&start.budget, wait),
    }
}

/// Reserves a new claim's budget, and wakes the next waiting step, which may fit too.
pub(super) fn reserve(view: &mut View, step: &StepId, claim: &Claim) -> Result<(), DecideError> {
    for (ancestor, reserved) in &claim.reserved_above {
        let task = view.task().clone();
        view.edit_ancestor_lease(ancestor, |lease| {
            lease.below.reserved.add(reserved);
            lease.stop_waiting(Some(&task), step);
            lease.wake_next();
        })?;
    }
    view.edit_lease(|lease| {
        lease.reserved.add(&claim.reserved);
        lease.stop_waiting(None, step);
        lease.wake_next();
    })
}

/// Returns the ancestors on whose budgets the task draws.
fn budgets_above(view: &View) -> Result<Vec<TaskId>, DecideError> {
    let budgets = view.shared_budgets()?.into_iter().filter(|(_, lease)| lease.has_budget());
    Ok(budgets.map(|(task, _)| task.clone()).collect())
}

fn edit_budgets_above(view: &mut View, edit: impl Fn(&mut LeaseState)) -> Result<(), DecideError> {
    budgets_above(view)?.iter().try_for_each(|task| view.edit_ancestor_lease(task, &edit))
}

/// Like [`edit_budgets_above`], without the tenant's. Child tasks draw on that directly, even if
/// they have a fixed share.
fn edit_share_budgets(view: &mut View, edit: impl Fn(&mut LeaseState)) -> Result<(), DecideError> {
    let tenant = view.header()?.tenant_budget.clone();
    let mut budgets = budgets_above(view)?.into_iter().filter(|it| Some(it) != tenant.as_ref());
    budgets.try_for_each(|task| view.edit_ancestor_lease(&task, &edit))
}

/// Returns true if a step's attempt must end because an ancestor's lease has expired.
pub(super) fn has_ended_above(view: &View, step: &StepId) -> Result<bool, DecideError> {
    let has_ended = view.leased_ancestors()?.iter().any(|it| it.1.lease_expired_since().is_some());
    Ok(has_ended && view.definition(step)?.step_group() == StepGroup::Main)
}

/// Raises a running attempt's reservation to at least the cost that it has reported.
pub(super) fn grow(
    view: &mut View,
    step: &StepId,
    claim: &mut Claim,
    cost: &Amounts,
) -> Result<(), DecideError> {
    let mut is_over_limit = false;
    let mut grow = |lease: &LeaseState, reserved: &mut Amounts| {
        let more = lease.not_reserved(reserved, cost);
        is_over_limit |= more.iter().any(|(meter, more)| lease.excess(meter, more).is_some());
        reserved.add(&more);
        more
    };
    view.edit_lease(|lease| {
        let more = grow(lease, &mut claim.reserved);
        lease.reserved.add(&more);
    })?;
    for task in budgets_above(view)? {
        if view.definition(step)?.step_group() == StepGroup::Main {
            view.edit_ancestor_lease(&task, |lease| {
                let more = grow(lease, claim.reserved_above.entry(task.clone()).or_default());
                lease.below.reserved.add(&more);
            })?;
        }
    }
    claim.is_over_limit = is_over_limit;
    Ok(())
}

/// Charges an ended attempt, releases its reservation and wakes the next waiting step.
pub(super) fn settle(
    view: &mut View,
    step: &StepId,
    ran: &SpentAttempt<'_>,
) -> Result<(), DecideError> {
    let claimed = view.claim(step)?.map(|it| (it.reserved.clone(), it.reserved_above.clone()));
    let (reserved, mut above) = claimed.unwrap_or_default();
    for task in budgets_above(view)? {
        above.entry(task).or_default();
    }
    if view.lease()?.is_none() && above.is_empty() {
        return Ok(());
    }
    let mut spent = ran.cost.clone();
    spent.set(SECONDS, ran.ended_at.since(ran.started_at).0 * 1_000);
    match ran.result {
        AttemptResult::Succeeded => spent.set(ATTEMPTS, ONE),
        AttemptResult::Failed => {
            spent.set(ATTEMPTS, ONE);
            spent.set(FAILURES, ONE);
        }
        AttemptResult::Uncharged | AttemptResult::Suspended => {}
    }
    if view.step(step)?.function.is_some() {
        // The calls of a function are counted in its place.
        spent.set(SECONDS, 0);
        spent.set(ATTEMPTS, 0);
    }
    for (task, reserved) in &above {
        view.edit_ancestor_lease(task, |lease| {
            lease.below.settle(reserved, &spent);
            lease.wake_next();
        })?;
    }
    view.edit_lease(|lease| {
        lease.settle(&reserved, &spent);
        lease.wake_next();
    })
}

/// Replaces the cost that was counted for an attempt with the cost reported later.
pub(super) fn correct(
    view: &mut View,
    counted: &Amounts,
    cost: &Amounts,
) -> Result<(), DecideError> {
    edit_budgets_above(view, |lease| {
        lease.below.spent.subtract(counted);
        lease.below.spent.add(cost);
    })?;
    view.edit_lease(|lease| {
        lease.spent.subtract(counted);
        lease.spent.add(cost);
    })
}

/// Counts a success without a checkpoint as an idle step. A checkpoint resets the count.
pub(super) fn count_idle(view: &mut View, has_checkpoint: bool) -> Result<(), DecideError> {
    view.edit_lease(|lease| match has_checkpoint {
        true => lease.spent.set(IDLE_STEPS, 0),
        false => lease.spent.add(&Amounts::of(IDLE_STEPS, ONE)),
    })
}

/// Counts a step's call towards the `repeats` limit.
pub(super) fn count_call(
    view: &mut View,
    step: &StepId,
    input_sha256: Option<&str>,
) -> Result<(), DecideError> {
    let plan = &view.definition(step)?.plan;
    let Uses::Handler(handler) = &plan.uses else { return Ok(()) };
    let fingerprint = view.definition(step)?.call.as_ref().map(|call| call.fingerprint.as_str());
    let input_sha256 =
        fingerprint.or(input_sha256).map_or_else(|| digest_of(&plan.with), str::to_owned);
    let call = call_digest(handler.as_str(), &input_sha256);
    view.edit_lease(|lease| lease.count_call(&call))
}

/// Reserves the fixed shares of a step's child tasks.
pub(super) fn allocate_shares(
    view: &mut View,
    share: &Amounts,
    tasks: u32,
) -> Result<(), DecideError> {
    let all = share.times(tasks);
    if !all.is_empty() {
        edit_share_budgets(view, |lease| lease.below.reserved.add(&all))?;
        edit_leases_above(view, |lease| lease.below.shares.add(&all))?;
    }
    view.edit_lease(|lease| lease.reserved_below.add(&all))
}

/// Child tasks have ended after spending this. The rest of a fixed share is free again.
pub(super) fn reclaim_shares(
    view: &mut View,
    share: &Amounts,
    tasks: u32,
    spent: &Amounts,
) -> Result<(), DecideError> {
    let all = share.times(tasks);
    if !share.is_empty() {
        settle_shares_above(view, &all, spent)?;
    }
    view.edit_lease(|lease| {
        lease.reserved_below.subtract(&all);
        if share.is_empty() {
            lease.below.spent.subtract(spent); // counted attempt by attempt until now
        }
        lease.spent.add(spent);
        lease.wake_next();
    })
}

/// Charges the shares that a task and its descendants have set aside to the budgets that it leaves.
/// Nothing would release them there afterwards.
pub(super) fn charge_shares_above(view: &mut View) -> Result<(), DecideError> {
    let Some(lease) = view.lease()? else { return Ok(()) };
    let mut shares = lease.reserved_below.clone();
    shares.add(&lease.below.shares);
    if shares.is_empty() {
        return Ok(());
    }
    edit_leases_above(view, |lease| {
        lease.below.shares.subtract(&shares);
        if lease.has_budget() {
            lease.below.settle(&shares, &shares);
            lease.wake_next();
        }
    })
}

fn settle_shares_above(view: &mut View, all: &Amounts, spent: &Amounts) -> Result<(), DecideError> {
    edit_leases_above(view, |lease| lease.below.shares.subtract(all))?;
    edit_share_budgets(view, |lease| {
        lease.below.settle(all, spent);
        lease.wake_next();
    })
}

/// Edits the leases of the task's ancestors, including those without a budget.
fn edit_leases_above(view: &mut View, edit: impl Fn(&mut LeaseState)) -> Result<(), DecideError> {
    let tasks = Vec::from_iter(view.ancestor_leases()?.into_iter().map(|(task, _)| task.clone()));
    tasks.iter().try_for_each(|task| view.edit_ancestor_lease(task, &edit))
}
