//! Commands that propagate a pause, hand-over, undo or budget request through a tree of tasks.
//!
//! The engine sends them, possibly late or more than once. Each is checked against the current
//! records, so a repetition changes nothing.

use crate::error::DecideError;
use crate::ids::{Principal, StepId, TaskId};
use crate::queries::stop_plan::UNSETTLED;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::effects::undo;
use crate::rules::leases;
use crate::rules::lineage::{self, LineageCommand};
use crate::state::event::{Change, HandOver, TreeChange};
use crate::state::hold::{Hold, HoldReason};
use crate::state::lease::Shortfall;
use crate::state::record::{Cascade, Key, Phase, Record, StopMode};
use crate::state::view::View;
use crate::time::Time;

/// A command from one task of a tree to another.
#[derive(Clone, Debug, PartialEq)]
pub enum TreeCommand {
    /// Suspend or resume the task's timers, depending on whether an ancestor is paused.
    FollowPause,
    /// Follow the hand-over of an ancestor. A task with an owner of its own keeps that owner.
    FollowOwner {
        /// The ancestor's former owners.
        from: Vec<Principal>,
        /// Its current owner.
        to: Principal,
    },
    /// Descendants were updated or created.
    FinishCascade {
        /// The cascade that was applied, if any.
        number: Option<u64>,
        /// The owner that they were given.
        owner: Principal,
    },
    /// Undo the effects of a child task that has ended.
    Undo,
    /// The child tasks of all steps that settled after this time are undone.
    ChildrenUndone(Time),
    /// An attempt of a descendant does not fit into the task's budget.
    ReportShortfall(Box<Shortfall>),
    /// A descendant's step has succeeded without the budget that it requested.
    WithdrawShortfall(TaskId, StepId),
    /// The budget of the task's tenant was renewed or changed.
    FollowTenantBudget,
    /// A command about continuations, detached tasks or replaced tasks.
    Lineage(LineageCommand),
}

pub(crate) fn decide(
    view: &View,
    command: &TreeCommand,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let change = match command {
        TreeCommand::FollowPause => follow_pause(view, given)?,
        TreeCommand::FollowOwner { from, to } => follow_owner(view, from, to)?,
        TreeCommand::FinishCascade { number, owner } => finish_cascade(view, *number, owner)?,
        TreeCommand::Lineage(command) => return lineage::decide(view, command),
        TreeCommand::FollowTenantBudget => leases::tenants::release(view)?,
        TreeCommand::Undo => return reopen_for_undo(view, given).map(Decision::from),
        TreeCommand::ChildrenUndone(after) => return children_undone(view, *after, given),
        TreeCommand::ReportShortfall(shortfall) => {
            return leases::exhausted(view, shortfall, given);
        }
        TreeCommand::WithdrawShortfall(task, step) => {
            leases::withdraw_budget_hold_of(view, Some(task), step)?
        }
    };
    Ok(Vec::from_iter(change).into())
}

/// Requests a cascade if a decision pauses, resumes or hands over a task with descendants. This
/// checks changes rather than commands, because deadlines and failures pause a task too.
pub(crate) fn with_cascade(view: &View, mut decision: Decision) -> Result<Decision, DecideError> {
    let (mut is_needed, mut former_owner) = (false, None);
    for change in &decision.changes {
        is_needed |= match change {
            Change::TaskHeld { hold: Hold { reason: HoldReason::Paused, .. } }
            | Change::TaskReleased { reason: HoldReason::Paused, .. }
            | Change::TreeChanged(TreeChange::LeftTree) => view.header()?.children_open > 0,
            Change::StopRequested { .. } | Change::TaskFailing { .. } => {
                view.header()?.paused && view.header()?.children_open > 0
            }
            Change::HandedOver(HandOver { from, with_ancestor: false, .. }) => {
                former_owner = Some(from.clone());
                view.header()?.children > 0
            }
            _ => false,
        };
    }
    if is_needed {
        decision.changes.push(request_cascade(view, former_owner)?);
    }
    Ok(decision)
}

/// Builds a request that includes any unfinished one.
fn request_cascade(view: &View, former_owner: Option<Principal>) -> Result<Change, DecideError> {
    let header = view.header()?;
    let mut former_owners = header.cascade.clone().map(|it| it.former_owners).unwrap_or_default();
    former_owners.extend(former_owner.filter(|owner| !former_owners.contains(owner)));
    let cascade = Cascade { number: header.next_event, former_owners };
    Ok(Change::TreeChanged(TreeChange::CascadeRequested(cascade)))
}

fn finish_cascade(
    view: &View,
    number: Option<u64>,
    owner: &Principal,
) -> Result<Option<Change>, DecideError> {
    if view.owner()?.owner != *owner {
        // A hand-over raced with the sender, which has propagated the former owner.
        return request_cascade(view, Some(owner.clone())).map(Some);
    }
    let is_current = view.header()?.cascade.as_ref().is_some_and(|it| Some(it.number) == number);
    Ok(is_current.then_some(Change::TreeChanged(TreeChange::CascadeFinished)))
}

/// Returns the change that suspends or resumes the task's timers to match its ancestors' pauses.
pub(crate) fn follow_pause(
    view: &View,
    given: &DecisionContext,
) -> Result<Option<Change>, DecideError> {
    let header = view.header()?;
    if !header.is_child || header.phase != Phase::Main {
        return Ok(None);
    }
    let since = view.ancestor_gates()?.iter().filter_map(|(_, gate)| gate.own_pause_since()).min();
    let change = match (since, view.gate()?.paused_by_ancestor) {
        (Some(since), false) => {
            TreeChange::AncestorPaused { since: since.max(header.changed_at).min(given.now) }
        }
        (None, true) => TreeChange::AncestorResumed,
        (Some(_), true) | (None, false) => return Ok(None),
    };
    Ok(Some(Change::TreeChanged(change)))
}

fn follow_owner(
    view: &View,
    former: &[Principal],
    to: &Principal,
) -> Result<Option<Change>, DecideError> {
    view.require([Key::Header, Key::Meta, Key::Owner])?;
    let from = view.owner()?.owner;
    let follows = view.header()?.is_child && from != *to && former.contains(&from);
    let remembers_owner = from != view.meta()?.owner;
    let change =
        HandOver { from, remembers_owner, to: to.clone(), with_ancestor: true, reason: None };
    Ok(follows.then_some(Change::HandedOver(change)))
}

fn reopen_for_undo(view: &View, given: &DecisionContext) -> Result<Vec<Change>, DecideError> {
    let header = view.header()?;
    let link = view.meta()?.parent.as_ref().filter(|_| header.is_child);
    let (Some(link), Phase::Ended { at: ended_at, .. }) = (link, &header.phase) else {
        return Ok(Vec::new());
    };
    let undo_requested_at = |key: Key| -> Result<Option<Time>, DecideError> {
        let Some(Record::Gate(gate)) = view.get(&key)? else { return Ok(None) };
        Ok(gate.stop.as_ref().filter(|stop| stop.mode == StopMode::Undo).map(|stop| stop.at))
    };
    let parent = link.parent();
    // An effect of this task or of a descendant may have been confirmed since its last undo.
    let mut is_due = undo_requested_at(Key::Gate)?.is_none()
        || (header.undo_open == 0 && view.next_to_undo()?.is_some());
    if !is_due && (header.children > 0 || header.undo_open > 0) {
        for ancestor in &link.ancestors {
            let at = undo_requested_at(Key::AncestorGate(ancestor.clone()))?;
            is_due |= at.is_some_and(|at| *ended_at < at && at <= given.now);
        }
    }
    if !is_due || undo_requested_at(Key::AncestorGate(parent.clone()))?.is_none() {
        return Ok(Vec::new());
    }
    let reason = format!("its parent {parent} was cancelled with `undo`");
    let restart =
        header.children_undone_after.map(|_| TreeChange::ChildrenUndone { after: UNSETTLED });
    let changes = [TreeChange::ReopenedForUndo { reason }].into_iter().chain(restart);
    Ok(changes.map(Change::TreeChanged).collect())
}

fn children_undone(
    view: &View,
    after: Time,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let header = view.header()?;
    let is_known = header.children_undone_after.is_some_and(|done| done <= after);
    if is_known || undo::awaited_children(view)?.is_none() {
        return Ok(Decision::unchanged());
    }
    let mut changes = vec![Change::TreeChanged(TreeChange::ChildrenUndone { after })];
    if let Phase::Undoing { .. } = header.phase {
        // Time spent waiting for child tasks does not count against the task's own undos.
        changes.push(undo::start_allowance(given.now));
    }
    Ok(changes.into())
}
