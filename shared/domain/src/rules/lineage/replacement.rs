//! The tasks that a rewind replaces: child tasks, detached tasks and successors.
//!
//! The rewound task starts nothing until they have ended. It lists their effects, so that a changed
//! request is noticed, and their cancellations, so that those stay in force.

use std::collections::BTreeSet;
use std::ops::Range;

use super::successor::{Records, numbered};
use crate::error::DecideError;
use crate::ids::{Principal, StepId, TaskId};
use crate::plan::Plan;
use crate::rules::effects::ledger::untaken_entries;
use crate::rules::effects::superseded::has_tasks_in_source;
use crate::state::hold::REWIND_ADVICE;
use crate::state::ledger::{Entry, EntryStatus, Job, LedgerId, RewoundEntry};
use crate::state::record::TaskState;
use crate::state::record::{
    CHILDREN_CHUNK, CarriedState, ChildPosition, Header, JoinStatus, Key, ParentLink, Phase,
    Record, Restart, Signals, TaskOutcome,
};
use crate::state::superseded::ParentStep;
use crate::state::superseded::{CancelledTask, ReplacedTasks, shard_of, start_digest};
use crate::state::view::View;
use crate::state::view::call_digest;
use crate::time::{Span, Time};

/// Returns the steps whose tasks have yet to be stopped or collected.
pub fn replaced_tasks(view: &View) -> Result<Vec<ReplacedTasks>, DecideError> {
    if !view.header()?.lineage().is_collecting {
        return Ok(Vec::new());
    }
    Ok(view.superseded()?.into_iter().flat_map(|list| list.replaced.clone()).collect())
}

/// Returns true if these tasks have yet to be stopped or collected. Their step starts no others
/// until then.
pub fn is_uncollected(view: &View, replaced: &ReplacedTasks) -> Result<bool, DecideError> {
    let shard = shard_of(&replaced.parent.step);
    view.require([Key::Header, Key::Superseded(shard)])?;
    let mut listed = view.superseded_shard(shard)?.into_iter().flat_map(|list| &list.replaced);
    Ok(view.header()?.lineage().is_collecting
        && listed.any(|it| it.parent.is(&replaced.parent) && it.round == replaced.round))
}

/// Returns true if the rewind that has replaced a task collects its effects. That of a planned
/// step does not: it leaves them for the replacement to inherit.
pub fn is_collected_by_rewind(task: &View) -> Result<bool, DecideError> {
    let Some((by, _)) = &task.header()?.lineage().superseded else { return Ok(false) };
    let ancestors = task.meta()?.parent.as_ref().map_or(&[][..], |link| &link.ancestors);
    // Otherwise it descends from a successor or a later turn, which are always collected.
    let Some(depth) = ancestors.iter().position(|it| it == by) else { return Ok(true) };
    let child = ancestors.get(depth + 1).unwrap_or(task.task());
    let Some(Record::Meta(meta)) = task.get(&task.key_of(child, Key::Meta))? else {
        return Ok(false);
    };
    let Some(link) = &meta.parent else { return Ok(false) };
    let step = task.get(&task.key_of(by, Key::Definition(link.position.step.clone())))?;
    Ok(matches!(step, Some(Record::Definition(step)) if step.call.is_some()))
}

/// Returns the tasks from which some calls have inherited the results of child tasks.
pub fn sources_of_calls(view: &View, steps: &[StepId]) -> Result<Vec<TaskId>, DecideError> {
    view.require_steps(steps)?;
    let mut sources = Vec::new();
    for step in steps {
        if has_tasks_in_source(view, step)? {
            sources.extend(view.inherited(step)?.map(|it| it.task.clone()));
        }
    }
    Ok(sources)
}

/// Describes the effects of a replaced task for the task that replaces it in a copy of the job.
pub fn rewound_effects(
    task: &View,
    replaced: &ReplacedTasks,
    copy: &Job,
) -> Result<Vec<RewoundEntry>, DecideError> {
    let ParentStep { task: parent, step, .. } = &replaced.parent;
    let mut entries = task.rewound_entries(task.step_ids()?.into_iter(), Some(copy))?;
    // The list of a conversation, or of a chain that is being rewound, stays in force.
    if task.rewound_scope()? == task.task() {
        entries.extend(untaken_entries(task, [task.task()])?.into_iter().map(|(it, _)| it));
    }
    // Later turns and generations never run beside the rewound one, so no call stands for them.
    let call = task.definition_of(parent, step)?.filter(|_| replaced.successor.is_none());
    let call = LedgerId::of(&call.map(|it| call_digest(&it.plan)));
    Ok(entries
        .into_iter()
        .map(|it| RewoundEntry { step: step.clone(), call: call.clone(), ..it })
        .collect())
}

/// Counts the confirmed effects that earlier rewinds of a turn's conversation have taken from other
/// turns, and that no step has taken since.
pub fn count_rewound_effects(turn: &View) -> Result<u32, DecideError> {
    let untaken = untaken_entries(turn, [turn.rewound_scope()?])?;
    let is_counted = |(rewound, entry): &&(RewoundEntry, &Entry)| {
        entry.status == EntryStatus::Confirmed
            && entry.holders.iter().all(|it| it.task != rewound.task)
    };
    Ok(untaken.iter().filter(is_counted).count() as u32)
}

/// Returns what the last replaced generation has spent and received since `rewound` continued.
pub fn carried_back(last: &View, rewound: &View) -> Result<(CarriedState, Records), DecideError> {
    let mut spent = last.lease()?.map(|lease| lease.all_spent()).unwrap_or_default();
    // Detached tasks are charged to the generation that first shared its budget.
    let (before, after) = (&rewound.header()?.lineage().budgets, &last.header()?.lineage().budgets);
    for (owner, lease) in last.shared_budgets()? {
        if after.contains(owner) && !before.contains(owner) {
            spent.raise_to(&lease.all_spent());
        }
    }
    spent.subtract(&rewound.lease()?.map(|lease| lease.all_spent()).unwrap_or_default());
    let costs = (last.header()?.chain_cost_usd_micros(), rewound.header()?.chain_cost_usd_micros());
    let (own, later) = (rewound.signals()?, last.signals()?);
    let mut known = own.kept;
    let unread = later.kept.into_iter().filter(|signal| {
        let same = known.iter().position(|it| (it.at, &it.signal) == (signal.at, &signal.signal));
        same.map(|index| known.remove(index)).is_none()
    });
    let unread = unread.map(|it| (it.clone(), Key::Signal(it.number))).collect();
    let (kept, payloads) = numbered(last, unread)?;
    let last_number = kept.last().map_or(0, |it| it.number);
    let signals = Signals { waits: Vec::new(), kept, last_number, ids: later.ids };
    let carried = CarriedState {
        spent,
        cost_usd_micros: costs.0.saturating_sub(costs.1),
        signals: Some(signals).filter(|it| *it != Signals::default()),
        ..CarriedState::default()
    };
    Ok((carried, payloads))
}

/// Returns the cancellations that must outlast a replaced task: its own, and those that are
/// outstanding in its ledger.
pub fn collect_cancellations(task: &View) -> Result<Vec<CancelledTask>, DecideError> {
    let listed = task.outstanding_cancellations()?.into_iter();
    let own = listed.filter(|(_, ledger)| ledger.is_none()).map(|(entry, _)| entry.clone());
    let mut found = Vec::from_iter(own);
    if let Some((cancelled, link)) = cancellation_of(task)?.filter(|(_, it)| it.item.is_none()) {
        found.extend(is_latest_start(task, link)?.then_some(cancelled));
    }
    Ok(found)
}

/// Returns true if a task repeats an `earlier` one, and has a cancellation that still applies.
pub fn is_cancelled_rerun(task: &View, earlier: &TaskId) -> Result<bool, DecideError> {
    let Some((cancelled, link)) = cancellation_of(task)? else { return Ok(false) };
    let Some(Record::Meta(meta)) = task.get(&task.key_of(earlier, Key::Meta))? else {
        return Ok(false);
    };
    let is_same = cancelled.start_sha256 == meta.start_digest();
    Ok(is_same && is_latest_start(task, link)?)
}

/// Returns false if the step has started another task since, which has reversed or repeated any
/// cancellation.
fn is_latest_start(task: &View, link: &ParentLink) -> Result<bool, DecideError> {
    let next = ChildPosition { start: link.position.start + 1, ..link.position.clone() };
    Ok(task.get(&task.key_of(&next.task(link.parent()), Key::Header))?.is_none())
}

/// Describes a task that a step has started and a person has cancelled, in any generation.
fn cancellation_of(task: &View) -> Result<Option<(CancelledTask, &ParentLink)>, DecideError> {
    let Some(stop) = task.gate()?.stop.filter(|stop| stop.by != Principal::system()) else {
        return Ok(None);
    };
    let header = task.header()?;
    let first = header.lineage().chain.as_ref().map_or(task.task(), |chain| &chain.first);
    let Some(Record::Meta(meta)) = task.get(&task.key_of(first, Key::Meta))? else {
        return Ok(None);
    };
    let Some(link) = &meta.parent else { return Ok(None) };
    let cancelled = CancelledTask {
        task: first.clone(),
        step: link.position.step.clone(),
        start_sha256: meta.start_digest(),
        by: stop.by,
        reason: stop.reason,
        revivable_from: stop.at.max(restartable_from(header)),
    };
    Ok(Some((cancelled, link)))
}

/// Returns the earliest time of a rewind that replaces a task. Clocks may go back, so the rewind
/// that started it must be excluded by its own time.
fn restartable_from(header: &Header) -> Time {
    let own = header.lineage().restart.as_ref();
    own.map_or(header.created_at, |own| own.at.after(Span(1)).max(header.created_at))
}

/// How a child task starts that has the same plan and input as an earlier one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChildRestart {
    /// From its beginning.
    Afresh,
    /// With the results of the steps that had not failed.
    Resume,
    /// Not at all: a person has cancelled the earlier one.
    Cancelled(Box<CancelledTask>),
}

impl ChildRestart {
    /// Decides how the replacement of a cancelled task starts. `restart` is that of its parent.
    pub fn after(cancelled: CancelledTask, step: &StepId, restart: Option<&Restart>) -> Self {
        // A deployment may have moved the call to the ID that the operator meant for another one.
        let is_named = cancelled.step == *step
            && restart.is_some_and(|it| {
                it.step.as_ref() == Some(step) && it.at >= cancelled.revivable_from
            });
        if is_named { Self::Afresh } else { Self::Cancelled(Box::new(cancelled)) }
    }
}

/// Decides how the replacement of a child task starts, unless its `plan` has another kind or input.
/// `earlier` is that task, or its last generation. `restart` is that of its parent.
pub fn child_restart(
    earlier: &View,
    is_nearest: bool,
    plan: &Plan,
    step: &StepId,
    restart: Option<&Restart>,
) -> Result<Option<ChildRestart>, DecideError> {
    let (header, meta) = (earlier.header()?, earlier.meta()?);
    if let Some((cancelled, _)) = cancellation_of(earlier)? {
        let is_same = cancelled.start_sha256 == start_digest(&plan.kind, &plan.input);
        return Ok(is_same.then(|| ChildRestart::after(cancelled, step, restart)));
    }
    if meta.parent.is_none() || meta.start_digest() != start_digest(&plan.kind, &plan.input) {
        return Ok(None);
    }
    let is_restarted = restart.is_some_and(|it| it.at >= restartable_from(header));
    let has_failed = matches!(header.phase, Phase::Ended { ending: TaskOutcome::Failed, .. });
    // Its cleanup or `finally` steps may have released what the finished steps had produced.
    let has_cleaned_up = !meta.finally.is_empty() || has_run_cleanup(earlier)?;
    // If another task has run since, the results may be outdated.
    Ok(Some(match has_failed && is_nearest && !is_restarted && !has_cleaned_up {
        true => ChildRestart::Resume,
        false => ChildRestart::Afresh,
    }))
}

/// Returns true if a rewind must mark one of the `replaced` tasks as superseded, because it could
/// still act, or has effects or a cancellation that the rerun must respect.
pub fn needs_mark(header: &Header, replaced: &ReplacedTasks) -> bool {
    let has_work = header.effects + header.children > 0
        || header.has_superseded
        || header.state == TaskState::Cancelled;
    let can_act = header.lineage().chain.is_some()
        || header.turn().is_some()
        || (!header.state.is_final() && !header.is_child);
    (can_act || (replaced.is_collected && has_work)) && header.lineage().superseded.is_none()
}

/// Returns true if a detached task would run beside its replacement in the tree of `root`, although
/// no operator has chosen that. `kept_at` is that of the replacement's parent.
pub fn outlives_replacement(
    earlier: &View,
    root: &TaskId,
    kept_at: Option<Time>,
) -> Result<bool, DecideError> {
    let header = earlier.header()?;
    if header.state.is_final() || header.is_child {
        return Ok(false);
    }
    // The source of a fork has another root, and goes on.
    let link = earlier.meta()?.parent.as_ref();
    Ok(link.is_some_and(|link| link.ancestors.first() == Some(root))
        && kept_at.is_none_or(|at| at < header.created_at))
}

/// Returns true if an open parent still needs the detached tasks at or below a position. Without
/// them, it could create one twice, or start a replacement that repeats their effects.
pub fn needs_detached(
    parent: &View,
    position: &ChildPosition,
    has_effects: bool,
) -> Result<bool, DecideError> {
    let ChildPosition { step, index, start } = position;
    parent.require_steps([step])?;
    let state = parent.step(step)?;
    let Some(children) = &state.children else { return Ok(false) };
    let is_open = children.open() > 0;
    if is_open && (*index >= children.started || children.join == JoinStatus::Detaching) {
        return Ok(true);
    }
    if parent.definition(step)?.call.is_some() {
        return Ok(has_effects && state.is_withdrawn());
    }
    let is_replaced = parent.child_outcomes(step, *index)?.start(index % CHILDREN_CHUNK) > *start;
    Ok(children.rewound.is_some() || (is_open && is_replaced))
}

/// Returns true if the replacement of a task may have to read the tasks that this has started.
pub fn needs_replaced(replacement: &Header, earlier: &Header) -> bool {
    !replacement.state.is_final() && (earlier.children > 0 || earlier.lineage().chain.is_some())
}

/// Returns the tasks at some indexes that the current run of a step has created and detached.
pub fn detached_tasks(
    parent: &View,
    step: &StepId,
    indexes: Range<u32>,
) -> Result<BTreeSet<TaskId>, DecideError> {
    let mut tasks = BTreeSet::new();
    let Some(Record::Step(state)) = parent.get(&Key::Step(step.clone()))? else { return Ok(tasks) };
    let started = state.children.as_ref().filter(|it| it.detached > 0).map_or(0, |it| it.started);
    let indexes = indexes.start..indexes.end.min(started);
    let chunks = indexes.start / CHILDREN_CHUNK..indexes.end.div_ceil(CHILDREN_CHUNK);
    parent.require(chunks.clone().map(|chunk| Key::Children(step.clone(), chunk)))?;
    for first in chunks.map(|chunk| chunk * CHILDREN_CHUNK) {
        let outcomes = parent.child_outcomes(step, first)?;
        for index in indexes.start.max(first)..indexes.end.min(first + CHILDREN_CHUNK) {
            if outcomes.get(index - first).is_none() {
                let start = outcomes.start(index - first);
                tasks
                    .insert(ChildPosition { step: step.clone(), index, start }.task(parent.task()));
            }
        }
    }
    Ok(tasks)
}

fn has_run_cleanup(task: &View) -> Result<bool, DecideError> {
    Ok(task.definitions()?.into_iter().any(|step| step.is_cleanup_call()))
}

/// Describes a child task that a person has cancelled, which a retry does not run again.
pub fn describe_cancellation(child: &View) -> Result<Option<String>, DecideError> {
    let found = cancellation_of(child)?;
    Ok(found.map(|(cancelled, link)| cancelled_again(&cancelled, link.parent(), &cancelled.step)))
}

/// Describes why a child task was cancelled before it started.
pub fn cancelled_again(earlier: &CancelledTask, parent: &TaskId, step: &StepId) -> String {
    let why = earlier.reason.as_deref().and_then(|reason| reason.split(REWIND_ADVICE).next());
    let why = why.map_or_else(|| format!("{} cancelled {}", earlier.by, earlier.task), Into::into);
    format!("{why}{REWIND_ADVICE}`standfast rewind {parent}/{step}`")
}
