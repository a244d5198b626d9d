//! Applies task-level changes: holds, pauses and ending phases.

use super::{children, count_wait, lease, open_step, results, rewind};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::{Deadline, TimeSpec};
use crate::state::event::{Change, Event};
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{Key, Phase, Record, StepState, Stop, StopMode, TaskOutcome};
use crate::state::view::{FollowUp, View};
use crate::time::Time;

/// Raises the mode of a stop in progress.
pub(super) fn stop_strengthened(view: &mut View, mode: StopMode) -> Result<(), DecideError> {
    view.edit_gate(|gate| {
        if let Some(stop) = &mut gate.stop {
            stop.mode = mode;
        }
    })
}

/// Enters the undo phase, or sets its new deadline.
pub(super) fn undo_allowed(view: &mut View, until: Time) -> Result<(), DecideError> {
    view.edit_header(|header| header.phase = Phase::Undoing { until })
}

pub(super) fn stop_requested(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::StopRequested { reason, mode, plan_sha256 } = &event.change else { return Ok(()) };
    lease::end(view)?;
    let deadline_at = view.header()?.deadline_at;
    view.edit_gate(|gate| {
        gate.closed = true;
        gate.stop = Some(Stop {
            by: event.actor.clone(),
            at: event.at,
            reason: reason.clone(),
            mode: *mode,
            plan_sha256: plan_sha256.clone(),
            ended_holds: std::mem::take(&mut gate.holds),
            deadline_at,
        });
        gate.resume_clocks(event.at);
    })?;
    view.edit_header(|header| {
        header.phase = Phase::Closing { ending: TaskOutcome::Cancelled };
        header.task_holds = 0;
        header.paused = false;
        header.deadline_at = None;
    })
}

/// Starts to fail a task. Its holds are cleared, so that its `finally` steps can start.
pub(super) fn task_failing(view: &mut View, at: Time, reason: &str) -> Result<(), DecideError> {
    lease::end(view)?;
    view.edit_gate(|gate| {
        gate.closed = true;
        gate.holds.clear();
        gate.resume_clocks(at);
    })?;
    view.edit_header(|header| {
        header.phase = Phase::Closing { ending: TaskOutcome::Failed };
        header.task_holds = 0;
        header.paused = false;
        header.deadline_at = None;
        header.failure = Some(reason.to_owned());
    })
}

pub(super) fn task_ended(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::TaskEnded { ending, remove_at } = event.change else { return Ok(()) };
    lease::end(view)?;
    let at = event.at;
    end_ancestor_pause(view, at)?;
    view.edit_header(|header| {
        header.phase = Phase::Ended { ending, at };
        header.remove_at = Some(remove_at);
        header.permits.clear();
        header.deadline_at = None;
        // A redone step may still have a `work` entry for notifying its dependents.
        header.has_stale_entries = header.open + header.finally_open > 0 || header.round > 1;
    })?;
    if ending == TaskOutcome::Completed {
        results::choose(view)?;
    }
    children::notify_parent(view, ending)
}

/// Makes a child task independent, with its own listing, owner and retention.
pub(super) fn detached(view: &mut View) -> Result<(), DecideError> {
    view.require([Key::Meta, Key::Owner])?;
    let (listing, mut owner) = (view.meta()?.listing(), view.owner()?);
    owner.is_unlisted = false;
    view.create(Key::Listing, Record::Meta(Box::new(listing)));
    view.put(Key::Owner, Some(Record::Owner(owner)))?;
    lease::charge_shares_above(view)?;
    view.edit_header(|header| header.is_child = false)
}

pub(super) fn task_held(view: &mut View, at: Time, hold: &Hold) -> Result<(), DecideError> {
    if hold.reason == HoldReason::LeaseExpired {
        lease::end(view)?;
    }
    let pauses = hold.reason == HoldReason::Paused;
    view.edit_gate(|gate| {
        gate.holds.retain(|other| other.reason != hold.reason || other.by != hold.by);
        gate.holds.push(hold.clone());
        if pauses {
            gate.paused_at.get_or_insert(at);
        }
    })?;
    let holds = u32::try_from(view.gate()?.holds.len()).unwrap_or(u32::MAX);
    view.edit_header(|header| {
        header.task_holds = holds;
        header.paused |= pauses;
    })
}

/// Ends a task-level hold. When the last pause ends, the clocks resume: a relative deadline moves
/// by the length of the pause, and an absolute one does not.
pub(super) fn task_released(
    view: &mut View,
    at: Time,
    reason: HoldReason,
    by: &Option<StepId>,
) -> Result<(), DecideError> {
    let ends = |hold: &&Hold| hold.reason == reason && hold.by == *by;
    if let Some(since) = view.gate()?.holds.iter().find(ends).map(|hold| hold.since) {
        count_wait(view, since, at)?;
    }
    view.edit_gate(|gate| gate.holds.retain(|hold| hold.reason != reason || hold.by != *by))?;
    let left = u32::try_from(view.gate()?.holds.len()).unwrap_or(u32::MAX);
    view.edit_header(|header| header.task_holds = left)?;
    resume_clocks(view, at)
}

/// Ends the pause that the task has inherited, if it has.
pub(super) fn end_ancestor_pause(view: &mut View, at: Time) -> Result<(), DecideError> {
    if !view.gate()?.paused_by_ancestor {
        return Ok(());
    }
    view.edit_gate(|gate| gate.paused_by_ancestor = false)?;
    resume_clocks(view, at)
}

fn resume_clocks(view: &mut View, at: Time) -> Result<(), DecideError> {
    let mut still = None;
    view.edit_gate(|gate| {
        gate.released_at = gate.holds.is_empty().then_some(at);
        still = gate.resume_clocks(at);
    })?;
    view.edit_header(|header| header.paused &= still.is_none())?;
    if let Some(still) = still.filter(|_| view.header().is_ok_and(|h| h.deadline_at.is_some()))
        && let Some(Deadline { when: TimeSpec::In(_), .. }) = view.meta()?.deadline
    {
        view.edit_header(|header| {
            header.deadline_at = header.deadline_at.map(|deadline| deadline.after(still));
        })?;
    }
    Ok(())
}

pub(super) fn finally_started(view: &mut View, ending: TaskOutcome) -> Result<(), DecideError> {
    lease::end(view)?;
    end_ancestor_pause(view, view.header()?.changed_at)?;
    let steps = view.meta()?.finally.clone();
    view.require(steps.iter().map(|step| Key::Definition(step.clone())))?;
    view.require(steps.iter().map(|step| Key::Step(step.clone())))?;
    view.edit_gate(|gate| gate.closed = true)?;
    view.edit_header(|header| {
        header.phase = Phase::Finally { ending };
        header.deadline_at = None;
    })?;
    if view.header()?.cleans_again {
        return rewind::clean_again(view, &steps);
    }
    for step in &steps {
        if view.definition(step)?.needs_count == 0 {
            open_step(view, step)?;
        }
    }
    Ok(())
}

/// Adds an undo, which runs like any other step. A stop pops its confirmation off the undo stack. A
/// rewind undoes individual effects and leaves them on the stack, where a later stop finds them
/// already undone.
pub(super) fn undo_added(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::UndoAdded { step, confirmation, by_rewind, .. } = &event.change else {
        return Ok(());
    };
    let below = view.confirmation(*confirmation)?.previous;
    // Every undo needs the effect's own step, which has already run. Some also need another undo.
    let remaining = view.definition(step)?.needs_count.saturating_sub(1);
    view.put(Key::Step(step.clone()), Some(Record::Step(StepState::pending(remaining))))?;
    view.edit_header(|header| {
        if !by_rewind {
            header.undo_top = below;
        }
        header.undos += 1;
        header.undo_open += 1;
        header.order_chunks += 1;
    })?;
    if remaining == 0 {
        view.follow_ups.push_back(FollowUp::Release(step.clone()));
    }
    super::ledger::undo(view, step, false)
}
