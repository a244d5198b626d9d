//! Creates a step's child tasks in batches.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use standfast_domain::canonical::digest_hex;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::plan::flow::TaskFlow;
use standfast_domain::plan::{ChildrenInput, ChildrenPlan, Fault, Join, OnStop, Plan, Uses};
use standfast_domain::rules::fork::Inheritance;
use standfast_domain::rules::lineage::child_lineage;
use standfast_domain::rules::{
    ChildrenCommand, Submission, TreeCommand, child_guards, child_lease,
};
use standfast_domain::state::lease::Lease;
use standfast_domain::state::ledger::Job;
use standfast_domain::state::record::{
    ApprovalGuard, CHILDREN_STARTED_MAX, ChildPosition, Definition, Key, Lineage, Meta, Ownership,
    ParentLink, Record,
};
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
use crate::ports::StoreError;
use crate::runtime::observation::trace::SpanKey;
use crate::{Engine, EngineError};

/// The maximum total input of the child tasks being created concurrently. Each has its own copy.
const COPIED_INPUT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The data shared by all child tasks of a step.
pub(super) struct Family {
    meta: Meta,
    owner: Principal,
    former_owners: Vec<Principal>,
    guards: Vec<ApprovalGuard>,
    ancestors: Vec<TaskId>,
    /// The index of the first of `ancestors` whose stop propagates to the children's parent.
    stops_from: u32,
    plan: ChildrenPlan,
    /// The budget and permissions of each child task.
    lease: Lease,
    /// The index of the first of `ancestors` whose lease applies to the child tasks.
    leases_from: Option<u32>,
    lineage: Option<Lineage>,
    job: Job,
    sha256: String,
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
    cached: &mut Option<Family>,
) -> Result<Progress, EngineError> {
    let step = &definition.plan.id;
    if cached.is_none() {
        *cached = read_family(engine, task, definition, own).await?;
    }
    let Some(family) = cached.as_ref() else { return Ok(Progress::Stalled) };
    let from = own.children.started;
    let through = own.children.total.min(from + CHILDREN_STARTED_MAX);
    let places = engine.open_children(task, step, from, CHILDREN_STARTED_MAX as usize).await?;
    if places.iter().any(|it| it.start > 1) && engine.is_replaced(task, step, own).await? {
        return Ok(Progress::Partial);
    }
    let places: Vec<_> = places.into_iter().filter(|it| it.index < through).collect();
    let is_withdrawn = own.children.is_withdrawn_start(family.plan.join);
    let command = own.fence(match is_withdrawn {
        true => ChildrenCommand::Start(through),
        false => ChildrenCommand::Created(through, places.clone()),
    });
    let creations = places.into_iter().map(|position| {
        let child = position.task(task);
        let mut submission = family.submission(position.clone());
        async move {
            let item = submission.parent.as_ref().and_then(|parent| parent.item.as_ref());
            let earlier = family.earlier.as_ref();
            let is_call = definition.call.is_some();
            let mut before =
                Vec::from_iter(definition.replaces.iter().flat_map(|it| it.child.clone()));
            let replaced = predecessors(engine, task, &position, item, earlier, is_call).await?;
            before.extend_from_slice(&replaced.found);
            let (root, kept_at) = (&family.ancestors[0], own.header.lineage().kept_at);
            if !stop_detached(engine, &before, root, kept_at).await? {
                return Ok(false);
            }
            let restart = own.header.lineage().restart.as_ref();
            let cancelled = family.cancelled.as_ref();
            let actor =
                inherit(engine, &child, &mut submission, &before, cancelled, restart).await?;
            family.deletions.check(engine, &child, &replaced, &mut submission).await?;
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
    let input_bytes: usize = family.input.input.values().map(json_bytes).sum();
    let at_once = COPIED_INPUT_BYTES_MAX.div_ceil(input_bytes.max(1));
    for created in buffered(creations, at_once).await {
        match created {
            Ok(true) => {}
            Ok(false) | Err(EngineError::Refused(CommandRejection::ParentNotOpen(..))) => {
                return Ok(Progress::Stalled);
            }
            Err(error) => return Err(error),
        }
    }
    if repeat_transfer(engine, task, &family.owner).await? {
        *cached = None;
    }
    engine.command_children(task, step, command).await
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

async fn read_family(
    engine: &Engine,
    task: &TaskId,
    definition: &Definition,
    own: &ChildrenStep,
) -> Result<Option<Family>, EngineError> {
    let step = &definition.plan.id;
    let Uses::Task(plan) = &definition.plan.uses else { return Ok(None) };
    engine.register_queues_of(&plan.plan.steps).await?;
    let resolution = definition.templated.then(|| Key::Resolution(step.clone(), own.round));
    let keys = [Key::Meta, Key::Owner].into_iter().chain(resolution);
    let keys: Vec<Key> = keys.collect();
    let mut found = engine.read(task, &keys).await?;
    let mut take = |key: &Key| found.remove(key).flatten();
    let Some(Record::Meta(meta)) = take(&Key::Meta) else { return Ok(None) };
    let ownership = match take(&Key::Owner) {
        Some(Record::Owner(ownership)) => ownership,
        _ => Ownership::initial(&meta),
    };
    let owner = ownership.owner.clone();
    let former_owners = ownership.all_owners(&meta).filter(|it| **it != owner).cloned().collect();
    let guards = child_guards(definition, &meta.approvers);
    let mut view = View::new(task.clone());
    view.load(Key::Header, Some(Record::Header(own.header.clone())), None);
    view.load(Key::Gate, Some(Record::Gate(own.gate.clone())), None);
    view.load(Key::Meta, Some(Record::Meta(meta.clone())), None);
    if own.header.revised == 0 {
        let record = Record::Definition(definition.clone().into());
        view.load(Key::Definition(step.clone()), Some(record), None);
    }
    let lease = |view: &View| child_lease(view, plan, &own.children.share);
    let (lease, leases_from) = engine.query_view(&mut view, lease).await?;
    let lineage = engine.query_view(&mut view, |view| child_lineage(view, step)).await?;
    let job = engine.query_view(&mut view, View::job).await?;
    let with = match keys.get(2).and_then(take) {
        Some(Record::Value(with)) => with,
        _ => definition.plan.with.clone(),
    };
    let unreadable = |fault: Fault| {
        let place = format!("the child tasks of step `{step}`{}", fault.pointer);
        StoreError::Corrupt(format!("{place}: {}", fault.message))
    };
    let input = ChildrenInput::read(&with).map_err(unreadable)?;
    // A detached task has no ancestors.
    let parent = meta.parent.as_ref().filter(|_| own.header.is_child);
    let (mut ancestors, stops_from) = match parent {
        Some(parent) if parent.outlives_parent => {
            (parent.ancestors.clone(), u32::try_from(parent.ancestors.len()).unwrap_or(0))
        }
        Some(parent) => (parent.ancestors.clone(), parent.stops_from),
        None => (Vec::new(), 0),
    };
    ancestors.push(task.clone());
    let sha256 = digest_hex(&json!(plan.plan));
    let span = SpanKey::Step(step.clone(), own.round);
    let meta = Meta { traceparent: engine.core.observers.traceparent(task, &meta, &span), ..*meta };
    let earlier = earlier_tasks(engine, task, definition, own, input.items.as_deref()).await?;
    let deletions = DeletionCheck::new(task, definition, earlier.as_ref());
    let cancelled = engine.query_view(&mut view, |view| view.cancellation_for(step)).await?;
    Ok(Some(Family {
        meta,
        owner,
        former_owners,
        guards,
        ancestors,
        stops_from,
        plan: ChildrenPlan::clone(plan),
        lease,
        leases_from,
        lineage,
        job,
        sha256,
        input,
        earlier,
        deletions,
        cancelled,
    }))
}

impl Family {
    fn link(&self, position: ChildPosition) -> ParentLink {
        let items = self.input.items.as_ref();
        let last_step = self.plan.plan.steps.last().expect("a plan has a step");
        ParentLink {
            ancestors: self.ancestors.clone(),
            item: items.and_then(|items| items.get(position.index as usize).cloned()),
            output_step: last_step.id.clone(),
            stops_from: self.stops_from,
            leases_from: self.leases_from,
            outlives_parent: self.plan.on_stop != OnStop::Stop,
            detached: self.plan.join == Join::None,
            guards: self.guards.clone(),
            former_owners: self.former_owners.clone(),
            parent_created_at: Some(self.meta.created_at),
            job: Some(self.job.clone()),
            position,
        }
    }

    /// Builds the submission of one child task. The owner, viewers, operators and approvers are
    /// inherited from the parent unless the child's plan sets them.
    fn submission(&self, position: ChildPosition) -> Submission {
        let (meta, plan) = (&self.meta, &self.plan.plan);
        let mut input = plan.input.clone();
        if let Value::Object(own) = &mut input {
            own.extend(self.input.input.clone());
        }
        let inherit = |own: &Vec<Principal>, parents: &Vec<Principal>| match own.is_empty() {
            true => parents.clone(),
            false => own.clone(),
        };
        let inherited = self.lineage.clone().map(|it| Inheritance::of_lineage(it, Vec::new()));
        Submission {
            plan: Plan {
                input,
                owner: plan.owner.clone().or_else(|| Some(self.owner.clone())),
                viewers: inherit(&plan.viewers, &meta.viewers),
                operators: inherit(&plan.operators, &meta.operators),
                approvers: inherit(&plan.approvers, &meta.approvers),
                lease: self.lease.clone(),
                flow: TaskFlow {
                    priority: plan.flow.priority.or(meta.flow.priority),
                    fairness: meta.flow.inherited().fairness,
                    key_scope: meta.flow.key_scope.clone(),
                    ..plan.flow.clone()
                },
                ..plan.clone()
            },
            sha256: self.sha256.clone(),
            plan_dir: meta.plan_dir.clone(),
            submitted_by: meta.submitted_by.clone(),
            parent: Some(self.link(position)),
            idempotency_key: None,
            ceiling: meta.ceiling.clone(),
            retention: meta.retention,
            templated: self.plan.templated.clone(),
            named_in_if: self.plan.named_in_if.clone(),
            traceparent: meta.traceparent.clone(),
            inherited: inherited.map(Box::new),
            outgoing: BTreeMap::new(),
            result_to: None,
            prewritten: false,
        }
    }
}
