//! Starts a `redo` round, which reruns every step from the target to the failed step.
//!
//! Dependents are notified within a round, so overlapping redos are merged: unfinished steps of the
//! earlier round restart in the new one.

use std::collections::BTreeSet;

use super::rewound_steps::count_waits;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::attempts::running;
use crate::rules::decision::Decision;
use crate::rules::effects::superseded;
use crate::rules::steps::step_tree::StepTree;
use crate::state::event::Change;
use crate::state::outcome::{Failure, FailureClass, MESSAGE_BYTES_MAX, truncate};
use crate::state::record::{
    Definition, Dependent, Key, LIST_CHUNK, Record, RoundFailure, SkipReason, StepStatus,
};
use crate::state::view::View;

pub(crate) fn open_round(
    view: &View,
    definition: &Definition,
    from: &StepId,
    failure: &Failure,
) -> Result<Decision, DecideError> {
    let by = definition.plan.id.clone();
    let round = view.header()?.round + 1;
    let steps = steps(view, definition)?;
    let (header, ids) = (view.header()?, steps.iter().map(|(step, _)| step));
    let message = truncate(&failure.message, MESSAGE_BYTES_MAX);
    let why = RoundFailure {
        output: failure.output.clone(),
        steps: ids.clone().cloned().collect(),
        skipped: skipped(view, &steps)?,
        confirmations: header.confirmations,
        ..RoundFailure::new(by.clone(), failure.class, message, round)
    };
    let message = format!("step `{by}` failed, so this step reruns in round {round}");
    let mut changes = interrupt_attempts(view, &message, ids.clone().filter(|step| **step != by))?;
    if header.order_chunks > 1 && header.effects + header.children > 0 {
        let added = StepTree::read(view)?.descendants(ids.clone());
        changes.extend(superseded::list_redone(view, ids, added)?);
    }
    changes.push(Change::RoundOpened { by, from: from.clone(), round, steps });
    Ok(Decision { changes, payloads: vec![(Key::Failure(round), Record::Failure(why))] })
}

/// Returns the steps of the round, each with the number of needs that it waits for.
fn steps(view: &View, definition: &Definition) -> Result<Vec<(StepId, u32)>, DecideError> {
    let own = &definition.redo;
    let mut all: BTreeSet<StepId> = own.iter().map(|(step, _)| step.clone()).collect();
    add_open_steps(view, &mut all)?;
    let is_waiting = |step| view.step(step).is_ok_and(|state| state.remaining > 0);
    if all.len() == own.len() && !all.iter().any(is_waiting) {
        return Ok(own.clone()); // needs outside the round are done, or the step would not have run
    }
    loop {
        let (waits, joins) = count_waits(view, &all, &BTreeSet::new())?;
        if joins.is_empty() {
            return Ok(waits.into_iter().map(|(step, state)| (step, state.waits)).collect());
        }
        all.extend(joins);
        add_open_steps(view, &mut all)?;
    }
}

/// Adds the unfinished steps of every earlier round in which one of these steps is unfinished.
fn add_open_steps(view: &View, all: &mut BTreeSet<StepId>) -> Result<(), DecideError> {
    view.require(all.iter().cloned().map(Key::Step))?;
    let mut rounds = BTreeSet::new();
    for step in all.iter() {
        let state = view.step(step)?;
        if state.round > 1 && state.blocks_dependents() {
            rounds.insert(state.round);
        }
    }
    view.require(rounds.iter().map(|round| Key::Failure(*round)))?;
    for round in rounds {
        let Some(Record::Failure(earlier)) = view.get(&Key::Failure(round))? else { continue };
        if earlier.notifies_all {
            continue;
        }
        view.require(earlier.steps.iter().cloned().map(Key::Step))?;
        for step in &earlier.steps {
            let state = view.step(step)?;
            if state.round == round && state.blocks_dependents() {
                all.insert(step.clone());
            }
        }
    }
    Ok(())
}

/// Returns the steps that stay skipped in the new round because of a need outside it. That need
/// does not notify them again.
pub(crate) fn skipped(view: &View, steps: &[(StepId, u32)]) -> Result<Vec<StepId>, DecideError> {
    let within: BTreeSet<&StepId> = steps.iter().map(|(step, _)| step).collect();
    let mut skipped = Vec::new();
    for (step, _) in steps {
        if view.step(step)?.need_skipped && is_skipped_from_outside(view, step, &within)? {
            skipped.push(step.clone());
        }
    }
    Ok(skipped)
}

fn is_skipped_from_outside(
    view: &View,
    step: &StepId,
    within: &BTreeSet<&StepId>,
) -> Result<bool, DecideError> {
    view.require([Key::Definition(step.clone())])?;
    let chunks = view.definition(step)?.needs_count.div_ceil(LIST_CHUNK as u32);
    let needs: Vec<Key> = (0..chunks).map(|chunk| Key::Needs(step.clone(), chunk)).collect();
    view.require(needs.iter().cloned())?;
    for key in &needs {
        let outside: Vec<&StepId> =
            view.names(key)?.iter().filter(|need| !within.contains(need)).collect();
        view.require(outside.iter().map(|need| Key::Step((*need).clone())))?;
        view.require(outside.iter().map(|need| Key::Definition((*need).clone())))?;
        for need in outside {
            let skipped = matches!(
                view.step(need)?.status,
                StepStatus::Skipped { reason: SkipReason::Condition | SkipReason::Need, .. }
            );
            if skipped && !tolerates(view, step, need)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// True if the `if` of `step` names `need`.
fn tolerates(view: &View, step: &StepId, need: &StepId) -> Result<bool, DecideError> {
    let definition = view.definition(need)?;
    let named = |list: &[Dependent]| {
        list.iter().find(|dependent| dependent.step == *step).map(|dependent| dependent.tolerant)
    };
    if let Some(tolerant) = named(&definition.dependents) {
        return Ok(tolerant);
    }
    for chunk in 0..definition.dependents_chunks {
        if let Some(tolerant) = named(view.dependents(need, chunk)?) {
            return Ok(tolerant);
        }
    }
    Ok(true) // `step` is not a dependent, so `need` cannot skip it
}

/// Ends the running attempts of an earlier round without charging them. The claim of every ready
/// step is read, even if it is absent, so that the commit guards against a concurrent claim.
pub(crate) fn interrupt_attempts<'s>(
    view: &View,
    message: &str,
    steps: impl Iterator<Item = &'s StepId>,
) -> Result<Vec<Change>, DecideError> {
    let mut ready = Vec::new();
    for step in steps {
        if matches!(view.step(step)?.status, StepStatus::Ready { .. }) {
            ready.push(step);
        }
    }
    view.require(ready.iter().map(|step| Key::Claim((*step).clone())))?;
    let failure = Failure::new(FailureClass::Cancelled, message);
    let mut changes = Vec::new();
    for step in ready {
        if let Some(claim) = view.claim(step)? {
            let cost = running::assumed_cost(view.definition(step)?, claim);
            changes.push(running::attempt_failed(step, claim, &failure, &cost, false));
        }
    }
    running::mark_taken(view, changes)
}
