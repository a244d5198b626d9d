//! Prevents a step from repeating [superseded](crate::state::superseded) work under another ID.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::decision::{Decision, digest};
use crate::rules::steps::step_tree::AddedStep;
use crate::state::event::{Change, EffectsSuperseded, Remainder, RepeatDecided};
use crate::state::hold::{Answer, HeldEffect, Hold, HoldReason};
use crate::state::record::{Definition, Key, MAIN_EFFECT, Payload, Record, StepGroup, StepState};
use crate::state::superseded::{SupersededEffect, shard_of};
use crate::state::view::{View, call_digest, receipt_key};
use crate::time::Time;

/// Lists the work that running some steps again supersedes: their effects, and the work of the
/// steps that they have added.
pub(crate) fn list<'s>(
    view: &View,
    rerun: impl Iterator<Item = &'s StepId>,
    added: impl IntoIterator<Item = &'s StepId>,
) -> Result<Option<Change>, DecideError> {
    let mut steps = BTreeSet::new();
    for step in rerun {
        if view.step(step)?.effects > 0 {
            steps.insert(step.clone());
        }
    }
    for step in added {
        if view.has_work_to_supersede(step)? {
            steps.insert(step.clone());
        }
    }
    let work = EffectsSuperseded { steps: steps.into_iter().collect(), inherited_sha256: None };
    Ok((!work.steps.is_empty()).then_some(Change::EffectsSuperseded(work)))
}

/// Returns true if a step's own effect is listed as superseded.
pub(crate) fn is_listed(
    view: &View,
    step: &StepId,
    name: &str,
    generation: u32,
) -> Result<bool, DecideError> {
    let list = view.superseded_shard(shard_of(step))?;
    Ok(list.is_some_and(|list| list.effects.iter().any(|it| it.is(step, name, generation))))
}

/// Returns a hold if a new effect may repeat a superseded one of the same handler.
pub(crate) fn hold_repeat(
    view: &View,
    definition: &Definition,
    state: &StepState,
    name: &str,
    request_sha256: &str,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    let step = &definition.plan.id;
    let is_rerun = state.round > 1 || definition.follows_rerun;
    if !is_rerun || !view.header()?.has_superseded || definition.step_group() != StepGroup::Main {
        return Ok(None);
    }
    let own = view.effects(step)?.remove(name);
    // For a changed request the step's own ledger decides, unless another step sent that request.
    let is_changed =
        own.as_ref().is_some_and(|own| own.is_confirmed() && own.request_sha256 != request_sha256);
    let is_known = own.is_some_and(|own| own.is_confirmed() || own.is_open() || own.is_undone());
    if (is_known && !is_changed) || state.allowed_repeats.iter().any(|allowed| allowed == name) {
        return Ok(None);
    }
    let is_identical = |earlier: &SupersededEffect| earlier.request_sha256 == request_sha256;
    let listed = view.superseded()?.into_iter().flat_map(|list| &list.effects);
    let mut similar: Vec<&SupersededEffect> = listed
        .filter(|it| it.handler == definition.plan.uses.as_str())
        .filter(|it| it.name == name || !(is_declared(name) || is_declared(&it.name)))
        .collect();
    view.require_steps(similar.iter().map(|earlier| &earlier.step))?;
    similar
        .retain(|it| is_identical(it) || (!is_changed && may_replace(view, definition, name, it)));
    let similar = similar.into_iter().filter(|it| it.step == *step || !will_reuse(view, it));
    let Some(earlier) = similar.min_by_key(|it| (!is_identical(it), it.at)) else {
        return Ok(None);
    };
    let message = format!(
        "effect `{name}` may repeat an earlier run: step `{}` {} `{}` with {} request",
        earlier.step,
        if earlier.receipt.is_some() { "sent" } else { "may have sent" },
        earlier.name,
        if is_identical(earlier) { "the same" } else { "a different" },
    );
    let (name, key) = (name.to_owned(), earlier.key.clone());
    Ok(Some(Hold {
        effect: Some(HeldEffect { name, key, request_sha256: Some(request_sha256.to_owned()) }),
        repeats: Some(Box::new(earlier.clone())),
        ..Hold::new(HoldReason::EffectChanged, message, now)
    }))
}

/// Returns true for the names of a step's declared effect: `main`, or `main.…` in the SDKs.
fn is_declared(name: &str) -> bool {
    name.split('.').next() == Some(MAIN_EFFECT)
}

/// Returns true if an effect may be a changed version of an earlier one.
fn may_replace(view: &View, step: &Definition, name: &str, earlier: &SupersededEffect) -> bool {
    if earlier.step == step.plan.id {
        return earlier.name == name || !earlier.exact_only;
    }
    // All declared effects share a name, so it does not relate a planned step to another step.
    let is_unrelated =
        is_declared(name) && step.added_by.is_none() && view.definition(&earlier.step).is_ok();
    earlier.name == name && !earlier.exact_only && !is_unrelated
}

/// Returns true if the step that sent an effect is running again unchanged. Its siblings in a
/// fan-out do not repeat it.
fn will_reuse(view: &View, earlier: &SupersededEffect) -> bool {
    view.definition(&earlier.step).is_ok_and(|definition| definition.revised == earlier.revised)
        && view.step(&earlier.step).is_ok_and(|state| !state.is_settled())
}

/// Applies `keep` or `send_also` to a step that [`hold_repeat`] held.
pub(crate) fn decide(
    view: &View,
    step: &StepId,
    held: &HeldEffect,
    earlier: &SupersededEffect,
    answer: Answer,
) -> Result<Decision, DecideError> {
    let own = view.effects(step)?.remove(&held.name);
    let generation = own.map_or(1, |own| own.generation + u32::from(own.is_confirmed()));
    let receipt = match receipt_key(earlier).map(|key| view.get(&key)).transpose()?.flatten() {
        _ if answer != Answer::Keep => None,
        Some(Record::Payload(receipt)) => Some(receipt.clone()),
        _ => Some(Payload::Inline(Value::Null)),
    };
    // A step that already existed beside the earlier one may not be its replacement.
    let remains = match held.request_sha256.as_ref() == Some(&earlier.request_sha256) {
        false if earlier.step == *step => None,
        false if view.step(step)?.round > 1 => Some(Remainder::Similar),
        false if receipt.is_some() => Some(Remainder::Identical),
        true | false => None,
    };
    let mut decision = Decision::from(Change::RepeatDecided(RepeatDecided {
        step: step.clone(),
        name: held.name.clone(),
        generation,
        request_sha256: held.request_sha256.clone().unwrap_or_default(),
        earlier: Box::new(earlier.clone()),
        receipt_sha256: receipt.as_ref().map(digest),
        remains,
    }));
    let key = Key::Receipt(step.clone(), held.name.clone(), generation);
    decision.payloads.extend(receipt.map(|receipt| (key, Record::Payload(receipt))));
    Ok(decision)
}

/// Links added steps to the work that they inherit: that of the same step in the source task, and
/// the child tasks of a superseded step.
pub(crate) fn link_predecessors(view: &View, steps: &mut [AddedStep]) -> Result<(), DecideError> {
    if !steps.iter().any(|step| step.version.definition.follows_rerun) {
        return Ok(());
    }
    view.require(steps.iter().map(|step| Key::Inherited(step.id().clone())))?;
    let mut parents = Vec::new();
    for definition in steps.iter_mut().map(|step| &mut step.version.definition) {
        let (id, handler) = (&definition.plan.id, definition.plan.uses.as_str());
        let list = view.superseded_shard(shard_of(id))?;
        let mut effects = list.into_iter().flat_map(|list| &list.effects);
        definition.inherits = view.inherited(id)?.is_some()
            && !effects.any(|effect| effect.step == *id && effect.handler != handler);
        if definition.plan.uses.children().is_some() {
            parents.push(definition);
        }
    }
    link_children(view, parents)
}

/// Links steps that start child tasks to the superseded steps that they replace.
pub(crate) fn link_children(
    view: &View,
    mut parents: Vec<&mut Definition>,
) -> Result<(), DecideError> {
    if parents.is_empty() {
        return Ok(());
    }
    let mut free: Vec<_> = view.superseded()?.into_iter().flat_map(|list| &list.children).collect();
    free.sort_by_key(|earlier| earlier.at);
    // Match identical calls first, then equal IDs, then the same kind, then the oldest step.
    for pass in 0..4 {
        for definition in parents.iter_mut().filter(|it| it.replaces.is_none()) {
            let (plan, call) = (&definition.plan, call_digest(&definition.plan));
            let found = free.iter().position(|earlier| match pass {
                0 => earlier.call_sha256 == call,
                1 => earlier.parent.step == plan.id,
                2 => plan.uses.children().is_some_and(|it| it.plan.kind == earlier.kind),
                _ => true,
            });
            definition.replaces = found.map(|index| free.remove(index).parent.clone());
        }
    }
    Ok(())
}
