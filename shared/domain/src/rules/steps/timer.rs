//! Fires due timers. Premature and obsolete timers have no effect.

use super::transitions::ReadyReason;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::DeadlineAction;
use crate::rules::approvals::ask;
use crate::rules::attempts::end_attempt;
use crate::rules::children::tree;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::effects::holds;
use crate::rules::steps::transitions;
use crate::rules::{flow, leases, stop};
use crate::state::event::Change;
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{Gate, Key, Phase, SkipReason, StepState, StepStatus, StopMode};
use crate::state::view::View;
use crate::time::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerKind {
    /// A step's next attempt is due.
    Retry,
    /// A timer step fires, or a request expires.
    Hold,
    /// A step's approvers are due a reminder.
    Remind,
    /// A step's total timeout expires.
    GiveUp,
    /// A step has been ready for too long without being started.
    Queue,
    /// The task's deadline.
    Deadline,
    /// The end of the task's lease.
    Lease,
    /// An ended task's retention expires. The scheduler deletes it without a command.
    Remove,
    /// A submission that prewrote its records may have been abandoned.
    Creation,
    /// A delayed or singleton task may start. The engine checks its key first.
    Start,
    /// A task that has not started expires.
    Expiry,
    /// Check the mailboxes that concern a task, in case the process that changed it has not.
    MailCheck,
    /// Continue the work of a mailbox, whose ID stands in place of a task's.
    Mailbox,
    /// Renew the budget of a tenant, whose ID stands in place of a task's.
    TenantBudget,
}

impl TimerKind {
    pub const ALL: [Self; 14] = [
        Self::Retry,
        Self::Hold,
        Self::Remind,
        Self::GiveUp,
        Self::Queue,
        Self::Deadline,
        Self::Lease,
        Self::Remove,
        Self::Creation,
        Self::Start,
        Self::Expiry,
        Self::MailCheck,
        Self::Mailbox,
        Self::TenantBudget,
    ];

    /// Returns the name that is stored in index entries.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Hold => "hold",
            Self::Remind => "remind",
            Self::GiveUp => "give_up",
            Self::Queue => "queue",
            Self::Deadline => "deadline",
            Self::Lease => "lease",
            Self::Remove => "remove",
            Self::Creation => "birth",
            Self::Start => "start",
            Self::Expiry => "expiry",
            Self::MailCheck => "mail",
            Self::Mailbox => "mailbox",
            Self::TenantBudget => "budget",
        }
    }
}

/// Fires a timer. For a queue timeout, `why` explains why no worker started the step, if known.
pub(crate) fn fire(
    view: &View,
    step: Option<&StepId>,
    kind: TimerKind,
    why: Option<&str>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    // The cascade of an ancestor's pause may not have arrived yet. The timer stays due.
    if kind != TimerKind::Lease
        && let Some(change) = tree::follow_pause(view, given)?
    {
        return Ok(change.into());
    }
    match (step, kind) {
        (Some(step), TimerKind::Queue) => queue_timed_out(view, step, why, given),
        (Some(step), _) => fire_step(view, step, kind, given),
        (None, TimerKind::Expiry) => flow::expire(view, given),
        (None, _) => fire_task(view, kind, given),
    }
}

fn fire_step(
    view: &View,
    step: &StepId,
    kind: TimerKind,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state, gate) = (view.definition(step)?, view.step(step)?, view.gate()?);
    if !transitions::may_progress(&view.header()?.phase, definition) {
        return Ok(Decision::unchanged());
    }
    if is_suspended(&state, &gate) && !matches!(kind, TimerKind::Retry | TimerKind::Remind) {
        return Ok(Decision::unchanged());
    }
    match (kind, &state.status) {
        (TimerKind::Retry, StepStatus::Retrying { at }) if *at <= given.now => {
            Ok(transitions::ready(view, definition, &state, given.now, ReadyReason::NextAttempt)?
                .into())
        }
        (TimerKind::Hold, StepStatus::Held { hold })
            if hold.due.is_some_and(|due| due <= given.now) =>
        {
            let due = gate.hold_ends_at(hold, given.now);
            match (postponed(step, due, &gate, given.now), hold.reason) {
                (Some(later), _) => Ok(later.into()),
                (_, HoldReason::CancelledCall) => recheck_cancelled_call(view, step, hold, given),
                (None, HoldReason::OnceWait) => {
                    let reason = ReadyReason::NextAttempt;
                    Ok(transitions::ready(view, definition, &state, given.now, reason)?.into())
                }
                (None, HoldReason::Timer) => Ok(Change::TimerFired { step: step.clone() }.into()),
                (None, _) => ask::expired(view, definition, &state, hold, given),
            }
        }
        (TimerKind::Remind, StepStatus::Held { hold })
            if hold.remind_at.is_some_and(|at| at <= given.now) =>
        {
            Ok(ask::reminded(definition, hold, given).into())
        }
        (TimerKind::GiveUp, StepStatus::Ready { .. } | StepStatus::Retrying { .. })
            if state.give_up_at.is_some_and(|at| at <= given.now) =>
        {
            view.require([Key::Claim(step.clone())])?;
            if view.claim(step)?.is_some() {
                return Ok(Decision::unchanged()); // the attempt times out or its claim expires
            }
            let due = state.total_deadline(&gate, given.now);
            if let Some(later) = postponed(step, due, &gate, given.now) {
                return Ok(later.into());
            }
            let message = "the step exceeded its total timeout";
            end_attempt::fail_timed_out(view, definition, &state, message, given)
        }
        (
            TimerKind::Retry
            | TimerKind::Hold
            | TimerKind::Remind
            | TimerKind::GiveUp
            | TimerKind::Queue
            | TimerKind::Deadline
            | TimerKind::Lease
            | TimerKind::Remove
            | TimerKind::Creation
            | TimerKind::Start
            | TimerKind::Expiry
            | TimerKind::MailCheck
            | TimerKind::Mailbox
            | TimerKind::TenantBudget,
            _,
        ) => Ok(Decision::unchanged()),
    }
}

fn recheck_cancelled_call(
    view: &View,
    step: &StepId,
    hold: &Hold,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    Ok(match holds::still_waiting(view, hold, given.now)? {
        Some(hold) => Change::StepHeld { step: step.clone(), hold },
        None if definition.plan.uses.children().is_some() => {
            Change::StepReopened { step: step.clone() }
        }
        None => transitions::ready(view, definition, &state, given.now, ReadyReason::NextAttempt)?,
    }
    .into())
}

/// Returns true for a timer that is suspended until a pause ends.
fn is_suspended(state: &StepState, gate: &Gate) -> bool {
    state.timer_suspended && gate.paused_at.is_some()
}

/// Postpones a timer that fired early because a pause extended it. If the task is still paused, the
/// new due time is unknown, so the timer is suspended instead.
fn postponed(step: &StepId, due: Option<Time>, gate: &Gate, now: Time) -> Option<Change> {
    let (step, recheck_at) = (step.clone(), due.filter(|due| *due > now)?);
    Some(match gate.paused_at {
        Some(_) => Change::TimerSuspended { step },
        None => Change::TimerPostponed { step, recheck_at },
    })
}

/// Fails a step that no worker has started within its queue timeout.
///
/// It is not retried, because waiting again will not help until an operator fixes the workers. Time
/// during which the task is held does not count: the timeout restarts when the last hold ends.
fn queue_timed_out(
    view: &View,
    step: &StepId,
    why: Option<&str>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let wanted = transitions::may_progress(&view.header()?.phase, definition);
    let over = matches!(state.status, StepStatus::Ready { .. })
        && state.start_by.is_some_and(|at| at <= given.now);
    let Some(most) = definition.plan.timeout.queue.filter(|_| wanted && over) else {
        return Ok(Decision::unchanged());
    };
    view.require([Key::Claim(step.clone())])?;
    if view.claim(step)?.is_some() {
        return Ok(Decision::unchanged());
    }
    let gate = view.gate()?;
    if is_suspended(&state, &gate) {
        return Ok(Decision::unchanged());
    }
    if gate.paused_at.is_some() {
        return Ok(Change::TimerSuspended { step: step.clone() }.into());
    }
    let held_until = if gate.holds.is_empty() { gate.released_at } else { Some(given.now) };
    let start_by = held_until.map(|until| until.after(most)).filter(|by| *by > given.now);
    if let Some(start_by) = start_by {
        return Ok(Change::StartPostponed { step: step.clone(), start_by }.into());
    }
    if step.cleanup_target().is_some() {
        // Only a cleanup step that has no steps to call has a queue timeout.
        return Ok(Change::StepSkipped { step: step.clone(), reason: SkipReason::Expired }.into());
    }
    let why = match state.throttled_by() {
        Some(limit) => format!(": it was waiting for {limit}"),
        None => why.map_or_else(String::new, |why| format!(": {why}")),
    };
    let message = format!("no worker started the step within its queue timeout of {most}{why}");
    end_attempt::fail_timed_out(view, definition, &state, &message, given)
}

fn fire_task(
    view: &View,
    kind: TimerKind,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Meta])?;
    if kind == TimerKind::Lease {
        return leases::expire(view, given);
    }
    let header = view.header()?;
    let due = header.deadline_at.is_some_and(|at| at <= given.now);
    let paused = view.gate()?.paused_at.is_some();
    if kind != TimerKind::Deadline || header.phase != Phase::Main || !due || paused {
        return Ok(Decision::unchanged());
    }
    let then = view.meta()?.deadline.map_or(DeadlineAction::Pause, |deadline| deadline.then);
    let mut changes = vec![Change::DeadlinePassed];
    match then {
        DeadlineAction::Pause => {
            let message = "paused because its deadline has passed".to_owned();
            let hold = Hold::new(HoldReason::Paused, message, given.now);
            changes.push(Change::TaskHeld { hold });
        }
        DeadlineAction::Fail => {
            changes.push(Change::TaskFailing { reason: "its deadline has passed".to_owned() });
        }
        DeadlineAction::Stop => {
            let reason = Some("its deadline has passed".to_owned());
            changes.extend(stop::decide(view, reason, StopMode::Halt)?.changes);
        }
    }
    Ok(changes.into())
}
