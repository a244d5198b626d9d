//! Loads the [earlier child task](standfast_domain::rules::fork::predecessors) that a new one
//! replaces.

use std::collections::BTreeSet;

use serde_json::Value;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::plan::Plan;
use standfast_domain::rules::Submission;
use standfast_domain::rules::fork::Inheritance;
use standfast_domain::rules::fork::predecessors::{EarlierChild, earlier_children};
use standfast_domain::rules::lineage::{
    ChildRestart, cancelled_again, child_restart, outlives_replacement,
};
use standfast_domain::state::record::{ChildPosition, Definition, Key, Restart};
use standfast_domain::state::superseded::{CancelledTask, ParentStep};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use super::ChildrenStep;
use crate::commands::fork::with_effects_of;
use crate::ports::StoreError;
use crate::{Engine, EngineError};

/// The steps that started matching child tasks, nearest first, with the index of each match.
pub(super) struct EarlierTasks(Vec<(ParentStep, Vec<Option<EarlierChild>>)>);

impl EarlierTasks {
    /// Returns the nearest task that had started matching ones, or the one at which the search
    /// has ended, possibly because it was deleted.
    pub fn source(&self) -> Option<&TaskId> {
        let nearest = self.0.iter().find(|(_, matches)| matches.iter().any(Option::is_some));
        nearest.or(self.0.last()).map(|(source, _)| &source.task)
    }
}

/// The tasks that a new child task replaces.
pub(super) struct Predecessors {
    /// Those that exist, the nearest last.
    pub found: Vec<TaskId>,
    /// The parents and positions of nearer ones, which were deleted or never created.
    pub missing: Vec<(TaskId, ChildPosition)>,
}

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
    // The ledger matches the effects of collected tasks by content, whichever call had sent them.
    let is_collected = definition.replaces.as_ref().is_none_or(|it| it.child.is_some());
    if definition.call.is_some() && own.header.lineage().has_collected && is_collected {
        return Ok(None);
    }
    let this = ParentStep::new(task, &definition.plan.id);
    let mut open = vec![this.clone()];
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    while let Some(parent) = open.pop() {
        if seen.insert(parent.clone()) {
            // A step that is added again names itself as replaced, together with its child task.
            let is_own = parent.is(&this);
            let earlier = engine
                .query(&parent.task, |view| earlier_children(view, &parent.step, is_own, items));
            let earlier = earlier.await?;
            open.extend(earlier.inherited.into_iter().chain(earlier.replaced));
            found.push((parent, earlier.matches));
        }
    }
    Ok(Some(EarlierTasks(found)))
}

pub(super) async fn predecessors(
    engine: &Engine,
    task: &TaskId,
    position: &ChildPosition,
    item: Option<&Value>,
    earlier: Option<&EarlierTasks>,
    is_call: bool,
) -> Result<Predecessors, EngineError> {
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
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for (parent, next, item) in candidates.into_iter().rev().chain([(task, position.clone(), item)])
    {
        let known = found.len();
        for start in 1..next.start {
            let position = ChildPosition { start, ..next.clone() };
            let before = position.task(parent);
            let view = engine.view(&before, &[Key::Header, Key::Meta]).await?;
            let (Ok(header), Ok(meta)) = (view.header(), view.meta()) else {
                missing.push((parent.clone(), position));
                continue;
            };
            if is_call && header.lineage().superseded.is_some() {
                // The ledger has collected it, together with the starts before it.
                found.truncate(known);
            } else if meta.parent.as_ref().is_some_and(|it| it.item.as_ref() == item)
                && !found.contains(&before)
            {
                found.push(before);
                missing.clear(); // it has inherited their effects
            }
        }
    }
    Ok(Predecessors { found, missing })
}

/// Cancels the predecessors that have outlived their parents. Returns true if all had ended, so
/// that the new task can inherit all their effects.
pub(super) async fn stop_detached(
    engine: &Engine,
    predecessors: &[TaskId],
    root: &TaskId,
    kept_at: Option<Time>,
) -> Result<bool, EngineError> {
    let mut have_ended = true;
    for task in predecessors {
        match engine.query(task, |view| outlives_replacement(view, root, kept_at)).await {
            Ok(true) => have_ended = false,
            Ok(false) | Err(EngineError::Refused(CommandRejection::TaskNotFound(_))) => continue,
            Err(error) => return Err(error),
        }
        engine.cancel_as_system(task, format!("task {root} runs its step again")).await?;
    }
    Ok(have_ended)
}

/// Adds what a new child task inherits from its predecessors to its submission. Returns the actor
/// who creates it: the person whose cancellation still applies, if there is one.
pub(super) async fn inherit(
    engine: &Engine,
    child: &TaskId,
    submission: &mut Submission,
    predecessors: &[TaskId],
    cancelled: Option<&CancelledTask>,
    restart: Option<&Restart>,
) -> Result<Principal, EngineError> {
    let Some(link) = &submission.parent else { return Ok(Principal::system()) };
    let (plan, step) = (&submission.plan, &link.position.step);
    // The nearest predecessor with the same input decides, unless the ledger knows more about it.
    let (nearest, mut how) = (predecessors.last(), None);
    let is_unlisted = |task: &&TaskId| cancelled.is_none_or(|it| it.task != **task);
    for task in predecessors.iter().rev().take_while(is_unlisted) {
        let last = engine.latest_task(task).await?;
        let decide = |view: &View| child_restart(view, Some(task) == nearest, plan, step, restart);
        how = match engine.query(&last, decide).await {
            Err(EngineError::Refused(CommandRejection::TaskNotFound(_))) => None,
            how => how?,
        };
        if how.is_some() {
            break;
        }
    }
    let how = how.or_else(|| cancelled.map(|it| ChildRestart::after(it.clone(), step, restart)));
    let how = how.unwrap_or(ChildRestart::Afresh);
    let begun = submission.inherited.take().map_or_else(Inheritance::default, |it| *it);
    let mut resumed = None;
    if let (ChildRestart::Resume, Some(nearest)) = (&how, nearest) {
        let mut begun = begun.clone();
        begun.resume_as(child.clone(), submission.ceiling.effects.clone());
        let begun = with_effects_of_all(engine, predecessors, begun).await?;
        resumed = match with_results_of(engine, nearest, child, plan, begun).await {
            // The results do not fit the new task, so it starts over with the effects alone.
            Err(EngineError::Refused(CommandRejection::ForkRefused(_))) => None,
            // Its added steps may exceed the ceiling of a caller who has forked an ancestor.
            all => Some(all?).filter(|it| it.ceiling_violations(&submission.ceiling).is_empty()),
        };
    }
    let mut inherited = match resumed {
        Some(resumed) => resumed,
        None => with_effects_of_all(engine, predecessors, begun).await?,
    };
    let mut actor = Principal::system();
    if let ChildRestart::Cancelled(earlier) = how {
        inherited.cancelled = Some(cancelled_again(&earlier, link.parent(), step));
        actor = earlier.by;
    }
    submission.inherited = (!inherited.is_empty()).then(|| Box::new(inherited));
    Ok(actor)
}

/// Adds the side effects of those `tasks` that still exist.
async fn with_effects_of_all(
    engine: &Engine,
    tasks: &[TaskId],
    mut inherited: Inheritance,
) -> Result<Inheritance, EngineError> {
    for task in tasks {
        if engine.read_header(task).await?.is_some() {
            inherited = with_effects_of(engine, task, inherited).await?;
        }
    }
    Ok(inherited)
}

/// Adds the results of a failed task's finished steps, with copies of their files.
async fn with_results_of(
    engine: &Engine,
    task: &TaskId,
    child: &TaskId,
    plan: &Plan,
    begun: Inheritance,
) -> Result<Inheritance, EngineError> {
    let add = |view: &View| {
        let mut all = begun.clone();
        all.add_results(view, plan)?;
        all.remove_undone(view)?;
        let kept = Vec::from_iter(all.kept_steps().cloned());
        view.require(kept.iter().cloned().map(Key::Artifacts))?;
        for step in kept {
            if let artifacts @ [_, ..] = view.artifacts(&step)? {
                all.add_artifacts(task, &step, artifacts.to_vec());
            }
        }
        Ok(all)
    };
    let all = engine.query(task, add).await?;
    for (to, from) in all.blobs() {
        engine.core.blobs()?.link(from, to).await.map_err(StoreError::from)?;
    }
    if all.workspace.is_some() {
        let blobs = engine.core.blobs()?;
        blobs.link_workspace(task, child).await.map_err(StoreError::from)?;
    }
    Ok(all)
}
