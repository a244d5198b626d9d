//! Lists [superseded](crate::state::superseded) work, and links new steps to the work that they
//! replace.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::steps::step_tree::AddedStep;
use crate::state::event::{Change, EffectsSuperseded, LineageChange};
use crate::state::record::{CallKind, Definition, Key};
use crate::state::superseded::{ParentStep, ReplacedTasks, SupersededChildren};
use crate::state::view::{View, call_digest};

/// Lists the work that running some steps again supersedes: their effects, and the work of the
/// steps that they have added.
pub(crate) fn list<'s>(
    view: &View,
    rerun: impl Iterator<Item = &'s StepId>,
    added: impl IntoIterator<Item = &'s StepId>,
) -> Result<Option<Change>, DecideError> {
    let mut steps = BTreeSet::new();
    for step in rerun {
        if view.step(step)?.effects > 0 || is_sending(view, step)? {
            steps.insert(step.clone());
        }
    }
    for step in added {
        if view.has_work_to_supersede(step)? || is_sending(view, step)? {
            steps.insert(step.clone());
        }
    }
    let work =
        EffectsSuperseded { steps: steps.into_iter().collect(), ..EffectsSuperseded::default() };
    Ok((!work.steps.is_empty()).then_some(Change::EffectsSuperseded(work)))
}

/// Returns true while a step runs under a claim that is its intent.
fn is_sending(view: &View, step: &StepId) -> Result<bool, DecideError> {
    Ok(view.may_have_sent(step)? && view.claim(step)?.is_some())
}

/// Like [`list`], for a redo, which does not withdraw the steps that were added. The calls of a
/// function that runs again stay live, because it replays them.
pub(crate) fn list_redone<'s>(
    view: &View,
    rerun: impl Iterator<Item = &'s StepId> + Clone,
    added: impl IntoIterator<Item = &'s StepId>,
) -> Result<Option<Change>, DecideError> {
    let mut change = list(view, rerun.clone(), added)?;
    if let Some(Change::EffectsSuperseded(work)) = &mut change {
        let rerun = BTreeSet::from_iter(rerun);
        for step in work.steps.iter().filter(|step| !rerun.contains(step)) {
            if view.definition(step)?.called_by().is_none_or(|function| !rerun.contains(function)) {
                work.redone.push(step.clone());
            }
        }
    }
    Ok(change)
}

/// Lists the work of a call whose result now stands for another call.
pub(crate) fn keep_call(view: &View, call: Option<&StepId>) -> Result<Vec<Change>, DecideError> {
    let Some(call) = call else { return Ok(Vec::new()) };
    view.require_steps([call])?;
    let Some(listed) = list(view, std::iter::empty(), [call])? else { return Ok(Vec::new()) };
    let mut changes = vec![listed];
    if view.step(call)?.children.is_some() || has_tasks_in_source(view, call)? {
        let tasks = vec![ReplacedTasks::in_use(ParentStep::new(view.task(), call), None)];
        changes.push(LineageChange::TasksReplaced { tasks }.into());
    }
    Ok(changes)
}

/// Returns true for a call whose child tasks ran in the task from which its result was inherited.
pub(crate) fn has_tasks_in_source(view: &View, step: &StepId) -> Result<bool, DecideError> {
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    Ok(definition.call.is_some()
        && definition.plan.uses.children().is_some()
        && !definition.is_call(CallKind::Continue)
        && state.children.is_none()
        && state.is_settled()
        && !state.is_withdrawn()
        && view.inherited(step)?.is_some_and(|it| it.result.is_some()))
}

/// Links added steps to the work that they inherit: that of the same step in the source task, and
/// the child tasks of a superseded step.
pub(crate) fn link_predecessors(view: &View, steps: &mut [AddedStep]) -> Result<(), DecideError> {
    let has_collected = view.header()?.lineage().has_collected;
    if !has_collected && !steps.iter().any(|step| step.version.definition.follows_rerun) {
        return Ok(());
    }
    view.require(steps.iter().map(|step| Key::Inherited(step.id().clone())))?;
    let mut parents = Vec::new();
    for definition in steps.iter_mut().map(|step| &mut step.version.definition) {
        let inherited = view.inherited(&definition.plan.id)?;
        definition.inherits =
            inherited.is_some_and(|it| it.effects.is_empty() || it.result.is_some());
        if definition.plan.uses.children().is_some() && !definition.is_call(CallKind::Continue) {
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
    for pass in [Likeness::Call, Likeness::Id, Likeness::Plan, Likeness::Kind, Likeness::Any] {
        for definition in parents.iter_mut().filter(|it| it.replaces.is_none()) {
            let (plan, call) = (&definition.plan, call_digest(&definition.plan));
            // The ledger has the effects of a collected task, and matches them by content.
            let is_uncollected = |it: &SupersededChildren| it.parent.child.is_none();
            let compares_plans = pass == Likeness::Plan && definition.call.is_none();
            if compares_plans {
                let steps = free.iter().filter(|it| is_uncollected(it)).map(|it| &it.parent);
                view.require(
                    steps.map(|it| view.key_of(&it.task, Key::Definition(it.step.clone()))),
                )?;
            }
            let found = free.iter().position(|earlier| match pass {
                Likeness::Call => earlier.call_sha256 == call,
                _ if !is_uncollected(earlier) => false,
                Likeness::Id => earlier.parent.step == plan.id,
                Likeness::Plan => compares_plans && has_plan_of(view, definition, &earlier.parent),
                _ if earlier.is_guessed => false,
                Likeness::Kind => {
                    plan.uses.children().is_some_and(|it| it.plan.kind == earlier.kind)
                }
                Likeness::Any => true,
            });
            if let Some(earlier) = found.map(|index| free.remove(index)) {
                definition.replaces = Some(earlier.parent.clone());
                definition.is_guessed_replacement =
                    pass > Likeness::Plan && definition.call.is_none();
            }
        }
    }
    Ok(())
}

/// What a step has in common with the one that it replaces, the best match first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    /// The child plan and its input.
    Call,
    Id,
    Plan,
    Kind,
    Any,
}

fn has_plan_of(view: &View, step: &Definition, earlier: &ParentStep) -> bool {
    let found = view.definition_of(&earlier.task, &earlier.step);
    matches!(found, Ok(Some(it)) if it.plan.uses == step.plan.uses)
}
