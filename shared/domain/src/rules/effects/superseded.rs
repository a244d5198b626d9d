//! Lists [superseded](crate::state::superseded) work, and links new steps to the work that they
//! replace.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::functions::turns;
use crate::rules::steps::step_tree::AddedStep;
use crate::state::event::{Change, EffectsSuperseded, LineageChange};
use crate::state::record::{CallKind, Definition, Effect, Key, StepGroup, StepState, StepStatus};
use crate::state::superseded::{Match, ParentStep, ReplacedTasks, SupersededChildren, shard_of};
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

/// Lists the work of a call whose result now stands for another call.
pub(crate) fn keep_call(view: &View, call: Option<&StepId>) -> Result<Vec<Change>, DecideError> {
    let Some(call) = call else { return Ok(Vec::new()) };
    view.require_steps([call])?;
    let Some(listed) = list(view, std::iter::empty(), [call])? else { return Ok(Vec::new()) };
    let mut changes = vec![listed, LineageChange::CallRemoved { call: call.clone() }.into()];
    if view.step(call)?.children.is_some() || has_tasks_in_source(view, call)? {
        let tasks = vec![ReplacedTasks::in_use(ParentStep::new(view.task(), call), None)];
        changes.push(LineageChange::TasksReplaced { tasks }.into());
    }
    Ok(changes)
}

/// Lists the work of the calls that have not succeeded in a turn that is ending. The state that it
/// saves lacks their results, so the next turn could make the same calls again.
pub(crate) fn abandon_calls(view: &View) -> Result<Vec<Change>, DecideError> {
    list_calls_of_turn(view, |state| !matches!(state.status, StepStatus::Succeeded { .. }))
}

/// Lists the work of all calls of a turn that is about to end without having saved its state.
pub(crate) fn abandon_unsaved_turn(view: &View) -> Result<Vec<Change>, DecideError> {
    if !turns::has_yet_to_save(view)? {
        return Ok(Vec::new());
    }
    let mut changes = list_calls_of_turn(view, |_| true)?;
    if !changes.is_empty() {
        changes.insert(0, LineageChange::TurnUnsaved.into());
    }
    Ok(changes)
}

fn list_calls_of_turn(
    view: &View,
    is_abandoned: impl Fn(&StepState) -> bool,
) -> Result<Vec<Change>, DecideError> {
    let header = view.header()?;
    // A rewind that has replaced the turn collects all of its effects.
    let is_current = header.turn().is_some() && header.lineage().superseded.is_none();
    if !is_current || header.effects + header.children == 0 {
        return Ok(Vec::new());
    }
    let steps = view.definitions()?.into_iter().filter(|it| it.step_group() == StepGroup::Main);
    let steps = Vec::from_iter(steps.map(|it| &it.plan.id));
    view.require_steps(steps.iter().copied())?;
    let (mut abandoned, mut tasks) = (Vec::new(), Vec::new());
    for step in steps {
        let state = view.step(step)?;
        if state.is_withdrawn() || !is_abandoned(&state) {
            continue;
        }
        abandoned.push(step);
        if state.children.is_some() {
            tasks.push(ReplacedTasks::in_use(ParentStep::new(view.task(), step), None));
        }
    }
    let mut changes = Vec::from_iter(list(view, abandoned.into_iter(), [])?);
    changes.extend((!tasks.is_empty()).then(|| LineageChange::TasksReplaced { tasks }.into()));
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

/// Returns true if a step's own effect is listed as superseded, and reusing it changes the entry.
pub(crate) fn is_listed(
    view: &View,
    step: &StepId,
    name: &str,
    effect: &Effect,
) -> Result<bool, DecideError> {
    let is_sent = effect.sent_sha256() == effect.request_sha256;
    let own = view.effect_ref(step, name, effect);
    let mut entries = view.superseded_shard(shard_of(step))?.into_iter().flat_map(|it| &it.effects);
    Ok(entries.any(|it| it.is(&own) && (is_sent || !it.exact_only)))
}

/// Returns true if a closure runs again after a rewind or in a fork. Nothing shows whether it would
/// make the request that its effect was sent with.
pub(super) fn may_have_changed(
    view: &View,
    step: &Definition,
    name: &str,
    effect: &Effect,
) -> Result<bool, DecideError> {
    if !super::requests::is_opaque(step, name) || !view.header()?.has_superseded {
        return Ok(false);
    }
    let own = view.effect_ref(&step.plan.id, name, effect);
    let listed = view.superseded_shard(shard_of(&step.plan.id))?;
    Ok(listed.into_iter().flat_map(|it| &it.effects).any(|it| it.is(&own) && !it.exact_only))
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
        let (id, handler) = (&definition.plan.id, definition.plan.uses.as_str());
        let list = view.superseded_shard(shard_of(id))?;
        let mut effects = list.into_iter().flat_map(|list| &list.effects);
        definition.inherits = view.inherited(id)?.is_some()
            && !effects.any(|effect| effect.step == *id && effect.handler != handler);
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
            if let Some(earlier) = found.map(|index| free.remove(index))
                && is_intact(view, earlier)?
            {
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

/// Returns false if another task has taken a receipt of a collected task.
fn is_intact(view: &View, earlier: &SupersededChildren) -> Result<bool, DecideError> {
    let listed = view.superseded_shard(shard_of(&earlier.parent.step))?.into_iter();
    for effect in listed.flat_map(|it| &it.effects).filter(|it| it.is_below(&earlier.parent)) {
        if view.match_of(effect)? == Some(Match::Taken) {
            return Ok(false);
        }
    }
    Ok(true)
}
