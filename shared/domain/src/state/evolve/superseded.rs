//! Maintains a task's list of superseded work.

use std::collections::BTreeMap;

use super::ledger;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::{Collected, EffectsSuperseded};
use crate::state::record::{Key, Record};
use crate::state::superseded::{ReplacedTasks, Superseded, shard_of, shard_of_text};
use crate::state::view::View;

pub(super) fn listed(view: &mut View, event: &EffectsSuperseded) -> Result<(), DecideError> {
    let inherited = event.inherited_sha256.as_ref().map(|_| view.get(&Key::InheritedEffects));
    let mut work = match inherited.transpose()?.flatten() {
        Some(Record::Superseded(work)) => work.clone(),
        _ => view.work_of(&event.steps)?,
    };
    for step in &event.redone {
        work.redone.insert(step.clone(), view.step(step)?.round);
    }
    add(view, work)
}

pub(super) fn replaced(view: &mut View, tasks: &[ReplacedTasks]) -> Result<(), DecideError> {
    add(view, Superseded { replaced: tasks.to_vec(), ..Superseded::default() })
}

pub(super) fn collected(view: &mut View, event: &Collected) -> Result<(), DecideError> {
    let (rewound, cancelled) = (event.rewound.clone(), event.cancelled.clone());
    add(view, Superseded { rewound, cancelled, ..Superseded::default() })?;
    view.require(event.finished.iter().map(|it| Key::Superseded(shard_of(&it.step))))?;
    for parent in &event.finished {
        edit(view, shard_of(&parent.step), |list| {
            list.replaced.retain(|it| !it.parent.is(parent));
            let listed = list.children.iter_mut().filter(|it| it.parent.child.is_none());
            for children in listed.filter(|it| it.parent.is(parent)) {
                children.parent.child.clone_from(&parent.child);
            }
        })?;
    }
    Ok(())
}

pub(super) fn add(view: &mut View, work: Superseded) -> Result<(), DecideError> {
    if !work.replaced.is_empty() {
        view.edit_lineage(|it| (it.is_collecting, it.has_collected) = (true, true))?;
    }
    view.forget_cancellation_matches(&work.cancelled)?;
    let mut shards: BTreeMap<u32, Superseded> = BTreeMap::new();
    for tasks in work.replaced {
        shards.entry(shard_of(&tasks.parent.step)).or_default().replaced.push(tasks);
    }

    for (step, round) in work.redone {
        shards.entry(shard_of(&step)).or_default().redone.insert(step, round);
    }
    for children in work.children {
        shards.entry(shard_of(&children.parent.step)).or_default().children.push(children);
    }
    for task in work.cancelled {
        shards.entry(shard_of_text(&task.start_sha256)).or_default().cancelled.push(task);
    }
    view.require(shards.keys().copied().map(Key::Superseded))?;
    view.edit_header(|header| header.has_superseded = true)?;
    ledger::rewound(view, &work.rewound)?;
    for (shard, new) in shards {
        edit(view, shard, |list| {
            list.children.retain(|old| new.children.iter().all(|it| it.parent != old.parent));
            for tasks in new.replaced {
                match list.replaced.iter_mut().find(|old| old.parent.is(&tasks.parent)) {
                    Some(old) => old.is_required |= tasks.is_required,
                    None => list.replaced.push(tasks),
                }
            }
            for cancelled in new.cancelled {
                list.cancelled.retain(|old| old.task != cancelled.task);
                list.cancelled.push(cancelled);
            }
            list.children.extend(new.children);
            list.redone.extend(new.redone);
        })?;
    }
    Ok(())
}

fn edit(
    view: &mut View,
    shard: u32,
    edit: impl FnOnce(&mut Superseded),
) -> Result<(), DecideError> {
    if !view.header()?.has_superseded {
        return Ok(());
    }
    let mut list = view.superseded_shard(shard)?.cloned().unwrap_or_default();
    edit(&mut list);
    view.put(Key::Superseded(shard), (!list.is_empty()).then_some(Record::Superseded(list)))
}

/// Removes the child tasks from which those of a newly added step inherit.
pub(super) fn children_replaced(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let definition = view.definition(step)?;
    if definition.plan.uses.children().is_none() {
        return Ok(());
    }
    let collected = definition.replaces.clone().filter(|it| it.child.is_some());
    let step = definition.replaces.as_ref().map_or(step, |parent| &parent.step).clone();
    if definition.is_guessed_replacement {
        return edit(view, shard_of(&step), |list| {
            list.children.iter_mut().for_each(|it| it.is_guessed |= it.parent.step == step);
        });
    }
    // Collected tasks are matched only by their call, whichever step has their ID now.
    edit(view, shard_of(&step), |list| {
        let child = collected.and_then(|it| it.child);
        list.children.retain(|it| it.parent.step != step || it.parent.child != child);
    })
}
