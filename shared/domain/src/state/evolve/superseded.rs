//! Maintains a task's list of superseded work.

use std::collections::BTreeMap;

use super::{effects, retry_keys};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::{Collected, EffectsSuperseded, Remainder, RepeatDecided};
use crate::state::record::{Key, Record};
use crate::state::superseded::{
    EffectRef, Match, ReplacedTasks, Superseded, shard_of, shard_of_text,
};
use crate::state::view::View;
use crate::time::Time;

pub(super) fn listed(view: &mut View, event: &EffectsSuperseded) -> Result<(), DecideError> {
    let inherited = event.inherited_sha256.as_ref().map(|_| view.get(&Key::InheritedEffects));
    let work = match inherited.transpose()?.flatten() {
        Some(Record::Superseded(work)) => work.clone(),
        _ => view.work_of(&event.steps)?,
    };
    add(view, work)
}

pub(super) fn replaced(view: &mut View, tasks: &[ReplacedTasks]) -> Result<(), DecideError> {
    add(view, Superseded { replaced: tasks.to_vec(), ..Superseded::default() })
}

pub(super) fn collected(view: &mut View, event: &Collected) -> Result<(), DecideError> {
    let (effects, cancelled) = (event.effects.clone(), event.cancelled.clone());
    add(view, Superseded { effects, cancelled, ..Superseded::default() })?;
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
    retry_keys::remove(view, work.effects.iter().map(|it| (it.request_id(), it.key.as_str())))?;
    if !work.replaced.is_empty() {
        view.edit_lineage(|it| (it.is_collecting, it.has_collected) = (true, true))?;
    }
    view.forget_matches(&work.effects)?;
    view.forget_cancellation_matches(&work.cancelled)?;
    let mut shards: BTreeMap<u32, Superseded> = BTreeMap::new();
    for tasks in work.replaced {
        shards.entry(shard_of(&tasks.parent.step)).or_default().replaced.push(tasks);
    }
    for effect in work.effects {
        shards.entry(shard_of(&effect.step)).or_default().effects.push(effect);
    }
    for children in work.children {
        shards.entry(shard_of(&children.parent.step)).or_default().children.push(children);
    }
    for task in work.cancelled {
        shards.entry(shard_of_text(&task.start_sha256)).or_default().cancelled.push(task);
    }
    view.require(shards.keys().copied().map(Key::Superseded))?;
    view.edit_header(|header| header.has_superseded = true)?;
    for (shard, new) in shards {
        edit(view, shard, |list| {
            list.effects.retain(|old| new.effects.iter().all(|it| it.key != old.key));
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
            list.effects.extend(new.effects);
            list.children.extend(new.children);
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

/// Removes an effect that was undone, did not happen, or whose receipt was reused.
pub(super) fn remove(view: &mut View, effect: &EffectRef<'_>) -> Result<(), DecideError> {
    edit(view, shard_of(effect.step), |list| list.effects.retain(|it| !it.is(effect)))
}

/// Removes a step's current effect, because the step has reused its receipt. If it did so for
/// another request, the one that was sent remains outstanding.
pub(super) fn reused(view: &mut View, step: &StepId, name: &str) -> Result<(), DecideError> {
    if !view.header()?.has_superseded || view.step(step)?.effects == 0 {
        return Ok(());
    }
    let Some(effect) = view.effects(step)?.remove(name) else { return Ok(()) };
    let own = view.effect_ref(step, name, &effect);
    if effect.sent_sha256() != effect.request_sha256 {
        return edit(view, shard_of(step), |list| {
            for entry in &mut list.effects {
                entry.exact_only |= entry.is(&own);
            }
        });
    }
    if effect.origin.is_some() {
        view.take_inherited(&own.key)?;
    }
    remove(view, &own)
}

/// Records that a step may send an effect in addition to an earlier one with another request.
pub(super) fn sent_also(
    view: &mut View,
    step: &StepId,
    name: &str,
    earlier: &EffectRef<'_>,
) -> Result<(), DecideError> {
    if !view.header()?.has_superseded {
        return Ok(());
    }
    view.edit_step(step, |state| state.allowed_repeats.push(name.to_owned()))?;
    edit(view, shard_of(earlier.step), |list| {
        for effect in &mut list.effects {
            effect.exact_only |= effect.is(earlier);
        }
    })
}

pub(super) fn decided(view: &mut View, at: Time, event: &RepeatDecided) -> Result<(), DecideError> {
    let RepeatDecided { step, name, earlier, .. } = event;
    let is_replaced =
        event.receipt_sha256.is_some() || event.request_sha256 == earlier.request_sha256;
    if event.request_sha256 == earlier.request_sha256 {
        view.take_inherited(&earlier.key)?;
    }
    if earlier.sender.is_some() || earlier.ledger.is_some() {
        match event.remains {
            None if is_replaced => view.record_match(earlier, Match::Taken)?,
            None | Some(Remainder::Identical) => view.record_match(earlier, Match::Different)?,
            Some(Remainder::Similar) => {}
        }
        return match &event.receipt_sha256 {
            Some(receipt_sha256) => effects::adopt(view, at, event, receipt_sha256),
            None => view.edit_step(step, |state| state.allowed_repeats.push(name.clone())),
        };
    }
    if event.takes_key {
        view.require_steps([&earlier.step])?;
    }
    if event.takes_key
        && event.remains.is_none()
        && earlier.step != *step
        && view.step(&earlier.step).is_ok_and(|state| state.is_withdrawn())
    {
        effects::give_up_receipt(view, earlier, at)?;
    }
    match (&event.receipt_sha256, event.remains) {
        (Some(receipt_sha256), _) => effects::adopt(view, at, event, receipt_sha256)?,
        (None, Some(Remainder::Similar)) => {
            view.edit_step(step, |state| state.allowed_repeats.push(name.clone()))?;
        }
        (None, _) => sent_also(view, step, name, &earlier.to_ref())?,
    }
    edit(view, shard_of(&earlier.step), |list| match event.remains {
        Some(Remainder::Identical) => {
            list.effects.iter_mut().for_each(|it| it.exact_only |= it.key == earlier.key);
        }
        None if is_replaced => list.effects.retain(|it| it.key != earlier.key),
        Some(Remainder::Similar) | None => {}
    })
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
    if let Some(parent) = &collected {
        // The new child task inherits these effects, but the code may have moved them elsewhere.
        let listed = view.superseded_shard(shard_of(&step))?.into_iter().flat_map(|it| &it.effects);
        let inherited = listed.filter(|it| it.is_below(parent));
        for effect in Vec::from_iter(inherited.cloned()) {
            view.record_match(&effect, Match::Inherited)?;
        }
    }
    // Collected tasks are matched only by their call, whichever step has their ID now.
    edit(view, shard_of(&step), |list| {
        let child = collected.and_then(|it| it.child);
        list.children.retain(|it| it.parent.step != step || it.parent.child != child);
    })
}
