//! Creates a step's child tasks in batches.

use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::plan::{ChildrenInput, Fault, Uses};
use standfast_domain::rules::{ChildrenCommand, Family, Submission, TreeCommand};
use standfast_domain::state::record::{CHILDREN_STARTED_MAX, Definition, Key, Record};
use standfast_domain::state::superseded::CancelledTask;
use standfast_domain::state::view::View;
use standfast_domain::time::Time;
use standfast_expressions::json_bytes;

use super::deletions::DeletionCheck;
use super::leftovers::claim_id;
use super::predecessors::EarlierTasks;
use super::{ChildrenStep, Progress, buffered};
use crate::commands::children::predecessors::{
    earlier_tasks, inherit, predecessors, stop_detached,
};
use crate::commands::submission::flow::evaluate_keys;
use crate::ports::{StoreError, Timeline};
use crate::runtime::observation::trace::SpanKey;
use crate::{Engine, EngineError};

/// The maximum total input of the child tasks being created concurrently. Each has its own copy.
const COPIED_INPUT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// What the engine has read to create the child tasks of one run of a step.
pub(super) struct Creation {
    family: Family,
    input: ChildrenInput,
    /// The earlier child tasks that these replace.
    earlier: Option<EarlierTasks>,
    deletions: DeletionCheck,
    /// The cancelled task that a call repeats.
    cancelled: Option<CancelledTask>,
}

/// Creates and records the next batch of a step's child tasks. It stalls if another process is
/// ahead, an ancestor forbids it, or an ID is not free yet.
pub(super) async fn start_children(
    engine: &Engine,
    task: &TaskId,
    definition: &Definition,
    own: &ChildrenStep,
    timeline: Timeline,
    cached: &mut Option<Creation>,
) -> Result<Progress, EngineError> {
    let step = &definition.plan.id;
    if cached.is_none() {
        *cached = read_creation(engine, task, definition, own).await?;
    }
    let Some(creation) = cached.as_ref() else { return Ok(Progress::Stalled) };
    let Creation { family, input, earlier, deletions, cancelled } = creation;
    // A failover must not lose the step and keep its tasks, which could then not report to it.
    engine.confirm(timeline).await?;
    let from = own.children.started;
    let through = own.children.total.min(from + CHILDREN_STARTED_MAX);
    let places = engine.child_places_in(&mut own.view.clone(), step, from..through).await?;
    let places = places.into_iter().filter(|it| it.outcome.is_none());
    let places = Vec::from_iter(places.map(|it| it.position));
    if places.iter().any(|it| it.start > 1) && engine.is_replaced(task, step, own).await? {
        return Ok(Progress::Partial);
    }
    let is_withdrawn = own.children.is_withdrawn_start(family.plan.join);
    let command = own.fence(match is_withdrawn {
        true => ChildrenCommand::Start(through),
        false => ChildrenCommand::Created(through, places.clone()),
    });
    let creations = places.into_iter().map(|position| {
        let child = position.task(task);
        let mut submission = family.submission(position.clone(), input);
        async move {
            let item = submission.parent.as_ref().and_then(|parent| parent.item.as_ref());

            let is_call = definition.call.is_some();
            let mut before =
                Vec::from_iter(definition.replaces.iter().flat_map(|it| it.child.clone()));
            let replaced =
                predecessors(engine, task, &position, item, earlier.as_ref(), is_call).await?;
            before.extend_from_slice(&replaced.found);
            let (root, kept_at) = (&family.ancestors[0], own.header.lineage().kept_at);
            if !stop_detached(engine, &before, root, kept_at).await? {
                return Ok(false);
            }
            let (restart, cancelled) = (own.header.lineage().restart.as_ref(), cancelled.as_ref());
            let actor =
                inherit(engine, &child, &mut submission, &before, cancelled, restart).await?;
            deletions.check(engine, &child, &replaced, &mut submission).await?;
            if is_withdrawn {
                return create_cancelled(engine, task, &child, submission, actor, family).await;
            }
            if submission.plan.flow.singleton.is_some() {
                evaluate_key(&mut submission, engine.now().await?);
            }
            let has_key = submission.plan.flow.singleton.is_some();
            let is_own = engine.create(&child, submission, actor, Vec::new()).await?.changed
                || claim_id(engine, &child, family.meta.created_at).await?;
            if is_own && has_key {
                engine.start_task(&child).await?;
            }
            Ok(is_own)
        }
    });
    let input_bytes: usize = input.input.values().map(json_bytes).sum();
    let at_once = COPIED_INPUT_BYTES_MAX.div_ceil(input_bytes.max(1));
    if !all_exist(buffered(creations, at_once).await)? {
        return Ok(Progress::Stalled);
    }
    if repeat_transfer(engine, task, &family.owner).await? {
        *cached = None;
    }
    // A failover must not lose the tasks and keep the record of their start.
    engine.confirm(timeline).await?;
    engine.command_children(task, step, command).await
}

/// Returns false if an ID was not free yet, or an ancestor has forbidden a creation.
fn all_exist(creations: Vec<Result<bool, EngineError>>) -> Result<bool, EngineError> {
    for created in creations {
        match created {
            Ok(true) => {}
            Ok(false) | Err(EngineError::Refused(CommandRejection::ParentNotOpen(..))) => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// Repeats a concurrent ownership transfer, which may have missed the tasks created for `owner`.
/// Returns true if there was one.
async fn repeat_transfer(
    engine: &Engine,
    task: &TaskId,
    owner: &Principal,
) -> Result<bool, EngineError> {
    // This is read first, because a command that changes nothing makes the lane reload the task.
    let current = engine.query(task, |view| Ok(view.owner()?.owner)).await?;
    let created = TreeCommand::FinishCascade { number: None, owner: owner.clone() };
    Ok(current != *owner && engine.command_tree(task, created).await?.changed)
}

/// Creates a detached task as cancelled, or cancels it if another process has created it. Returns
/// false if its ID is not free yet.
async fn create_cancelled(
    engine: &Engine,
    parent: &TaskId,
    child: &TaskId,
    mut submission: Submission,
    actor: Principal,
    family: &Family,
) -> Result<bool, EngineError> {
    let reason = format!("task {parent} no longer needs it");
    submission.inherited.get_or_insert_default().cancelled.get_or_insert(reason.clone());
    submission.plan.flow.singleton = None;
    if engine.create(child, submission, actor, Vec::new()).await?.changed {
        return Ok(true);
    }
    let is_own = claim_id(engine, child, family.meta.created_at).await?;
    if is_own {
        engine.cancel_as_system(child, reason).await?;
    }
    Ok(is_own)
}

/// Evaluates a task's singleton key. If that fails, the task is created as cancelled, with the
/// error as the reason.
fn evaluate_key(submission: &mut Submission, now: Time) {
    let mut faults = Vec::new();
    let item = submission.parent.as_ref().and_then(|parent| parent.item.as_ref());
    evaluate_keys(&mut submission.plan, item, &mut faults);
    if let Some(Fault { pointer, message, .. }) = faults.first() {
        let inherited = submission.inherited.get_or_insert_default();
        inherited.cancelled.get_or_insert(format!("cannot evaluate `{pointer}`: {message}"));
        submission.plan.flow.singleton = None;
    }
    submission.plan.flow.debounce(now, now);
}

async fn read_creation(
    engine: &Engine,
    task: &TaskId,
    definition: &Definition,
    own: &ChildrenStep,
) -> Result<Option<Creation>, EngineError> {
    let step = &definition.plan.id;
    let Uses::Task(plan) = &definition.plan.uses else { return Ok(None) };
    engine.register_queues_of(&plan.plan.steps).await?;
    let resolution = definition.templated.then(|| Key::Resolution(step.clone(), own.round));
    let keys = Vec::from_iter([Key::Meta, Key::Owner].into_iter().chain(resolution.clone()));
    let mut view = own.view.clone();
    engine.query_view(&mut view, |view| view.require(keys.iter().cloned())).await?;
    if view.meta().is_err() {
        return Ok(None);
    }
    if own.header.revised == 0 && !view.knows(&Key::Definition(step.clone())) {
        let record = Record::Definition(definition.clone().into());
        view.load(Key::Definition(step.clone()), Some(record), None);
    }
    let with = match resolution.and_then(|key| view.get(&key).ok().flatten()) {
        Some(Record::Value(with)) => with,
        _ => &definition.plan.with,
    };
    let input = ChildrenInput::read(with).map_err(|fault| {
        let place = format!("the child tasks of step `{step}`{}", fault.pointer);
        StoreError::Corrupt(format!("{place}: {}", fault.message))
    })?;
    let read = |view: &View| Family::of(view, definition, plan, &own.children.share);
    let mut family = engine.query_view(&mut view, read).await?;
    let span = SpanKey::Step(step.clone(), own.round);
    family.meta.traceparent = engine.core.observers.traceparent(task, &family.meta, &span);
    let earlier = earlier_tasks(engine, task, definition, own, input.items.as_deref()).await?;
    let deletions = DeletionCheck::new(task, definition, earlier.as_ref());
    let cancelled = engine.query_view(&mut view, |view| view.cancellation_for(step)).await?;
    Ok(Some(Creation { family, input, earlier, deletions, cancelled }))
}
