//! Applies inherited state when a step is first released.
//!
//! A step that had finished keeps its outcome and the steps that it added. An unfinished step
//! inherits its side effects and is released again.

use crate::digest::RecordsDigest;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::rules::decision::{Decision, digest};
use crate::rules::effects::superseded;
use crate::rules::tasks::submit::definition_records;
use crate::state::event::{Change, Forking, Inheriting, SettledState};
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{
    Definition, InheritedDefinition, InheritedJournal, InheritedResult, InheritedStep, Key, Record,
    StepState,
};
use crate::state::view::View;
use crate::time::Time;

/// The number of calls whose records are loaded in one round trip.
const PREFETCH_CALLS: usize = 64;

/// Returns the step's inherited result, if it applies. In a later round the step runs instead.
fn result_to_take<'v>(
    view: &'v View,
    definition: &Definition,
    state: &StepState,
) -> Result<Option<&'v InheritedResult>, DecideError> {
    if !definition.inherits || state.has_inherited || state.round > 1 {
        return Ok(None);
    }
    let Some(inherited) = view.inherited(&definition.plan.id)? else { return Ok(None) };
    let Some(result) = inherited.result.as_deref() else { return Ok(None) };
    Ok(is_same_step(view, definition, inherited)?.then_some(result))
}

/// Returns false if the step merely has the ID of the one whose state it inherits. That happens
/// if it was added by a step that ran in this task, for example after a rewind.
fn is_same_step(
    view: &View,
    definition: &Definition,
    inherited: &InheritedStep,
) -> Result<bool, DecideError> {
    if let Some(call) = &inherited.call {
        return Ok(call.call == definition.call);
    }
    let Some(by) = &definition.added_by else { return Ok(true) };
    view.require([Key::Inherited(by.clone()), Key::Step(by.clone())])?;
    let result = view.inherited(by)?.and_then(|it| it.result.as_deref());
    let mut added = result.into_iter().flat_map(|result| &result.added);
    Ok(view.step(by)?.round == 1 && added.any(|it| it.definition.plan == definition.plan))
}

/// Returns true if the step inherits its result, so its expressions need no evaluation.
pub(crate) fn settles(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<bool, DecideError> {
    Ok(result_to_take(view, definition, state)?.is_some())
}

/// Applies a step's inherited state. Returns `None` if there is none, or it was already applied.
pub(crate) fn take_over(
    view: &View,
    definition: &Definition,
    state: &StepState,
    now: Time,
) -> Result<Option<Decision>, DecideError> {
    let step = &definition.plan.id;
    if !definition.inherits || state.has_inherited {
        return Ok(None);
    }
    let Some(inherited) = view.inherited(step)? else { return Ok(None) };
    if let Some(journal) = inherited.journal.as_ref().filter(|_| state.round == 1)
        && let Some(next) = restore_call(view, step, journal, now)?
    {
        return Ok(Some(next));
    }
    let result = result_to_take(view, definition, state)?;
    let mut decision = Decision::default();
    if let Some(result) = result.filter(|result| !result.added.is_empty()) {
        let ids = result.added.iter().map(|it| &it.definition.plan.id);
        if let Some(held) = hold_if_taken(view, step, ids, now)? {
            return Ok(Some(held));
        }
        let added = with_predecessors(view, &result.added)?.into_iter();
        let records =
            added.flat_map(|it| definition_records(it.definition, &it.needs, it.dependents));
        decision.payloads = records.collect();
        let definitions_sha256 = RecordsDigest::of(&decision.payloads);
        let steps: Vec<(StepId, u32)> =
            result.added.iter().map(|it| (it.definition.plan.id.clone(), it.waits)).collect();
        let names = steps.iter().map(|(step, _)| step.clone()).collect();
        decision.payloads.push((Key::Order(view.header()?.order_chunks), Record::Names(names)));
        decision.changes.push(Change::StepsAdded { by: step.clone(), steps, definitions_sha256 });
    }
    decision.changes.push(Change::StepInherited(Inheriting {
        step: step.clone(),
        task: inherited.task.clone(),
        settled: result.and_then(|result| SettledState::of(&result.status)),
        artifacts: result.map(|result| result.artifacts.clone()).unwrap_or_default(),
        checkpoint: result.and_then(|result| result.checkpoint.clone()),
        inherited_sha256: digest(inherited),
    }));
    Ok(Some(decision))
}

/// Holds a step if another one has taken the ID of a step that it restores. Running it instead
/// could repeat the effects of those steps.
fn hold_if_taken<'s>(
    view: &View,
    step: &StepId,
    mut ids: impl Iterator<Item = &'s StepId> + Clone,
    now: Time,
) -> Result<Option<Decision>, DecideError> {
    view.require(ids.clone().cloned().map(Key::Definition))?;
    Ok(ids.find(|id| view.definition(id).is_ok()).map(|id| {
        let message = format!(
            "it had added step `{id}` in the original task, but another step has used that ID \
             here; give the steps different IDs, and fork again"
        );
        let hold = Hold::new(HoldReason::Failures, message, now);
        Change::StepHeld { step: step.clone(), hold }.into()
    }))
}

/// Links restored steps to those that replaced them in the source after the checkpoint.
fn with_predecessors(
    view: &View,
    added: &[InheritedDefinition],
) -> Result<Vec<InheritedDefinition>, DecideError> {
    let (mut added, mut parents) = (added.to_vec(), Vec::new());
    for InheritedDefinition { definition, .. } in &mut added {
        let step = &definition.plan.id;
        if definition.plan.uses.children().is_some()
            && view.inherited(step)?.is_none_or(|it| it.result.is_none())
        {
            parents.push(definition);
        }
    }
    superseded::link_children(view, parents)?;
    Ok(added)
}

/// Records that another task was forked from this one. Idempotent.
pub(crate) fn note_fork(
    view: &View,
    task: &TaskId,
    checkpoint: u64,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Forks])?;
    view.header()?;
    if view.forks()?.iter().any(|fork| fork.task == *task) {
        return Ok(Decision::unchanged());
    }
    super::eligibility::require_no_pending_undo(view)?;
    Ok(Change::TaskForked(Forking { task: task.clone(), checkpoint }).into())
}

/// Adds the next inherited call of a function. Returns `None` once all have settled.
fn restore_call(
    view: &View,
    function: &StepId,
    journal: &InheritedJournal,
    now: Time,
) -> Result<Option<Decision>, DecideError> {
    let state = view.function(function)?;
    let position = state.length as usize;
    let Some(step) = journal.calls.get(position) else { return Ok(None) };
    if !state.open.is_empty() {
        return Ok(Some(Decision::unchanged()));
    }
    let page = journal.calls[position..].iter().take(PREFETCH_CALLS - position % PREFETCH_CALLS);
    let keys = [Key::Inherited, Key::Definition, Key::Step, Key::Effects];
    view.require(page.flat_map(|call| keys.map(|key| key(call.clone()))))?;
    if let Some(held) = hold_if_taken(view, function, std::iter::once(step), now)? {
        return Ok(Some(held));
    }
    let Some(definition) = view.inherited(step)?.and_then(|it| it.call.clone()) else {
        return Ok(None);
    };
    let mut payloads = vec![(Key::Definition(step.clone()), Record::Definition(definition))];
    let added = Change::StepsAdded {
        by: function.clone(),
        steps: vec![(step.clone(), 0)],
        definitions_sha256: RecordsDigest::of(&payloads),
    };
    payloads.push((Key::Order(view.header()?.order_chunks), Record::Names(vec![step.clone()])));
    Ok(Some(Decision { changes: vec![added], payloads }))
}
