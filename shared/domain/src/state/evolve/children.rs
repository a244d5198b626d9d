//! Updates a parent's records of its child tasks.

use super::{functions, lease, settle};
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::OnStop;
use crate::state::event::{Change, EndedChildren, Event};
use crate::state::record::{
    CHILDREN_CHUNK, ChildNotice, ChildPosition, ChildrenState, JoinStatus, Key, Record,
    RewoundChildren, StepStatus, TaskOutcome,
};
use crate::state::view::View;

/// Updates the state of a step's child tasks, if it has any.
fn edit(
    view: &mut View,
    step: &StepId,
    edit: impl FnOnce(&mut ChildrenState),
) -> Result<(), DecideError> {
    view.edit_step(step, |state| {
        if let Some(children) = &mut state.children {
            edit(children);
        }
    })
}

pub(super) fn planned(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::ChildrenPlanned { step, count, share, with_sha256, reached, .. } = &event.change
    else {
        return Ok(());
    };
    view.edit_step(step, |state| state.resolved |= with_sha256.is_some())?;
    let before = view.step(step)?.children.as_deref().cloned();
    let (round_before, rewound) =
        before.as_ref().map_or((0, None), |all| (all.round_before, all.rewound));
    let before = before.unwrap_or_else(|| ChildrenState::new(0));
    let after = match rewound {
        Some(RewoundChildren::Adopted) if *reached => {
            ChildrenState { join: JoinStatus::Reached, rewound: None, ..before.clone() }
        }
        Some(RewoundChildren::Adopted) => {
            start_again(view, step, &before, has_not_completed)?;
            let (completed, is_steered) = (before.completed, before.is_steered);
            ChildrenState { completed, is_steered, ..ChildrenState::new(*count) }
        }
        Some(RewoundChildren::Again) => {
            start_again(view, step, &before, |_| true)?; // including detached children
            ChildrenState { round_before, ..ChildrenState::new(*count) }
        }
        None => ChildrenState::new(*count),
    };
    replace(view, step, &before, ChildrenState { share: share.clone(), ..after })
}

pub(super) fn blocked(view: &mut View, child: &ChildPosition) -> Result<(), DecideError> {
    let mut outcomes = view.child_outcomes(&child.step, child.index)?;
    outcomes.mark_blocked(child.index % CHILDREN_CHUNK);
    let key = Key::Children(child.step.clone(), child.index / CHILDREN_CHUNK);
    view.put(key, Some(Record::Children(outcomes)))?;
    view.edit_header(|header| header.has_blocked_child = true)
}

fn has_not_completed(outcome: Option<TaskOutcome>) -> bool {
    matches!(outcome, Some(TaskOutcome::Failed | TaskOutcome::Cancelled))
}

/// Restarts the child tasks that did not complete. The others keep their results.
pub(super) fn restarted(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::ChildrenRestarted { step, count, share } = &event.change else { return Ok(()) };
    let Some(before) = view.step(step)?.children.as_deref().cloned() else { return Ok(()) };
    start_again(view, step, &before, has_not_completed)?;
    let mut after = ChildrenState {
        completed: before.completed,
        is_steered: before.is_steered,
        share: share.clone(),
        round_before: before.round_before,
        ..ChildrenState::new(*count)
    };
    if after.open() == 0 {
        after.join = JoinStatus::Reached;
    }
    replace(view, step, &before, after)
}

/// Reopens the child slots whose previous outcome matches `is_meant`.
fn start_again(
    view: &mut View,
    step: &StepId,
    before: &ChildrenState,
    is_meant: impl Fn(Option<TaskOutcome>) -> bool,
) -> Result<(), DecideError> {
    let chunks = 0..before.places().div_ceil(CHILDREN_CHUNK);
    view.require(chunks.clone().map(|chunk| Key::Children(step.clone(), chunk)))?;
    for chunk in chunks {
        let mut outcomes = view.child_outcomes(step, chunk * CHILDREN_CHUNK)?;
        for place in 0..CHILDREN_CHUNK {
            let is_place = chunk * CHILDREN_CHUNK + place < before.places();
            if is_place && is_meant(outcomes.get(place)) {
                let next = outcomes.start(place) + 1;
                outcomes.starts.insert(place, next);
                outcomes.set(place..place + 1, None);
            }
        }
        view.put(Key::Children(step.clone(), chunk), Some(Record::Children(outcomes)))?;
    }
    Ok(())
}

/// Replaces the state of a step's child tasks, and adjusts header counters and reservations.
fn replace(
    view: &mut View,
    step: &StepId,
    before: &ChildrenState,
    mut after: ChildrenState,
) -> Result<(), DecideError> {
    after.places_before = if before.places() > after.total { before.places() } else { 0 };
    if before.total > 0 {
        lease::reclaim_shares(view, &before.share, before.open(), &Amounts::default())?;
    }
    lease::allocate_shares(view, &after.share, after.open())?;
    view.edit_header(|header| {
        header.children = (header.children + after.places()).saturating_sub(before.places());
        header.children_open = (header.children_open + after.open()).saturating_sub(before.open());
    })?;
    view.edit_step(step, |state| state.children = Some(Box::new(after)))
}

/// Marks the child tasks of a rewound step. They are not processed until it is released again.
pub(super) fn rewound(view: &mut View, step: &StepId, adopted: bool) -> Result<(), DecideError> {
    let round = view.step(step)?.round;
    edit(view, step, |children| {
        if children.rewound.is_none() {
            children.round_before = round;
        }
        children.rewound = Some(match adopted {
            true => RewoundChildren::Adopted,
            false => RewoundChildren::Again,
        });
        if matches!(children.join, JoinStatus::Waiting | JoinStatus::Reached) {
            children.join = JoinStatus::Left;
        }
    })
}

pub(super) fn started(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::ChildrenStarted { step, through, detached } = &event.change else { return Ok(()) };
    let Some(before) = view.step(step)?.children.clone() else { return Ok(()) };
    view.take_cancellation(step)?;
    edit(view, step, |children| {
        children.started = *through;
        if *detached {
            children.detached += through.saturating_sub(before.started);
            if children.open() == 0 && children.join == JoinStatus::Waiting {
                children.join = JoinStatus::Reached;
            }
        }
    })?;
    if *detached {
        let tasks = through.saturating_sub(before.started);
        lease::reclaim_shares(view, &before.share, tasks, &before.share.times(tasks))?;
    }
    count_closed(view, step, before.open())
}

/// Detaches a step's open child tasks. Their shares of the budget count as spent.
pub(super) fn detached(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let Some(before) = view.step(step)?.children.clone() else { return Ok(()) };
    edit(view, step, |children| children.detached += before.open())?;
    lease::reclaim_shares(view, &before.share, before.open(), &before.share.times(before.open()))?;
    count_closed(view, step, before.open())
}

/// Decreases the header's count of open child tasks by those of a step that are no longer open.
fn count_closed(view: &mut View, step: &StepId, before: u32) -> Result<(), DecideError> {
    let now = view.step(step)?.children.as_ref().map_or(0, |children| children.open());
    view.edit_header(|header| {
        header.children_open = header.children_open.saturating_sub(before.saturating_sub(now));
    })
}

pub(super) fn cut(view: &mut View, step: &StepId, count: u32) -> Result<(), DecideError> {
    let before = view.step(step)?.children.clone();
    let total = before.as_ref().map_or(count, |children| children.total);
    let never = total.saturating_sub(count);
    if let Some(before) = &before {
        lease::reclaim_shares(view, &before.share, never, &Amounts::default())?;
    }
    let places = before.as_ref().map_or(never, |children| {
        let after = ChildrenState { total: count, ..(**children).clone() };
        children.places().saturating_sub(after.places())
    });
    view.edit_header(|header| {
        header.children = header.children.saturating_sub(places);
        header.children_open = header.children_open.saturating_sub(never);
    })?;
    edit(view, step, |children| children.total = count)
}

pub(super) fn ended(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::ChildrenEnded { step, ended, cost_usd_micros: cost, meters, reached } =
        &event.change
    else {
        return Ok(());
    };
    for run in ended {
        note_outcomes(view, step, run)?;
    }
    let count: u32 = ended.iter().map(|run| run.count).sum();
    let share = view.step(step)?.children.as_ref().map(|all| all.share.clone()).unwrap_or_default();
    lease::reclaim_shares(view, &share, count, &meters.with_usd(*cost))?;
    view.edit_header(|header| {
        header.children_open = header.children_open.saturating_sub(count);
        header.cost_usd_micros = header.cost_usd_micros.saturating_add(*cost);
    })?;
    if view.header()?.children_open == 0 && !view.header()?.lineage().shares_budget {
        // Frees the reservation of a claim that was lost to damage and replaced by a repair.
        view.edit_lease(|lease| lease.below.reserved = Amounts::default())?;
    }
    view.edit_step(step, |state| {
        state.cost_usd_micros = state.cost_usd_micros.saturating_add(*cost);
        let Some(children) = &mut state.children else { return };
        for run in ended {
            *children.count_mut(run.outcome) += run.count;
            children.is_steered |= run.is_steered;
        }
        if *reached {
            children.join = JoinStatus::Reached;
        }
    })?;
    Ok(())
}

/// Records the outcomes of a run of child tasks, chunk by chunk.
fn note_outcomes(view: &mut View, step: &StepId, run: &EndedChildren) -> Result<(), DecideError> {
    let (mut from, end) = (run.from, run.from + run.count);
    while from < end {
        let first = from - from % CHILDREN_CHUNK;
        let until = end.min(first + CHILDREN_CHUNK);
        let mut outcomes = view.child_outcomes(step, from)?;
        outcomes.set(from - first..until - first, Some(run.outcome));
        let key = Key::Children(step.clone(), first / CHILDREN_CHUNK);
        view.put(key, Some(Record::Children(outcomes)))?;
        from = until;
    }
    Ok(())
}

pub(super) fn left(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::ChildrenLeft { step, stopped, on_stop } = &event.change else { return Ok(()) };
    let join = match on_stop {
        OnStop::Stop if *stopped => JoinStatus::Stopping,
        OnStop::Stop => JoinStatus::Left,
        OnStop::Wait => JoinStatus::Finishing,
        OnStop::Detach => JoinStatus::Detaching,
    };
    edit(view, step, |children| children.join = join)
}

pub(super) fn joined(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::ChildrenJoined { step, checkpoint, .. } = &event.change else { return Ok(()) };
    edit(view, step, |children| {
        if children.join == JoinStatus::Reached {
            children.join = JoinStatus::Left; // none of them is open
        }
    })?;
    lease::count_idle(view, checkpoint.is_some())?;
    if let Some(name) = checkpoint {
        functions::checkpoint_passed(view, step, name)?;
    }
    settle(view, step, StepStatus::Succeeded { at: event.at })
}

/// Writes the notice that reports a child task's end to its parent.
pub(super) fn notify_parent(view: &mut View, outcome: TaskOutcome) -> Result<(), DecideError> {
    if !view.header()?.is_child || view.gate()?.reopened_for_undo {
        return Ok(());
    }
    view.require([Key::Meta])?;
    let Some(link) = view.meta()?.parent.clone() else { return Ok(()) };
    let result = if outcome == TaskOutcome::Completed { view.header()?.result } else { 0 };
    let output = match outcome {
        TaskOutcome::Completed if result > 0 => None,
        TaskOutcome::Completed => {
            view.require([Key::Step(link.output_step.clone())])?;
            let state = view.step(&link.output_step)?;
            let is_done = matches!(state.status, StepStatus::Succeeded { .. });
            is_done.then(|| (link.output_step.clone(), state.round))
        }
        TaskOutcome::Failed | TaskOutcome::Cancelled => None,
    };
    let message = match outcome {
        TaskOutcome::Completed => None,
        TaskOutcome::Failed => view.header()?.failure.clone(),
        TaskOutcome::Cancelled => view.gate()?.stop.and_then(|stop| stop.reason),
    };
    let notice = ChildNotice {
        parent: link.parent().clone(),
        position: link.position,
        outcome,
        message,
        output,
        result,
        cost_usd_micros: view.header()?.cost_usd_micros,
        meters: view.lease()?.map(|lease| lease.spent.split_usd().1).unwrap_or_default(),
    };
    view.create(Key::Notice, Record::Notice(notice));
    Ok(())
}
