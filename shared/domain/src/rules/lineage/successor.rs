//! What a new task takes over from the task that starts it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::error::{CommandRejection, DecideError};
use crate::flow::TaskPermit;
use crate::ids::{StepId, TaskId};
use crate::plan::flow::TaskFlow;
use crate::plan::{ChildrenPlan, Deadline, Join, Plan, TREE_DEPTH_MAX, TimeSpec, Uses};
use crate::rules::fork::Inheritance;
use crate::rules::steps::signal::awaited;
use crate::rules::tasks::submit::Submission;
use crate::state::lease::LeaseState;
use crate::state::record::{
    CALLBACK_SIGNAL, CarriedState, Chain, ContinuationStage, ContinueOptions, Definition,
    KeptSignal, Key, Lineage, Payload, Record, Restart, Signals, StepStatus,
};
use crate::state::record::{Header, WorkspaceHead};
use crate::state::view::View;

/// Records to store with a change.
pub(super) type Records = Vec<(Key, Record)>;

/// The task that a sealed task continues as.
#[derive(Clone, Debug, PartialEq)]
pub struct Successor {
    pub task: TaskId,
    pub submission: Submission,
    /// Whether later generations need the sealed task's records.
    pub is_pinned: bool,
}

/// Returns the successor that a sealed task is waiting for. `has_undo_below` says whether one of
/// its descendants has an effect that can be undone, and `has_dependents` whether detached tasks
/// use its records.
pub fn successor(
    view: &View,
    has_undo_below: bool,
    has_dependents: bool,
) -> Result<Option<Successor>, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Meta, Key::Owner, Key::Signals, Key::Lease])?;
    let (header, meta) = (view.header()?, view.meta()?);
    let continuation = header.continued().filter(|it| it.stage == ContinuationStage::Sealed);
    let (Some(continuation), Some(chain)) = (continuation, &header.lineage().chain) else {
        return Ok(None);
    };
    let call = view.definition(&continuation.step)?;
    let Uses::Task(children) = &call.plan.uses else {
        return Err(CommandRejection::StepNotFound(continuation.step.clone()).into());
    };
    let options = call.call.as_ref().and_then(|it| it.continuation.as_deref());
    let options = options.cloned().unwrap_or_default();
    // The preview of an undo names the forks of the generations that it visits.
    let has_forks = chain.undo_next.is_some() && !view.forks()?.is_empty();
    let has_undo = header.undo_top > 0 || has_undo_below || has_forks || !chain.replaced.is_empty();
    let mut lineage = Lineage {
        job: Some(view.job()?),
        source: header.lineage().source.clone(),
        reruns: reruns(view)?,
        chain: Some(Chain {
            generation: chain.generation + 1,
            previous: Some(view.task().clone()),
            cost_usd_micros: header.chain_cost_usd_micros(),
            undo_next: has_undo.then(|| view.task().clone()).or(chain.undo_next.clone()),
            replaced: Vec::new(),
            ..chain.clone()
        }),
        forked_chain: header.lineage().forked_chain.clone(),
        budgets: header.lineage().budgets.clone(),
        conversation_budget: header.lineage().conversation_budget.clone(),
        starters: header.lineage().starters.clone(),
        ledgers: open_ledgers(view)?,
        ..Lineage::default()
    };
    // The task is not told when one of its child tasks starts a detached task.
    let is_shared = header.lineage().shares_budget
        || (has_dependents && view.lease()?.is_some_and(LeaseState::has_budget));
    if is_shared && !draws_on_own_chain(view, chain)? {
        lineage.budgets.push(view.task().clone());
    }
    let is_pinned = chain.generation == 1 || has_undo || lineage.needs(view.task());
    let (signals, payloads) = unread_signals(view, call, &options)?;
    let mut inherited = Inheritance::of_lineage(lineage, payloads);
    let published = view.published()?.values();
    let permit = header.permits.iter().find(|it| it.is_whole_task).zip(children.plan.steps.first());
    let permit =
        permit.map(|(it, main)| TaskPermit { step: main.id.clone(), round: None, ..it.clone() });
    let carried = CarriedState { signals, published, permit, ..carried(view)? };
    inherited.carried = Some(Box::new(carried));
    inherited.workspace = carried_workspace(header);
    let submission = Submission {
        plan: plan(view, call, children, &options)?,
        sha256: crate::canonical::digest_hex(&serde_json::json!(children.plan)),
        plan_dir: meta.plan_dir.clone(),
        submitted_by: meta.submitted_by.clone(),
        parent: None,
        idempotency_key: None,
        ceiling: meta.ceiling.clone(),
        retention: meta.retention,
        templated: children.templated.clone(),
        named_in_if: children.named_in_if.clone(),
        traceparent: meta.traceparent.clone(),
        inherited: Some(Box::new(inherited)),
        outgoing: BTreeMap::new(),
        result_to: None,
        prewritten: false,
    };
    Ok(Some(Successor { task: continuation.task.clone(), submission, is_pinned }))
}

fn carried_workspace(header: &Header) -> Option<Box<WorkspaceHead>> {
    header.workspace.clone().map(|mut head| {
        head.has_earlier_changes |= !std::mem::take(&mut head.changed_by).is_empty();
        head
    })
}

/// Returns what a turn inherits from the previous one: its workspace and published values, and
/// what earlier rewinds have left.
pub fn after_turn(previous: &View, lineage: Lineage) -> Result<Inheritance, DecideError> {
    let lineage =
        Lineage { ledgers: open_ledgers(previous)?, reruns: reruns(previous)?, ..lineage };
    let mut inherited = Inheritance::of_lineage(lineage, Vec::new());
    inherited.workspace = carried_workspace(previous.header()?);
    inherited.carry(previous.published()?.values());
    Ok(inherited)
}

/// Returns true if a task draws on the budget of an earlier generation, which covers its own.
fn draws_on_own_chain(view: &View, chain: &Chain) -> Result<bool, DecideError> {
    let Some(owner) = view.header()?.lineage().budgets.last() else { return Ok(false) };
    Ok(matches!(view.get(&view.key_of(owner, Key::Header))?, Some(Record::Header(header))
        if header.lineage().chain.as_ref().is_some_and(|it| it.first == chain.first)))
}

/// Returns a task's lease with the usage of its whole job. The detached tasks of earlier
/// generations charge only the generation that owns the job's budget.
pub fn job_lease(view: &View) -> Result<Option<LeaseState>, DecideError> {
    view.require([Key::Header, Key::Lease])?;
    let (lineage, mut lease) = (view.header()?.lineage(), view.lease()?.cloned());
    if let (Some(own), Some(chain)) = (&mut lease, &lineage.chain)
        && let Some(owner) = lineage.budgets.last()
        && draws_on_own_chain(view, chain)?
        && let Some(Record::Lease(job)) = view.get(&Key::AncestorLease(owner.clone()))?
    {
        let (mut spent, mut reserved) = (job.all_spent(), job.below.reserved.clone());
        spent.subtract(&own.spent);
        own.below.spent.raise_to(&spent);
        reserved.subtract(&own.reserved);
        reserved.subtract(&own.reserved_below);
        own.below.reserved.raise_to(&reserved);
    }
    Ok(lease)
}

/// Builds the successor's plan from the call's. The task's options stay, unless the code set them.
fn plan(
    view: &View,
    call: &Definition,
    children: &ChildrenPlan,
    options: &ContinueOptions,
) -> Result<Plan, DecideError> {
    let (header, meta, ownership) = (view.header()?, view.meta()?, view.owner()?);
    let is_set = |name: &str| options.explicit.contains(name);
    let called = &children.plan;
    let mut plan = Plan { input: children.input(&call.plan.with), ..called.clone() };
    if let Some(function) = call.called_by() {
        let own = &view.definition(function)?.plan;
        let same = plan.steps.iter_mut().filter(|step| step.uses == own.uses);
        same.for_each(|step| step.keep_overrides(own));
    }
    macro_rules! inherit {
        ($($field:ident: $value:expr),*) => {
            $(if !is_set(stringify!($field)) { plan.$field = $value; })*
        };
    }
    let due = header.continued().and_then(|it| it.deadline_at);
    let deadline = meta.deadline.zip(due).map(|(deadline, due)| match deadline.when {
        TimeSpec::In(_) => {
            Deadline { when: TimeSpec::In(due.since(header.changed_at)), ..deadline }
        }
        TimeSpec::At(_) => Deadline { when: TimeSpec::At(due), ..deadline },
    });
    inherit!(
        kind: meta.kind.clone(),
        goal: ownership.goal(meta).to_owned(),
        owner: Some(ownership.owner.clone()),
        viewers: meta.viewers.clone(),
        operators: meta.operators.clone(),
        approvers: meta.approvers.clone(),
        labels: view.labels()?,
        deadline: deadline,
        retention: Some(meta.retention),
        complete_when: meta.complete_when.clone(),
        artifacts: meta.artifacts.clone()
    );
    let priority = if is_set("priority") { called.flow.priority } else { meta.flow.priority };
    plan.flow = TaskFlow {
        priority,
        key: meta.flow.task_key().cloned(),
        key_scope: meta.flow.key_scope.clone(),
        ..meta.flow.inherited()
    };
    plan.approve.extend(&meta.approve);
    let terms = view.lease()?.map(|lease| lease.terms.clone()).unwrap_or_default();
    plan.lease = if is_set("lease") { called.lease.narrowed(&terms) } else { terms };
    Ok(plan)
}

fn carried(view: &View) -> Result<CarriedState, DecideError> {
    let (lease, ownership) = (view.lease()?.cloned().unwrap_or_default(), view.owner()?);
    let former = ownership.all_owners(view.meta()?).filter(|it| **it != ownership.owner);
    let mut sources = view.sources()?.cloned();
    let versions = sources.iter_mut().flat_map(|it| it.used.values_mut());
    versions.flat_map(BTreeMap::values_mut).for_each(|used| (used.first, used.readers) = (None, 0));
    Ok(CarriedState {
        spent: lease.all_spent(),
        calls: lease.calls,
        sources,
        standing: view.gate()?.standing,
        former_owners: Vec::from_iter(BTreeSet::from_iter(former.cloned())),
        ..CarriedState::default()
    })
}

/// Returns the signals that the code has not received, oldest first, and their payloads.
fn unread_signals(
    view: &View,
    call: &Definition,
    options: &ContinueOptions,
) -> Result<(Option<Signals>, Records), DecideError> {
    let mut waits = Vec::from_iter(&options.unread);
    if let (Some(function), Some(call)) = (call.called_by(), &call.call) {
        let later = view.journal(function, call.seen..u32::MAX)?;
        waits.extend(later.into_iter().filter(|it| !options.unread.contains(it)));
    }
    view.require_steps(waits.iter().copied())?;
    let (buffer, mut unread) = (view.signals()?, Vec::new());
    for wait in waits {
        let (Ok(definition), Ok(state)) = (view.definition(wait), view.step(wait)) else {
            continue;
        };
        if let (Uses::Signal(plan), StepStatus::Succeeded { at }) =
            (&definition.plan.uses, &state.status)
        {
            // Its sender was entitled to signal this wait, and so the next one like it.
            let from = Vec::from_iter(plan.approvers().cloned());
            let (signal, at) = (awaited(&definition.plan.with), state.signal_at.unwrap_or(*at));
            let may_answer = from.is_empty();
            let kept = KeptSignal { number: 0, signal, may_answer, from, at, large_bytes: 0 };
            unread.push((kept, Key::Output(wait.clone(), state.round)));
        }
    }
    unread.extend(buffer.kept.iter().map(|it| (it.clone(), Key::Signal(it.number))));
    unread.retain(|(kept, _)| kept.signal.name != CALLBACK_SIGNAL); // only this task knows them
    let (kept, payloads) = numbered(view, unread)?;
    let last_number = kept.last().map_or(0, |it| it.number);
    let signals = Signals { waits: Vec::new(), kept, last_number, ids: buffer.ids };
    Ok((Some(signals).filter(|it| *it != Signals::default()), payloads))
}

/// Numbers signals from 1, and copies their payloads.
pub(super) fn numbered(
    view: &View,
    signals: Vec<(KeptSignal, Key)>,
) -> Result<(Vec<KeptSignal>, Records), DecideError> {
    view.require(signals.iter().map(|(_, key)| key.clone()))?;
    let (mut kept, mut payloads) = (Vec::new(), Vec::new());
    for (number, (signal, key)) in (1..).zip(signals) {
        let none = Record::Payload(Payload::Inline(Value::Null));
        payloads.push((Key::Signal(number), view.get(&key)?.cloned().unwrap_or(none)));
        kept.push(KeptSignal { number, ..signal });
    }
    Ok((kept, payloads))
}

/// Moves the numbers of carried signals behind those that the task has used.
pub(super) fn renumber_signals(
    view: &View,
    carried: &mut CarriedState,
    payloads: &mut [(Key, Record)],
) -> Result<(), DecideError> {
    let Some(signals) = &mut carried.signals else { return Ok(()) };
    let offset = view.signals()?.last_number;
    signals.last_number += offset;
    signals.kept.iter_mut().for_each(|signal| signal.number += offset);
    for (key, _) in payloads {
        if let Key::Signal(number) = key {
            *number += offset;
        }
    }
    Ok(())
}

/// Returns the tasks, including this one, that list outstanding cancellations.
fn open_ledgers(view: &View) -> Result<Vec<TaskId>, DecideError> {
    let cancellations = view.outstanding_cancellations()?.into_iter();
    let ledgers = cancellations.map(|(_, ledger)| ledger.unwrap_or(view.task()).clone());
    Ok(Vec::from_iter(BTreeSet::from_iter(ledgers)))
}

fn reruns(view: &View) -> Result<Vec<TaskId>, DecideError> {
    Ok(view.rewound_scopes()?.into_iter().cloned().collect())
}

/// Returns the lineage of the tasks that a step starts, unless they need none.
pub(crate) fn child_lineage(parent: &View, step: &StepId) -> Result<Option<Lineage>, DecideError> {
    let (header, definition) = (parent.header()?, parent.definition(step)?);
    let own = header.lineage();
    let mut lineage = Lineage {
        budgets: own.budgets.clone(),
        conversation_budget: own.conversation_budget.clone(),
        starters: own.starters.clone(),
        ledgers: own.ledgers.clone(),
        reruns: reruns(parent)?,
        restart: own.restart.as_ref().map(|it| Restart { step: None, at: it.at }),
        kept_at: own.kept_at,
        ..Lineage::default()
    };
    lineage.starters.extend(own.chain.as_ref().map(|chain| chain.first.clone()));
    lineage.starters.truncate(TREE_DEPTH_MAX);
    if header.has_superseded && definition.call.is_some() {
        lineage.ledgers = open_ledgers(parent)?;
    }
    if definition.plan.uses.children().is_some_and(|plan| plan.join == Join::None) {
        let has_budget = |(_, lease): &(&TaskId, &LeaseState)| lease.has_budget();
        let budgets = parent.leases()?.into_iter().filter(has_budget).rev();
        lineage.budgets.extend(budgets.map(|(task, _)| task.clone()));
        // Tasks that start each other can go on for ever. The oldest budgets cover all later ones.
        lineage.budgets.truncate(TREE_DEPTH_MAX);
    }
    Ok(Some(lineage).filter(|it| *it != Lineage::default()))
}
