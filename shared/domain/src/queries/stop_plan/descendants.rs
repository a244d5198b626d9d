//! Adds the effects of descendant tasks to a stop plan or a settlement.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::affected_steps::AsOf;
use super::{
    ItemOutcome, ItemState, PlanItem, PlannedAction, SettledItem, Settlement, StopPlan,
    StopSubject, digest,
};
use crate::error::DecideError;
use crate::ids::TaskId;
use crate::state::record::{StepState, StopMode};
use crate::state::view::View;
use crate::time::Time;

/// The undo turn of a step that has not settled. It is later than any event.
pub(crate) const UNSETTLED: Time = Time(253_402_300_799_999);

/// Returns the time by which a step's child tasks are ordered among the effects that a stop undoes,
/// the latest first.
pub fn undo_turn(step: &StepState) -> Time {
    step.status.settled_at().map_or(UNSETTLED, |at| step.late_undo_turn.unwrap_or(at))
}

/// The effects of one child task and its descendants, as a stop with `undo` would treat them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildEffects {
    turn: Time,
    items: Vec<SettledItem>,
}

/// Collects the effects of a child task. `turn` is the [`undo_turn`] of its parent's step.
pub fn child_effects(
    view: &View,
    turn: Time,
    children: &[ChildEffects],
) -> Result<ChildEffects, DecideError> {
    let walk = super::affected_steps(view)?;
    let mut items = walk.items(AsOf::Now, StopMode::Undo);
    items.retain(|item| matches!(item.subject, StopSubject::Effect { .. }));
    let own = |item| walk.settled(PlanItem { task: Some(view.task().clone()), ..item });
    let mut items: Vec<SettledItem> = items.into_iter().map(own).collect();
    let below = interleave(items.iter_mut().map(|it| &mut it.item), children.to_vec());
    items.extend(below);
    Ok(ChildEffects { turn, items })
}

/// Numbers the undos of a task and of its children in one sequence. Returns the children's items.
fn interleave<'a>(
    own: impl Iterator<Item = &'a mut PlanItem>,
    mut children: Vec<ChildEffects>,
) -> Vec<SettledItem> {
    let mut own: Vec<_> = own.filter_map(|item| Some((item.undo_turn, position(item)?))).collect();
    own.sort_by_key(|(_, position)| **position);
    let (mut turns, mut at) = (Vec::new(), UNSETTLED);
    for (turn, position) in own {
        at = turn.unwrap_or(at).min(at);
        turns.push(((Reverse(at), 0, *position), position));
    }
    for (n, ChildEffects { turn, items }) in (1..).zip(&mut children) {
        let undone = items.iter_mut().filter_map(|settled| position(&mut settled.item));
        turns.extend(undone.map(|position| ((Reverse(*turn), n, *position), position)));
    }
    turns.sort_by_key(|(key, _)| *key);
    (1..).zip(turns).for_each(|(next, (_, position))| *position = next);
    children.into_iter().flat_map(|child| child.items).collect()
}

fn position(item: &mut PlanItem) -> Option<&mut u32> {
    match &mut item.action {
        PlannedAction::Undone { position } => Some(position),
        _ => None,
    }
}

/// Keeps one item for each confirmed effect, preferably that of its sender. A child task that
/// replaces another one has a copy of its effects.
fn remove_copies(children: &mut [ChildEffects]) {
    let identity = |item: &PlanItem| {
        let sender = item.sent_by.clone().or_else(|| item.task.clone());
        (item.state == ItemState::Confirmed).then(|| (sender, item.subject.clone()))
    };
    let items = children.iter().flat_map(|child| &child.items).map(|settled| &settled.item);
    let mut listed: BTreeSet<_> =
        items.filter(|item| item.sent_by.is_none()).filter_map(identity).collect();
    for child in children {
        child.items.retain(|SettledItem { item, .. }| {
            item.sent_by.is_none() || identity(item).is_none_or(|it| listed.insert(it))
        });
    }
}

/// Adjusts the effects of child tasks to the mode of a stop.
fn for_mode(children: &[ChildEffects], mode: StopMode) -> Vec<ChildEffects> {
    let mut children = children.to_vec();
    remove_copies(&mut children);
    for settled in children.iter_mut().flat_map(|child| &mut child.items) {
        let stays = mode != StopMode::Undo || settled.outcome == ItemOutcome::LeftByAnswer;
        if stays && position(&mut settled.item).is_some() {
            settled.item.action = PlannedAction::Stays;
        }
    }
    children
}

impl StopPlan {
    /// Adds the effects of child tasks. The digest covers those that the stop would undo.
    pub fn add_children(&mut self, task: &TaskId, children: &[ChildEffects]) {
        if children.is_empty() {
            return;
        }
        let mut children = for_mode(children, self.mode);
        for child in &mut children {
            child.items.retain(|settled| settled.outcome != ItemOutcome::Undone);
        }
        let below = interleave(self.items.iter_mut(), children).into_iter().map(|it| it.item);
        let (undone, others): (Vec<_>, Vec<_>) =
            below.partition(|item| matches!(item.action, PlannedAction::Undone { .. }));
        if !undone.is_empty() {
            self.items.extend(undone);
            self.digest = digest::digest(task, self.mode, &self.items, self.covers_claims);
        }
        self.items.extend(others);
    }
}

impl Settlement {
    /// Adds the effects of child tasks.
    pub fn add_children(&mut self, children: &[ChildEffects]) {
        let own = self.items.iter_mut().map(|settled| &mut settled.item);
        for mut settled in interleave(own, for_mode(children, self.stop.mode)) {
            let stands = matches!(settled.outcome, ItemOutcome::Stays | ItemOutcome::ConfirmedLate);
            if stands && self.ended_at.is_none() && position(&mut settled.item).is_some() {
                (settled.outcome, settled.at) = (ItemOutcome::ToUndo, None);
            }
            self.items.push(settled);
        }
    }
}
