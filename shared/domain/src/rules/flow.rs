//! Flow control within a task: steps that wait for a limit, and delayed starts.
//!
//! A claim of a limited step needs a permit for the step's current turn. The commands here end
//! that turn, so a permit that they revoke can never be used, however late its claim arrives.

use super::attempts::end_attempt;
use super::once::{self, OnceOutcome};
use super::stop;
use crate::error::{CommandRejection, DecideError};
use crate::flow::once::OnceTicket;
use crate::flow::{LimitId, LimitKind, Permit, PermitRequest, Slot, TaskPermit, Ticket};
use crate::ids::{Principal, StepId, TaskId};
use crate::rules::decision::{Decision, DecisionContext, step_keys};
use crate::rules::steps::transitions;
use crate::state::event::{Change, Throttling};
use crate::state::outcome::FailureClass;
use crate::state::record::{Definition, Key, StepState, StepStatus, StopMode};
use crate::state::view::View;

/// A command of flow control. All are idempotent.
#[derive(Clone, Debug, PartialEq)]
pub enum FlowCommand {
    /// Takes a step out of its queue, because a limit has queued it.
    Throttle(Ticket, LimitId),
    /// Returns a step to its queue and revokes its permits, unless it has been claimed.
    Unthrottle(Ticket),
    /// Fails a step whose limits cannot be evaluated.
    FailLimits(Ticket, String),
    /// Releases the first steps of a task, if its start time has come.
    Start,
    /// Cancels a task that has not released its first steps, in favour of this one.
    Withdraw(TaskId),
    /// Settles or holds a step that cannot acquire its `once` key.
    Once(OnceTicket, OnceOutcome),
}

/// Returns true for a step with limits or `once` that is ready, and neither claimed nor throttled.
pub fn needs_permit(view: &View, step: &StepId) -> bool {
    let is_ready = |state: &StepState| {
        matches!(state.status, StepStatus::Ready { .. }) && state.throttled_by().is_none()
    };
    view.definition(step).is_ok_and(|it| !it.plan.limits.is_empty() || it.plan.once().is_some())
        && view.step(step).is_ok_and(|state| is_ready(&state))
        && view.claim(step).is_ok_and(|claim| claim.is_none())
}

/// Rejects the claim of a limited step, unless it has a valid permit.
pub(super) fn require_permit(
    view: &View,
    definition: &Definition,
    state: &StepState,
    permit: Option<&Permit>,
) -> Result<(), DecideError> {
    let (header, step) = (view.header()?, definition.plan.id.clone());
    let is_valid = |permit: &Permit| (permit.attempt, permit.turn) == (state.attempt, state.turn());
    if state.throttled_by().is_some() || permit.is_some_and(|permit| !is_valid(permit)) {
        return Err(CommandRejection::Throttled(step).into());
    }
    let own = header.permit(&step);
    let has_passed = own.is_some_and(|it| it.round == Some(state.round));
    if permit.is_some() || has_passed || definition.plan.limits.is_empty() {
        return Ok(());
    }
    let flow = state.flow.as_deref().cloned().unwrap_or_default();
    let request = PermitRequest {
        ticket: ticket(view, definition, state)?,
        held: own.iter().flat_map(|it| &it.slots).map(|slot| slot.limit.clone()).collect(),
        may_borrow: header.is_child || header.slots().next().is_some(),
        rank: flow.rank,
        resumed_by: flow.resumed_by,
        limits: Ok(Vec::new()),
    };
    Err(CommandRejection::PermitRequired(Box::new(request)).into())
}

fn ticket(view: &View, definition: &Definition, state: &StepState) -> Result<Ticket, DecideError> {
    let chain = view.header()?.lineage().chain.as_ref().filter(|_| definition.plan.function);
    Ok(Ticket {
        task: view.task().clone(),
        step: definition.plan.id.clone(),
        attempt: state.attempt,
        turn: state.turn(),
        chain: chain.map(|chain| chain.first.clone()),
    })
}

/// Returns the change with which a task keeps the permit of a function's claim.
pub(super) fn keep_permit(
    view: &View,
    function: &Definition,
    state: &StepState,
    permit: &Permit,
) -> Result<Change, DecideError> {
    view.require([Key::Meta, Key::Order(0)])?;
    let (step, ticket) = (function.plan.id.clone(), ticket(view, function, state)?);
    let held = view.header()?.permit(&step).map_or(&[][..], |it| &it.slots);
    let slot = |limit: &LimitId| {
        let kept = held.iter().find(|slot| slot.limit == *limit).cloned();
        kept.unwrap_or_else(|| Slot { limit: limit.clone(), ticket: ticket.clone() })
    };
    let slots = permit.limits.iter().filter(|it| it.kind == LimitKind::Concurrency).map(slot);
    let finally = &view.meta()?.finally;
    let planned = view.names(&Key::Order(0))?.iter().filter(|it| !finally.contains(it));
    let is_whole_task = planned.eq([&step]);
    let (round, slots) = (Some(state.round), slots.collect());
    Ok(Change::LimitsPassed(TaskPermit { step, round, is_whole_task, slots }))
}

/// What waits for a step: slots of its own task, and the step that runs that task.
pub struct Waiting {
    pub slots: Vec<Slot>,
    pub parent: Option<(TaskId, StepId)>,
}

/// Returns the slots that a task cannot free before one of its steps has settled.
pub fn waiting_for(view: &View, step: &StepId) -> Result<Waiting, DecideError> {
    view.require([Key::Header, Key::Meta, Key::Definition(step.clone())])?;
    let (header, caller) = (view.header()?, view.definition(step)?.called_by());
    let waits =
        |it: &&TaskPermit| it.step != *step && (it.is_whole_task || caller == Some(&it.step));
    let parent = view.meta()?.parent.as_ref().filter(|_| header.is_child);
    Ok(Waiting {
        slots: header.permits.iter().filter(waits).flat_map(|it| it.slots.clone()).collect(),
        parent: parent.map(|link| (link.parent().clone(), link.position.step.clone())),
    })
}

pub(super) fn decide(
    view: &View,
    command: &FlowCommand,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate])?;
    let start_at = view.header()?.pending_start();
    match command {
        FlowCommand::Throttle(ticket, limit)
            if is_current(view, ticket)? && view.step(&ticket.step)?.throttled_by().is_none() =>
        {
            let (step, limit) = (ticket.step.clone(), Some(limit.clone()));
            Ok(Change::StepThrottled(Throttling { step, limit }).into())
        }
        FlowCommand::Unthrottle(ticket) if is_current(view, ticket)? => {
            let limit = view.step(&ticket.step)?.throttled_by().cloned();
            Ok(Change::StepUnthrottled(Throttling { step: ticket.step.clone(), limit }).into())
        }
        FlowCommand::FailLimits(ticket, message) if is_current(view, ticket)? => {
            let (definition, state) = (view.definition(&ticket.step)?, view.step(&ticket.step)?);
            let class = FailureClass::Permanent;
            end_attempt::fail_permanently(view, definition, &state, class, message, given)
        }
        FlowCommand::Start if is_expired(view, given)? => expire(view, given),
        FlowCommand::Start if start_at.is_some_and(|at| at <= given.now) => {
            Ok(Change::StartReached.into())
        }
        FlowCommand::Withdraw(other) if start_at.is_some() => {
            stop::decide(view, Some(format!("superseded by task {other}")), StopMode::Halt)
        }
        FlowCommand::Once(ticket, outcome) => once::decide(view, ticket, outcome, given),
        FlowCommand::Throttle(..)
        | FlowCommand::Unthrottle(_)
        | FlowCommand::FailLimits(..)
        | FlowCommand::Start
        | FlowCommand::Withdraw(_) => Ok(Decision::unchanged()),
    }
}

/// Returns true if the ticket's step is still waiting to be claimed in that turn.
fn is_current(view: &View, ticket: &Ticket) -> Result<bool, DecideError> {
    view.require(step_keys(&ticket.step))?;
    let state = view.step(&ticket.step)?;
    Ok(transitions::may_progress(&view.header()?.phase, view.definition(&ticket.step)?)
        && matches!(state.status, StepStatus::Ready { .. })
        && (state.attempt, state.turn()) == (ticket.attempt, ticket.turn)
        && view.claim(&ticket.step)?.is_none())
}

/// Returns true if the task has missed its `start.expires`.
pub(super) fn is_expired(view: &View, given: &DecisionContext) -> Result<bool, DecideError> {
    Ok(view.header()?.expires_at().is_some_and(|at| at <= given.now))
}

/// Cancels a task that has expired.
pub(super) fn expire(view: &View, given: &DecisionContext) -> Result<Decision, DecideError> {
    match is_expired(view, given)? {
        true => stop::decide(view, Some("it expired before it started".to_owned()), StopMode::Halt),
        false => Ok(Decision::unchanged()),
    }
}

/// Returns true for a task that expired or was superseded before its start. Its `finally` steps do
/// not run: they could clean up after the task that replaced it.
pub fn is_withdrawn(view: &View) -> Result<bool, DecideError> {
    let by_system = view.gate()?.stop.is_some_and(|stop| stop.by == Principal::system());
    Ok(by_system && view.header()?.start_at.is_some())
}
