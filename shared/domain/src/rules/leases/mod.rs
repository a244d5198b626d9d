//! Enforces and changes leases. Undo and `finally` steps are exempt.
//!
//! Steps of a child task are also subject to the leases of its ancestors.

pub mod headroom;
pub(crate) mod restricted;
pub(crate) mod shares;
pub(crate) mod tenants;

use std::collections::{BTreeMap, BTreeSet};

use super::stop;
use super::stop::pause;
use crate::amounts::{Amounts, ONE, SECONDS};
use crate::error::{CommandRejection, DecideError};
use crate::ids::{Meter, StepId, TaskId};
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::ceiling::Ceiling;
use crate::state::event::{Change, LeaseChange, LineageChange};
use crate::state::hold::{Answer, HeldLimit, Hold, HoldReason};
use crate::state::lease::{
    Allowance, DeferredStart, Excess, Lease, LeaseState, Limit, LimitAction, Shortfall,
    WaitingStep, is_shared,
};
use crate::state::outcome::truncate;
use crate::state::record::{Definition, Key, Phase, StepGroup, StepState, StopMode};
use crate::state::view::{Attempt, View};
use crate::time::{Span, Time};

/// The kinds of change to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseAction {
    /// Widen or extend the lease.
    Renew,
    /// Restrict the lease.
    Narrow,
    /// End the lease immediately.
    Revoke,
}

/// A request to change a task's lease.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseRequest {
    pub action: LeaseAction,
    /// The new terms. Omitted terms are unchanged.
    pub terms: Lease,
    /// The caller's ceiling.
    pub ceiling: Ceiling,
    pub reason: Option<String>,
}

/// The reservations and limits with which an attempt starts.
#[derive(Clone, Debug, Default)]
pub(super) struct StartPermit {
    /// Its reservation in the task's own budget.
    pub reserved: Amounts,
    /// Its reservations in the budgets of ancestors.
    pub reserved_above: BTreeMap<TaskId, Amounts>,
    /// The time by which the attempt must end.
    pub ends_at: Option<Time>,
    /// The meters that are limited.
    pub limited: Vec<Meter>,
}

/// Returns the permit for an attempt, or the decision that applies if it cannot start.
pub(super) fn permit_start(
    view: &View,
    definition: &Definition,
    state: &StepState,
    given: &DecisionContext,
) -> Result<Result<StartPermit, Decision>, DecideError> {
    let (leases, step) = (leases_of_step(view, definition)?, &definition.plan.id);
    let has_ended = |lease: &LeaseState| lease.terms.ends_at.is_some_and(|at| at <= given.now);
    if let Some((task, lease)) = leases.iter().find(|(_, lease)| has_ended(lease)) {
        if *task == view.task() {
            return Ok(Err(Change::TaskHeld { hold: expired_hold(lease, given) }.into()));
        }
        let why = "belongs to a task whose parent's lease has ended";
        let rejection = CommandRejection::NotClaimable { step: step.clone(), why };
        return refer_to_ancestor(view, task, rejection).map(Err);
    }
    if let Some(held) = forbidden(view, definition, given)? {
        return Ok(Err(held.into()));
    }
    let leases = budgets_of_step(view, definition)?;
    let limits = leases.iter().flat_map(|(_, lease)| &lease.terms.limits);
    let limits = limits.filter(|(_, limit)| limit.limit.or(limit.ask).is_some());
    let limited = Vec::from_iter(BTreeSet::from_iter(limits.map(|(meter, _)| meter.clone())));
    let mut granted = Vec::new();
    for (budget, lease) in leases {
        let (budget, task, step) = (budget.clone(), view.task().clone(), step.clone());
        let applies = |meter: &str| budget == task || is_shared(meter);
        match lease.allowance_of(&definition.plan.need(), applies) {
            // A function reserves nothing, or it would starve its calls. Once it has made one, it
            // may also resume without budget, since it may only have to return.
            Allowance::Granted(_) | Allowance::Wait(_) if definition.plan.function => {}
            Allowance::Exceeded(_) if definition.plan.function && state.function.is_some() => {}
            Allowance::Granted(reserved) => granted.push((budget, lease, reserved)),
            Allowance::Wait(_) => {
                let (task, queue) =
                    ((task != budget).then_some(task), definition.plan.queue.clone());
                let waiting = WaitingStep { task, step, queue, attempt: state.attempt };
                return Ok(Err(Change::StartDeferred(DeferredStart { budget, waiting }).into()));
            }
            Allowance::Exceeded(excess) => {
                let shortfall =
                    Shortfall { budget, task, step, excess: *excess, is_running: false };
                return exhausted(view, &shortfall, given).map(Err);
            }
        }
    }
    Ok(Ok(StartPermit { limited, ..permit(view.task(), &granted, given.now) }))
}

/// Combines the amounts that several leases grant. An attempt without an estimate cannot spend more
/// than the tightest one allows, so it reserves no more in the others.
fn permit(task: &TaskId, granted: &[(TaskId, &LeaseState, Amounts)], now: Time) -> StartPermit {
    let least = |meter: &str| granted.iter().map(|it| it.2.get(meter)).filter(|it| *it > 0).min();
    let out_of_time = least(SECONDS).map(|micros| now.after(Span(micros / 1_000)));
    let ends_at = granted.iter().filter_map(|it| it.1.terms.ends_at).chain(out_of_time).min();
    let mut permit = StartPermit { ends_at, ..StartPermit::default() };
    for (budget, lease, most) in granted {
        let mut reserved = Amounts::default();
        most.iter().for_each(|(meter, most)| reserved.set(meter, least(meter).unwrap_or(most)));
        if budget == task {
            permit.reserved = reserved;
        } else if lease.has_budget() {
            permit.reserved_above.insert(budget.clone(), reserved);
        }
    }
    permit
}

/// Rejects a command, so that the ancestor that owns the lease can request an extension. An
/// ancestor that is ending cannot, so the task fails instead of waiting forever.
fn refer_to_ancestor(
    view: &View,
    ancestor: &TaskId,
    rejection: CommandRejection,
) -> Result<Decision, DecideError> {
    let is_ending =
        view.leased_ancestors()?.iter().any(|(it, gate)| *it == ancestor && gate.closed);
    if !is_ending || view.header()?.phase != Phase::Main {
        return Err(rejection.into());
    }
    let reason = format!("the lease of task {ancestor} is exhausted, and that task is ending");
    Ok(Change::TaskFailing { reason }.into())
}

/// Handles an attempt that does not fit into a budget. The task that owns the limit is held only
/// once, however many of its descendants run short.
pub(super) fn exhausted(
    view: &View,
    shortfall: &Shortfall,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let Shortfall { budget, task, step, excess, is_running } = shortfall;
    if view.header()?.other_budgets().any(|it| it == budget) {
        return exhausted_elsewhere(view, shortfall, given);
    }
    if budget != view.task() {
        let rejection = CommandRejection::BudgetExhausted(Box::new(shortfall.clone()));
        return refer_to_ancestor(view, budget, rejection);
    }
    let limit = view.lease()?.and_then(|lease| lease.terms.limits.get(&excess.meter));
    let is_held = view.gate()?.holds.iter().any(|hold| hold.reason == HoldReason::Limit);
    if is_held || limit != Some(&excess.limit) || view.header()?.phase != Phase::Main {
        return Ok(Decision::unchanged());
    }
    let mut changes = at_limit(view, excess, shortfall.message(), given)?;
    if *is_running
        && let [Change::TaskHeld { hold: Hold { limit: Some(limit), .. } }] = changes.as_mut_slice()
    {
        limit.asked_by = Some(step.clone());
        limit.asked_in = (task != budget).then(|| task.clone());
    }
    Ok(changes.into())
}

/// Holds a task that has used up the budget of a task that it does not report to, and which may
/// have ended. A `grant` gives it a budget of its own, or raises that of its conversation.
fn exhausted_elsewhere(
    view: &View,
    shortfall: &Shortfall,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let is_held = view.gate()?.holds.iter().any(|hold| hold.reason == HoldReason::Limit);
    if is_held || view.header()?.phase != Phase::Main {
        return Ok(Decision::unchanged());
    }
    let Shortfall { budget, step, excess, .. } = shortfall;
    let of_conversation = view.header()?.lineage().conversation_budget.as_ref() == Some(budget);
    let tenant = view.meta()?.submitted_by.tenant().filter(|tenant| tenant.id() == *budget);
    let message = match &tenant {
        Some(tenant) => tenants::message(tenant, step, excess),
        None if of_conversation => excess.conversation_message(step),
        None => excess.message(&format!(
            "step `{step}` has used up the budget that it shares with task {budget}"
        )),
    };
    let mut changes = at_limit(view, excess, message, given)?;
    if let [Change::TaskHeld { hold: Hold { limit: Some(limit), .. } }] = changes.as_mut_slice() {
        limit.of_conversation = of_conversation;
        limit.of_tenant = tenant.is_some();
        let is_shared = of_conversation || limit.of_tenant;
        limit.asked_by = (is_shared && shortfall.is_running).then(|| step.clone());
    }
    Ok(changes.into())
}

/// Returns the leases whose limits a step draws on, that of its own task first.
fn budgets_of_step<'v>(
    view: &'v View,
    definition: &Definition,
) -> Result<Vec<(&'v TaskId, &'v LeaseState)>, DecideError> {
    if definition.step_group() != StepGroup::Main {
        return Ok(Vec::new());
    }
    let own = view.lease()?.map(|lease| (view.task(), lease));
    Ok(own.into_iter().chain(view.shared_budgets()?).collect())
}

/// Returns all leases that apply to a step, that of its own task first.
pub(super) fn leases_of_step<'v>(
    view: &'v View,
    definition: &Definition,
) -> Result<Vec<(&'v TaskId, &'v LeaseState)>, DecideError> {
    match definition.step_group() {
        StepGroup::Main => view.leases(),
        StepGroup::Undo | StepGroup::Finally => Ok(Vec::new()),
    }
}

/// Returns true if a step's leases list the tools that they allow.
pub fn restricts_tools(view: &View, step: &StepId) -> Result<bool, DecideError> {
    let leases = leases_of_step(view, view.definition(step)?)?;
    Ok(leases.iter().any(|(_, lease)| lease.terms.tools.is_some()))
}

/// Holds a step that its leases do not allow.
pub(super) fn forbidden(
    view: &View,
    definition: &Definition,
    given: &DecisionContext,
) -> Result<Option<Change>, DecideError> {
    let leases = leases_of_step(view, definition)?;
    Ok(leases.iter().find_map(|(_, lease)| lease.terms.violation(&definition.plan)).map(|what| {
        let hold = Hold::new(HoldReason::Lease, format!("it needs {what}"), given.now);
        Change::StepHeld { step: definition.plan.id.clone(), hold }
    }))
}

/// Returns the changes that apply if a step's call would exceed the `repeats` limit.
pub(super) fn repeat_limit_changes(
    view: &View,
    definition: &Definition,
    call: &str,
    given: &DecisionContext,
) -> Result<Option<Vec<Change>>, DecideError> {
    let lease = view.lease()?.filter(|_| definition.step_group() == StepGroup::Main);
    let excess = lease.and_then(|lease| lease.repeats_exceeded(call));
    excess.map(|excess| step_at_limit(view, &excess, &definition.plan.id, given)).transpose()
}

/// Reserves an attempt's upcoming cost, or applies the limit that it would exceed.
pub(super) fn reserve(
    view: &View,
    at: &Attempt,
    cost: &Amounts,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (claim, nothing) = (running::held_claim(view, at)?, Amounts::default());
    for (budget, lease) in budgets_of_step(view, view.definition(&at.step)?)? {
        let reserved = match budget == view.task() {
            true => &claim.reserved,
            false => claim.reserved_above.get(budget).unwrap_or(&nothing),
        };
        let missing = lease.not_reserved(reserved, cost);
        let Some(excess) = missing.iter().find_map(|(meter, more)| lease.excess(meter, more))
        else {
            continue;
        };
        if excess.would_fit(cost.get(excess.meter.as_str())) {
            return Ok(Decision::unchanged());
        }
        let (budget, task, step) = (budget.clone(), view.task().clone(), at.step.clone());
        return exhausted(view, &Shortfall { budget, task, step, excess, is_running: true }, given);
    }
    running::renew(view, at, None, true, Some(cost.clone()), given)
}

/// Releases the budget hold that a step caused, once the step has succeeded without that budget.
pub(super) fn withdraw_budget_hold(
    view: &View,
    step: &StepId,
) -> Result<Option<Change>, DecideError> {
    withdraw_budget_hold_of(view, None, step)
}

/// Like [`withdraw_budget_hold`], for a step that may belong to a descendant.
pub(super) fn withdraw_budget_hold_of(
    view: &View,
    task: Option<&TaskId>,
    step: &StepId,
) -> Result<Option<Change>, DecideError> {
    let is_asker =
        |it: &HeldLimit| it.asked_by.as_ref() == Some(step) && it.asked_in.as_ref() == task;
    let is_own = |hold: &Hold| hold.limit.as_ref().is_some_and(is_asker);
    let own = view.gate()?.holds.into_iter().find(is_own);
    Ok(own.map(|hold| Change::TaskReleased { reason: hold.reason, by: hold.by }))
}

fn does_not_start(step: &StepId) -> String {
    format!("step `{step}` cannot start")
}

/// Like [`at_limit`], but holds the step instead of the task.
fn step_at_limit(
    view: &View,
    excess: &Excess,
    step: &StepId,
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    let mut changes = at_limit(view, excess, excess.message(&does_not_start(step)), given)?;
    if let [Change::TaskHeld { hold }] = changes.as_slice() {
        changes = vec![Change::StepHeld { step: step.clone(), hold: hold.clone() }];
    }
    Ok(changes)
}

/// Applies the action of an exceeded limit: hold, fail or cancel the task.
fn at_limit(
    view: &View,
    excess: &Excess,
    message: String,
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    let limit = HeldLimit {
        meter: excess.meter.clone(),
        needed: excess.needed,
        asked_by: None,
        asked_in: None,
        of_conversation: false,
        of_tenant: false,
    };
    let hold = Hold { limit: Some(limit), ..Hold::new(HoldReason::Limit, message, given.now) };
    Ok(match excess.limit.then.unwrap_or_default() {
        LimitAction::Fail if !excess.asks => vec![Change::TaskFailing { reason: hold.message }],
        LimitAction::Stop if !excess.asks => {
            stop::decide(view, Some(hold.message), StopMode::Halt)?.changes
        }
        LimitAction::Pause | LimitAction::Fail | LimitAction::Stop => {
            vec![Change::TaskHeld { hold }]
        }
    })
}

fn expired_hold(lease: &LeaseState, given: &DecisionContext) -> Hold {
    let at = lease.terms.ends_at.unwrap_or(given.now).rfc3339();
    Hold::new(HoldReason::LeaseExpired, format!("its lease ended at {at}"), given.now)
}

/// Holds the task if its lease has expired.
pub(super) fn expire(view: &View, given: &DecisionContext) -> Result<Decision, DecideError> {
    let lease = view.lease()?.filter(|lease| lease.strikes_at().is_some_and(|at| at <= given.now));
    let lease = lease.filter(|_| view.header().is_ok_and(|header| header.phase == Phase::Main));
    Ok(match lease {
        Some(lease) => Change::TaskHeld { hold: expired_hold(lease, given) }.into(),
        None => Decision::unchanged(),
    })
}

/// Returns true if a step's attempts must end because one of its leases has expired.
pub(super) fn has_expired(
    view: &View,
    definition: &Definition,
    now: Time,
) -> Result<bool, DecideError> {
    let ended = |lease: &LeaseState| lease.terms.ends_at.is_some_and(|at| at <= now);
    let is_over = leases_of_step(view, definition)?.iter().any(|(_, lease)| ended(lease));
    Ok(is_over && view.header()?.phase == Phase::Main)
}

/// Widens the lease just enough to resolve a hold.
pub(super) fn grant(
    view: &View,
    step: Option<&StepId>,
    hold: &Hold,
    given: &DecisionContext,
) -> Result<Change, DecideError> {
    let refuse = |why: &str| {
        let (answer, why) = (Answer::Grant, why.to_owned());
        Err(CommandRejection::AnswerNotApplicable { answer, why }.into())
    };
    view.require([Key::Meta])?;
    let mut terms = view.lease()?.map(|lease| lease.terms.clone()).unwrap_or_default();
    let above = view.ancestor_leases()?;
    match (&hold.limit, step) {
        (Some(held), _) if held.of_tenant => return refuse(&hold.message),
        (Some(held), _) if held.of_conversation => {
            let mailbox = view.header()?.lineage().conversation_budget.as_ref();
            let budget = view.shared_budgets()?.into_iter().find(|(it, _)| Some(*it) == mailbox);
            let budget = budget.and_then(|(_, it)| it.terms.limits.get(&held.meter));
            let limit = budget.copied().unwrap_or_default().granted(held.needed);
            return Ok(LineageChange::ConversationBudgetRaised {
                meter: held.meter.clone(),
                limit,
            }
            .into());
        }
        (Some(held), _) => {
            let limit = terms.limits.get(&held.meter).copied().unwrap_or_default();
            terms.limits.insert(held.meter.clone(), limit.granted(held.needed));
            adopt_shared_limits(view, &mut terms)?;
        }
        (None, Some(step)) => {
            let plan = &view.definition(step)?.plan;
            if let Some((task, _)) = above.iter().find(|it| it.1.terms.violation(plan).is_some()) {
                return refuse(&format!(
                    "the lease of parent task {task} does not allow this step; widen it first \
                     with `standfast lease renew {task}`"
                ));
            }
            terms.allow(plan);
        }
        (None, None) if let Some(name) = &hold.source => {
            if let Some((task, _)) = above.iter().find(|it| !it.1.terms.allows_source(name)) {
                return refuse(&format!(
                    "the lease of parent task {task} does not allow this source; widen it first \
                     with `standfast lease renew {task}`"
                ));
            }
            terms.data.iter_mut().for_each(|data| data.0.extend([name.clone()]));
        }
        (None, None) => terms.ends_at = terms.span.map(|span| given.now.after(span)),
    }
    // The ancestors' leases were checked against the ceiling, and still bound this one.
    if above.is_empty()
        && let Some(fault) = view.meta()?.ceiling.lease_violations(&terms).first()
    {
        return refuse(&fault.message);
    }
    changed(view, terms, None)
}

/// Bounds every meter of the shared budgets that a task leaves: by what it has spent, and what a
/// `grant` would add to that budget.
fn adopt_shared_limits(view: &View, terms: &mut Lease) -> Result<(), DecideError> {
    let others = &view.header()?.lineage().budgets;
    let shared = view.shared_budgets()?.into_iter().filter(|(task, _)| others.contains(task));
    let limits = shared.flat_map(|(_, lease)| &lease.terms.limits);
    for (meter, it) in limits.filter(|(_, it)| it.limit.or(it.ask).is_some()) {
        let spent = view.lease()?.map_or(0, |lease| lease.total_spent(meter.as_str()));
        let (most, own) = (spent + it.grants.max(ONE), terms.limits.get(meter).copied());
        let own = own.unwrap_or_default();
        if is_shared(meter.as_str()) && own.limit.is_none_or(|own| own > most) {
            terms.limits.insert(meter.clone(), Limit { limit: Some(most), ask: own.ask, ..*it });
        }
    }
    Ok(())
}

/// Stops drawing on the budgets of other tasks, because an operator has set the task's own limits.
pub(super) fn leave_other_budgets(view: &View) -> Result<Option<Change>, DecideError> {
    let has_others = !view.header()?.lineage().budgets.is_empty();
    Ok(has_others.then(|| LineageChange::LeftBudgets.into()))
}

pub(super) fn changed(
    view: &View,
    terms: Lease,
    reason: Option<String>,
) -> Result<Change, DecideError> {
    let spent_usd_micros = if view.lease()?.is_none() { view.header()?.cost_usd_micros } else { 0 };
    Ok(Change::LeaseChanged(LeaseChange { terms, spent_usd_micros, reason }))
}

/// Changes a task's lease, or creates one if it has none.
pub(super) fn change(
    view: &View,
    wanted: &LeaseRequest,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    // The child tasks for which an ending task waits may need a wider lease to finish.
    if wanted.action != LeaseAction::Renew || view.header()?.children_open == 0 {
        pause::require_live(view)?;
    }
    let (current, is_over) = match view.lease()? {
        Some(lease) => (lease.terms.clone(), lease.is_over),
        None => (Lease::default(), false),
    };
    let refuse = |why: String| Err(CommandRejection::LeaseRefused(why).into());
    let mut terms = merged(&current, &wanted.terms, given.now);
    let reason = wanted.reason.as_ref().map(|reason| truncate(reason, stop::NOTE_BYTES_MAX));
    if wanted.action == LeaseAction::Revoke {
        if !wanted.terms.is_empty() {
            return refuse("`revoke` takes no terms; use `narrow` to change them".to_owned());
        }
        if is_over {
            return Ok(Decision::unchanged());
        }
        terms.ends_at = Some(given.now);
        let why = reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
        let message = format!("its lease was revoked by {}{why}", given.actor);
        let hold = Hold::new(HoldReason::LeaseExpired, message, given.now);
        let changed = changed(view, terms, reason)?;
        return Ok(vec![changed, Change::TaskHeld { hold }].into());
    }
    if wanted.action == LeaseAction::Narrow
        && let Some(what) = terms.beyond(&current)
    {
        return refuse(format!("this would widen `{what}`; renew the lease instead"));
    }
    if let Some(fault) = wanted.ceiling.lease_violations(&terms).into_iter().next() {
        return refuse(format!("{}: {}", fault.pointer, fault.message));
    }
    if is_over && terms.ends_at.is_some_and(|at| at <= given.now) {
        return refuse("it has ended; specify a duration for the renewal".to_owned());
    }
    let holds = view.gate()?.holds.into_iter().filter(|hold| match hold.reason {
        HoldReason::LeaseExpired => wanted.action == LeaseAction::Renew,
        HoldReason::LeaseData => hold.source.as_ref().is_some_and(|it| terms.allows_source(it)),
        HoldReason::Limit => hold
            .limit
            .as_ref()
            .is_some_and(|held| terms.limits.get(&held.meter) != current.limits.get(&held.meter)),
        _ => false,
    });
    let released: Vec<Change> =
        holds.map(|hold| Change::TaskReleased { reason: hold.reason, by: hold.by }).collect();
    if terms == current && released.is_empty() {
        return Ok(Decision::unchanged());
    }
    let is_raised = wanted.action == LeaseAction::Renew && terms.limits != current.limits;
    let left = leave_other_budgets(view)?.filter(|_| is_raised);
    let changed = changed(view, terms, reason)?;
    Ok(std::iter::once(changed).chain(left).chain(released).collect::<Vec<_>>().into())
}

/// Merges new terms into the current ones.
fn merged(current: &Lease, wanted: &Lease, now: Time) -> Lease {
    let mut limits = current.limits.clone();
    for (meter, limit) in &wanted.limits {
        let own = limits.entry(meter.clone()).or_default();
        *own = own.changed_by(*limit);
    }
    Lease {
        span: wanted.span.or(current.span),
        ends_at: wanted.span.map(|span| now.after(span)).or(current.ends_at),
        tools: wanted.tools.clone().or_else(|| current.tools.clone()),
        effects: wanted.effects.clone().or_else(|| current.effects.clone()),
        limits,
        data: wanted.data.clone().or_else(|| current.data.clone()),
        standing: wanted.standing.clone().or_else(|| current.standing.clone()),
    }
}

/// Limits a task that leaves a shared budget to the amounts it has already drawn.
pub(super) fn leave_budgets(view: &View) -> Result<Option<Change>, DecideError> {
    let above = view.ancestor_leases()?;
    if above.is_empty() || view.header()?.phase != Phase::Main {
        return Ok(None);
    }
    let own = view.lease()?.cloned().unwrap_or_default();
    let meters = own.terms.limits.keys();
    let drawn = meters.map(|meter| (meter.clone(), own.total_spent(meter.as_str()))).collect();
    let terms = above.iter().fold(own.terms, |own, it| own.within(&it.1.terms, Some(&drawn)));
    changed(view, terms, Some("detached from its parent's budget".to_owned())).map(Some)
}
