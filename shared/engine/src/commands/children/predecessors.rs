//! Loads the [earlier child task](standfast_domain::rules::fork::predecessors) that a new one
//! replaces.

use std::collections::BTreeSet;

use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::fork::Inheritance;
use standfast_domain::rules::fork::predecessors::{EarlierChild, earlier_children};
use standfast_domain::state::record::{ChildPosition, Definition, Key, Record};
use standfast_domain::state::superseded::ParentStep;

use super::ChildrenStep;
use crate::commands::fork::with_effects_of;
use crate::{Engine, EngineError};

/// The steps that started matching child tasks, nearest first, with the index of each match.
pub(super) struct EarlierTasks(Vec<(ParentStep, Vec<Option<EarlierChild>>)>);

/// Finds the earlier child tasks for a step's current `items`.
pub(super) async fn earlier_tasks(
    engine: &Engine,
    task: &TaskId,
    definition: &Definition,
    own: &ChildrenStep,
    items: Option<&[Value]>,
) -> Result<Option<EarlierTasks>, EngineError> {
    if own.children.round_before == 0 && !definition.inherits && definition.replaces.is_none() {
        return Ok(None);
    }
    let this = ParentStep { task: task.clone(), step: definition.plan.id.clone() };
    let mut open = vec![this.clone()];
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    while let Some(parent) = open.pop() {
        if seen.insert(parent.clone()) {
            let earlier = engine.query(&parent.task, |view| {
                earlier_children(view, &parent.step, parent == this, items)
            });
            let earlier = earlier.await?;
            open.extend(earlier.inherited.into_iter().chain(earlier.replaced));
            found.push((parent, earlier.matches));
        }
    }
    Ok(Some(EarlierTasks(found)))
}

/// Returns what a new child task inherits from its predecessor.
pub(super) async fn inherited_by(
    engine: &Engine,
    task: &TaskId,
    position: &ChildPosition,
    item: Option<&Value>,
    earlier: Option<&EarlierTasks>,
) -> Result<Option<Box<Inheritance>>, EngineError> {
    let mut candidates = Vec::new();
    for (parent, matches) in earlier.into_iter().flat_map(|earlier| &earlier.0) {
        let Some(Some(child)) = matches.get(position.index as usize) else { continue };
        let last = engine.child_place(&parent.task, &parent.step, child.index).await?;
        // In the same step, the last start at that index belongs to the current round.
        let is_own = parent.task == *task && parent.step == position.step;
        let next = ChildPosition { start: last.start + u32::from(!is_own), ..last };
        candidates.push((&parent.task, next, child.item.as_ref()));
    }
    // Nearer tasks are added last, so that their effects take precedence.
    // Every start counts: a task that was detached may have sent more since it was replaced.
    let (mut inherited, mut seen) = (Inheritance::default(), BTreeSet::new());
    for (parent, next, item) in candidates.into_iter().rev().chain([(task, position.clone(), item)])
    {
        for start in 1..next.start {
            let before = ChildPosition { start, ..next.clone() }.task(parent);
            if has_item(engine, &before, item).await? && seen.insert(before.clone()) {
                inherited = with_effects_of(engine, &before, inherited).await?;
            }
        }
    }
    Ok((!inherited.is_empty()).then(|| Box::new(inherited)))
}

/// Returns true if a child task exists and was started for this item.
async fn has_item(
    engine: &Engine,
    task: &TaskId,
    item: Option<&Value>,
) -> Result<bool, EngineError> {
    let meta = engine.read(task, &[Key::Meta]).await?.into_values().flatten().next();
    let Some(Record::Meta(meta)) = meta else { return Ok(false) };
    Ok(meta.parent.is_some_and(|parent| parent.item.as_ref() == item))
}
