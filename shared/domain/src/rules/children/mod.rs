//! Tracks a step's child tasks and derives the step's outcome from theirs.
//!
//! ```text
//!   released ──▶ waiting ──(enough completed)──▶ reached ──(output written)──▶ succeeded
//!                   │ └────(too few can)────────▶ failed, by the step's `on_failure`
//!                   └──────(an answer)──────────▶ skipped
//! ```
//!
//! With `join: none` the step waits until they are started.
//!
//! Each child has an index, and only the first outcome reported for an index counts.

mod adoption;
pub(crate) mod detach;
pub(crate) mod tree;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::attempts::end_attempt;
use super::leases;
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::plan::{CHILDREN_MAX, ChildrenPlan, Join, OnChildFailure, OnStop, TREE_DEPTH_MAX, Uses};
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::lineage::continuation;
use crate::state::event::{Change, ChildCount, EndedChildren};
use crate::state::hold::{Hold, HoldReason};
use crate::state::outcome::{ErrorDetails, Failure, FailureClass, MESSAGE_BYTES_MAX, truncate};
use crate::state::record::{
    CHILDREN_CHUNK, CHILDREN_STARTED_MAX, CallKind, ChildPosition, ChildrenState, Definition,
    JoinStatus, Key, Payload, Phase, Record, RewoundChildren, StepState, StepStatus, TaskOutcome,
};
use crate::state::view::View;

/// A child task's report that it has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedChild {
    pub position: ChildPosition,
    pub outcome: TaskOutcome,
    /// The reason, unless it completed.
    pub message: Option<String>,
    /// The exception that failed it, if a function has called it.
    pub error: Option<Box<ErrorDetails>>,
    pub cost_usd_micros: u64,
    /// Its usage of meters other than `usd`.
    pub meters: Amounts,
    /// Whether an operator replaced an approved output in it.
    pub is_steered: bool,
}

/// A command for a step's child tasks.
#[derive(Clone, Debug, PartialEq)]
pub enum ChildrenCommand {
    /// This many child tasks have been created.
    Start(u32),
    /// Like `Start`, but ignored unless the list has every open child task that it would count.
    /// A retry may have replaced some while the listed ones were being created.
    Created(u32, Vec<ChildPosition>),
    /// Abandon the child tasks that have not been created.
    Cut,
    /// The task is ending: cancel the open child tasks, or apply the plan's `on_stop`.
    Leave,
    /// The open child tasks have been detached.
    Detach,
    /// These child tasks have ended.
    End(Vec<EndedChild>),
    /// This child task is waiting for an operator after a failure.
    Blocked(ChildPosition),
    /// Enough child tasks have completed, so the step succeeds with this output.
    Join(Payload),
    /// This other task has the singleton key of the task that a function has started.
    AlreadyRunning(TaskId),
    /// A command that is ignored unless the child tasks are still those planned in this round.
    InRound(u32, Box<Self>),
}

pub(super) fn decide(
    view: &View,
    step: &StepId,
    command: &ChildrenCommand,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    match command {
        ChildrenCommand::Start(through) => start(view, step, *through),
        ChildrenCommand::Created(through, tasks) => created(view, step, *through, tasks),
        ChildrenCommand::InRound(round, command) => match view.step(step)?.children_round() {
            current if current == *round => decide(view, step, command, given),
            _ => Ok(Decision::unchanged()),
        },
        ChildrenCommand::Cut => cut(view, step),
        ChildrenCommand::Leave => {
            let left = match view.header()?.phase {
                Phase::Main | Phase::Ended { .. } => None,
                Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => {
                    leave(view, step, LeaveReason::TaskEnding)?
                }
            };
            Ok(left.map_or_else(Decision::unchanged, Decision::from))
        }
        ChildrenCommand::Blocked(child) => blocked(view, child),
        ChildrenCommand::Detach => detach(view, step),
        ChildrenCommand::End(ended) => end(view, step, ended, given),
        ChildrenCommand::Join(output) => join(view, step, output),
        ChildrenCommand::AlreadyRunning(owner) => already_running(view, step, owner, given),
    }
}

/// The child tasks that a released step starts.
pub(super) struct ChildrenRequest<'a> {
    /// The step's input, if templates were resolved.
    pub with: Option<&'a Value>,
    pub count: usize,
}

/// Releases a step that starts child tasks, and holds it while it waits for them.
pub(super) fn release(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ChildrenRequest<'_>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let Uses::Task(plan) = &definition.plan.uses else { return Ok(Decision::unchanged()) };
    view.require([Key::Header, Key::Meta])?;
    if definition.is_call(CallKind::Continue) {
        return continuation::request(view, definition, state);
    }
    let before = state.children.as_deref();
    let withdrawn = adoption::withdraw_if_changed(view, definition, before)?;
    let rewound = match withdrawn {
        Some(_) => Some(RewoundChildren::Again),
        None => before.and_then(|children| children.rewound),
    };
    if let Some(before) = before.filter(|it| it.open() > 0)
        && rewound == Some(RewoundChildren::Again)
    {
        return Ok(wait_for_end(&definition.plan.id, before, given).into());
    }
    let adopted = before.filter(|_| rewound == Some(RewoundChildren::Adopted));
    let count = request.count.max(adopted.map_or(0, |children| children.total as usize));
    let request = &ChildrenRequest { count, ..*request };
    if let Some(message) = excess(view, plan, before, request.count)? {
        let class = FailureClass::Permanent;
        return end_attempt::fail_permanently(view, definition, state, class, &message, given);
    }
    let (step, round) = (definition.plan.id.clone(), state.round);
    let count = u32::try_from(request.count).unwrap_or(u32::MAX);
    let completed = match rewound {
        Some(RewoundChildren::Again) => 0,
        Some(RewoundChildren::Adopted) | None => before.map_or(0, |children| children.completed),
    };
    let again = count.saturating_sub(completed);
    let share = match leases::shares::share(view, definition, plan, again, given)? {
        Ok(share) => share,
        Err(instead) => return Ok(instead),
    };
    let mut decision = Decision::from(Vec::from_iter(leave_replaced(view, definition)?));
    decision.changes.extend(leases::shares::share_with_detached(view, plan)?);
    decision.changes.extend(withdrawn);
    let is_retried = before.is_some() && rewound.is_none();
    decision.changes.push(match is_retried {
        true => Change::ChildrenRestarted { step: step.clone(), count, share },
        false => Change::ChildrenPlanned {
            step: step.clone(),
            round,
            count,
            share,
            with_sha256: request.with.map(digest),
            reached: adopted.is_some_and(|all| {
                verdict(plan, &ChildrenState { total: count, ..all.clone() }) == Verdict::Reached
            }),
        },
    });
    if !is_retried {
        let with = request.with.cloned().map(Record::Value);
        decision.payloads.extend(with.map(|with| (Key::Resolution(step.clone(), round), with)));
    }
    if count == 0 {
        let output = Payload::Inline(join_output(&ChildrenState::new(0), Some(Vec::new())));
        let joined = succeed(definition, state, &output);
        decision.changes.extend(joined.changes);
        decision.payloads.extend(joined.payloads);
        return Ok(decision);
    }
    let hold = Hold::new(HoldReason::Task, describe_wait(plan.join, count), given.now);
    decision.changes.push(Change::StepHeld { step, hold });
    Ok(decision)
}

fn describe_wait(join: Join, count: u32) -> String {
    match (join, count) {
        (Join::None, 1) => "starts a child task".to_owned(),
        (Join::None, _) => format!("starts {count} child tasks"),
        (_, 1) => "waits for its child task".to_owned(),
        (_, _) => format!("waits for {count} child tasks"),
    }
}

/// Holds a step until the child tasks of its previous round have ended, so it can restart them.
fn wait_for_end(step: &StepId, before: &ChildrenState, given: &DecisionContext) -> Change {
    let message = match before.open() {
        1 => "waits for its previous child task to end".to_owned(),
        open => format!("waits for {open} previous child tasks to end"),
    };
    let hold = Hold::new(HoldReason::Task, message, given.now);
    Change::StepHeld { step: step.clone(), hold }
}

/// Reopens a step that [`wait_for_end`] held, once none of those child tasks is open.
fn reopen_after_children(
    view: &View,
    step: &StepId,
    after: &ChildrenState,
) -> Result<Option<Change>, DecideError> {
    let is_held = match &view.step(step)?.status {
        StepStatus::Held { hold } => hold.reason == HoldReason::Task,
        _ => false,
    };
    let waits = is_held && after.rewound == Some(RewoundChildren::Again);
    let goes_on = waits && after.open() == 0 && view.header()?.phase == Phase::Main;
    Ok(goes_on.then(|| Change::StepReopened { step: step.clone() }))
}

/// Returns an error message if the child tasks exceed the count or depth limit, or are too few for
/// the quorum.
fn excess(
    view: &View,
    plan: &ChildrenPlan,
    before: Option<&ChildrenState>,
    count: usize,
) -> Result<Option<String>, DecideError> {
    let own = before.map_or(0, ChildrenState::places) as usize;
    let others = (view.header()?.children as usize).saturating_sub(own);
    if others + count > CHILDREN_MAX as usize {
        let found = others + count;
        return Ok(Some(format!(
            "expected at most {CHILDREN_MAX} child tasks per task, found {found}"
        )));
    }
    let parent = view.meta()?.parent.as_ref().filter(|_| view.header().is_ok_and(|it| it.is_child));
    let above = parent.map_or(0, |parent| parent.ancestors.len()) + 1;
    let levels = plan.plan.descendant_depth() + if plan.join == Join::None { 0 } else { above };
    if levels > TREE_DEPTH_MAX {
        let message = format!("expected at most {TREE_DEPTH_MAX} levels of tasks, found {levels}");
        return Ok(Some(message));
    }
    if let Join::Quorum(needed) = plan.join
        && needed as usize > count
    {
        return Ok(Some(format!("expected at least {needed} tasks for its quorum, found {count}")));
    }
    Ok(None)
}

fn created(
    view: &View,
    step: &StepId,
    through: u32,
    tasks: &[ChildPosition],
) -> Result<Decision, DecideError> {
    let Some(children) = children(view, step)? else { return Ok(Decision::unchanged()) };
    let plan = view.definition_at(step, view.step(step)?.children_round())?.plan.uses.children();
    if view.header()?.phase == Phase::Main
        && plan.is_some_and(|plan| children.is_withdrawn_start(plan.join))
    {
        // The step was rewound meanwhile, so the tasks must be cancelled before they are detached.
        return Ok(Decision::unchanged());
    }
    for index in children.started..through.min(children.total) {
        let (outcomes, place) = (view.child_outcomes(step, index)?, index % CHILDREN_CHUNK);
        let current = (index, outcomes.start(place));
        if outcomes.get(place).is_none() && !tasks.iter().any(|it| (it.index, it.start) == current)
        {
            return Ok(Decision::unchanged());
        }
    }
    start(view, step, through)
}

/// Records that more child tasks have been created.
fn start(view: &View, step: &StepId, through: u32) -> Result<Decision, DecideError> {
    let Some(children) = children(view, step)? else { return Ok(Decision::unchanged()) };
    if through <= children.started || through > children.total {
        return Ok(Decision::unchanged());
    }
    let detached = starts_only(view, step)?;
    let mut changes = vec![Change::ChildrenStarted { step: step.clone(), through, detached }];
    if detached {
        // They report no end, so a rewind that is waiting for them must continue now.
        let detached = children.detached + through - children.started;
        changes.extend(reopen_after_children(view, step, &ChildrenState { detached, ..children })?);
    }
    Ok(changes.into())
}

/// Returns true if the step does not wait for its child tasks.
fn starts_only(view: &View, step: &StepId) -> Result<bool, DecideError> {
    let plan = view.definition(step)?.plan.uses.children();
    Ok(plan.is_some_and(|plan| plan.join == Join::None))
}

/// Records that a step's open child tasks have been detached.
fn detach(view: &View, step: &StepId) -> Result<Decision, DecideError> {
    let Some(children) = children(view, step)? else { return Ok(Decision::unchanged()) };
    if children.join != JoinStatus::Detaching || children.open() == 0 {
        return Ok(Decision::unchanged());
    }
    let mut changes = vec![Change::ChildrenDetached { step: step.clone() }];
    let after = ChildrenState { detached: children.detached + children.open(), ..children };
    changes.extend(reopen_after_children(view, step, &after)?);
    Ok(changes.into())
}

/// Abandons uncreated child tasks once the step or its task no longer needs them. One batch beyond
/// the recorded count is kept, because another process may already be creating it.
fn cut(view: &View, step: &StepId) -> Result<Decision, DecideError> {
    let Some(children) = children(view, step)? else { return Ok(Decision::unchanged()) };
    let is_wanted = matches!(children.join, JoinStatus::Waiting | JoinStatus::Reached);
    let is_wanted = is_wanted && view.header()?.phase == Phase::Main;
    let count = children.started.saturating_add(CHILDREN_STARTED_MAX);
    if count >= children.total || is_wanted {
        return Ok(Decision::unchanged());
    }
    let mut changes = vec![Change::ChildrenCut(ChildCount { step: step.clone(), count })];
    changes.extend(reopen_after_children(view, step, &ChildrenState { total: count, ..children })?);
    Ok(changes.into())
}

fn children(view: &View, step: &StepId) -> Result<Option<ChildrenState>, DecideError> {
    view.require([Key::Header, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    view.definition(step)?;
    Ok(view.step(step)?.children.as_deref().cloned())
}

/// Records the outcomes of child tasks. Duplicates are ignored.
fn end(
    view: &View,
    step: &StepId,
    ended: &[EndedChild],
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let Some(mut after) = children(view, step)? else { return Ok(Decision::unchanged()) };
    let chunks = ended.iter().map(|child| child.position.index / CHILDREN_CHUNK);
    view.require(chunks.map(|chunk| Key::Children(step.clone(), chunk)))?;
    let mut news = BTreeMap::new();
    for child in ended {
        let (index, place) = (child.position.index, child.position.index % CHILDREN_CHUNK);
        let outcomes = view.child_outcomes(step, index)?;
        let is_open = index < after.total && outcomes.get(place).is_none() && after.open() > 0;
        if is_open && outcomes.start(place) == child.position.start {
            news.insert(index, child);
        }
    }
    if news.is_empty() {
        return Ok(Decision::unchanged());
    }
    news.values().for_each(|child| *after.count_mut(child.outcome) += 1);
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let verdict = match (&definition.plan.uses, is_waiting(view, &state)?) {
        (Uses::Task(plan), true) => verdict(plan, &after),
        _ => Verdict::Open,
    };
    let mut decision = Decision::from(Change::ChildrenEnded {
        step: step.clone(),
        ended: runs(&news),
        cost_usd_micros: news.values().map(|child| child.cost_usd_micros).sum(),
        meters: news.values().fold(Amounts::default(), |mut sum, child| {
            sum.add(&child.meters);
            sum
        }),
        reached: verdict == Verdict::Reached,
    });
    decision.changes.extend(reopen_after_children(view, step, &after)?);
    if let Verdict::Failed { stopped } = verdict {
        if after.open() > 0 {
            let on_stop = OnStop::Stop;
            decision.changes.push(Change::ChildrenLeft { step: step.clone(), stopped, on_stop });
        }
        let message = failure_message(view, &news, &after);
        let error = news.values().find_map(|child| child.error.clone());
        let failure = Failure { error, ..Failure::new(FailureClass::Permanent, message) };
        let failed = end_attempt::fail_without_attempt(view, definition, &state, &failure, given)?;
        decision.changes.extend(failed.changes);
        decision.payloads.extend(failed.payloads);
    }
    Ok(decision)
}

/// Records that an open child task is blocked. A repeated report is recorded too: the child may
/// have been retried in between, and callers that wait for this task's result must check again.
fn blocked(view: &View, child: &ChildPosition) -> Result<Decision, DecideError> {
    let Some(all) = children(view, &child.step)? else { return Ok(Decision::unchanged()) };
    let outcomes = view.child_outcomes(&child.step, child.index)?;
    let offset = child.index % CHILDREN_CHUNK;
    let is_open = child.index < all.total && outcomes.get(offset).is_none() && all.open() > 0;
    Ok(match is_open && outcomes.start(offset) == child.start {
        true => Change::ChildBlocked(child.clone()).into(),
        false => Decision::unchanged(),
    })
}

/// Returns true while a step is waiting for its child tasks and its own task is not ending.
fn is_waiting(view: &View, state: &StepState) -> Result<bool, DecideError> {
    let is_held = match &state.status {
        StepStatus::Held { hold } => hold.reason == HoldReason::Task,
        _ => false,
    };
    let waits = state.children.as_ref().is_some_and(|all| all.join == JoinStatus::Waiting);
    Ok(is_held && waits && view.header()?.phase == Phase::Main)
}

/// The step's outcome, given the outcomes of its child tasks so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Open,
    Reached,
    Failed { stopped: bool },
}

fn verdict(plan: &ChildrenPlan, counts: &ChildrenState) -> Verdict {
    let needed = plan.join.needed(counts.total);
    let enough = match plan.join {
        Join::Settled | Join::None => counts.open() == 0,
        Join::All | Join::Any | Join::Quorum(_) => counts.completed >= needed,
    };
    let lost = counts.failed + counts.cancelled > 0;
    match plan.on_child_failure {
        _ if enough && (!lost || plan.join != Join::Settled) => Verdict::Reached,
        OnChildFailure::Fail if lost => Verdict::Failed { stopped: false },
        OnChildFailure::StopSiblings if lost => Verdict::Failed { stopped: true },
        _ if enough => Verdict::Reached,
        _ if counts.open() == 0 => Verdict::Failed { stopped: false },
        OnChildFailure::Fail | OnChildFailure::Continue | OnChildFailure::StopSiblings => {
            Verdict::Open
        }
    }
}

/// Run-length encodes consecutive child tasks with the same outcome.
fn runs(news: &BTreeMap<u32, &EndedChild>) -> Vec<EndedChildren> {
    let mut runs: Vec<EndedChildren> = Vec::new();
    for (&from, child) in news {
        match runs.last_mut() {
            Some(run) if run.from + run.count == from && run.outcome == child.outcome => {
                run.count += 1;
                run.is_steered |= child.is_steered;
            }
            _ => runs.push(EndedChildren {
                from,
                count: 1,
                outcome: child.outcome,
                is_steered: child.is_steered,
            }),
        }
    }
    runs
}

/// Describes the child task that made the step fail.
fn failure_message(
    view: &View,
    news: &BTreeMap<u32, &EndedChild>,
    counts: &ChildrenState,
) -> String {
    let lost = news.iter().find(|(_, child)| child.outcome != TaskOutcome::Completed);
    let ChildrenState { total, completed, .. } = counts;
    let Some((index, child)) = lost else {
        return format!("{completed} of {total} tasks completed");
    };
    let (task, number) = (child.position.task(view.task()), index + 1);
    let how = match child.outcome {
        TaskOutcome::Failed => "failed",
        TaskOutcome::Cancelled | TaskOutcome::Completed => "was cancelled",
    };
    let why = child.message.as_ref().map_or_else(String::new, |why| format!(": {why}"));
    truncate(&format!("task {task}, {number} of {total}, {how}{why}"), MESSAGE_BYTES_MAX)
}

/// Completes a step once enough child tasks have completed, and cancels those still open.
fn join(view: &View, step: &StepId, output: &Payload) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let reached = state.children.as_ref().filter(|all| all.join == JoinStatus::Reached);
    let Some(reached) = reached.filter(|_| view.header().is_ok_and(|it| it.phase == Phase::Main))
    else {
        return Ok(Decision::unchanged());
    };
    let mut decision = succeed(definition, &state, output);
    if reached.open() > 0 {
        let left =
            Change::ChildrenLeft { step: step.clone(), stopped: true, on_stop: OnStop::Stop };
        decision.changes.insert(0, left);
    }
    Ok(decision)
}

fn already_running(
    view: &View,
    step: &StepId,
    owner: &TaskId,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let is_reached = children(view, step)?.is_some_and(|all| all.join == JoinStatus::Reached);
    if !is_reached || view.header()?.phase != Phase::Main {
        return Ok(Decision::unchanged());
    }
    let message = format!("task {owner} has the same singleton key and has not ended");
    let failure = Failure::new(FailureClass::Permanent, message);
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let mut failed = end_attempt::fail_without_attempt(view, definition, &state, &failure, given)?;
    let left = Change::ChildrenLeft { step: step.clone(), stopped: false, on_stop: OnStop::Stop };
    failed.changes.insert(0, left);
    Ok(failed)
}

fn succeed(definition: &Definition, state: &StepState, output: &Payload) -> Decision {
    let (step, round) = (definition.plan.id.clone(), state.round);
    let joined = Change::ChildrenJoined {
        step: step.clone(),
        round,
        output_sha256: digest(output),
        checkpoint: definition.plan.checkpoint.clone(),
    };
    let output = (Key::Output(step, round), Record::Payload(output.clone()));
    Decision { changes: vec![joined], payloads: vec![output] }
}

/// Builds the output of a step with child tasks. `results` is `None` if they are too large to
/// inline, in which case clients page through them.
pub fn join_output(children: &ChildrenState, results: Option<Vec<Value>>) -> Value {
    let mut output = json!({
        "total": children.total,
        "completed": children.completed,
        "failed": children.failed,
        "cancelled": children.cancelled,
    });
    if let Some(results) = results {
        output["results"] = Value::Array(results);
    }
    output
}

/// Cancels the child tasks that a rewind kept for a withdrawn step, once another step replaces it.
/// Both would otherwise send the same effects.
fn leave_replaced(view: &View, definition: &Definition) -> Result<Option<Change>, DecideError> {
    match definition.replaces.as_ref().filter(|it| it.task == *view.task()) {
        Some(it) if it.step != definition.plan.id && view.step(&it.step)?.is_withdrawn() => {
            leave(view, &it.step, LeaveReason::Skipped)
        }
        _ => Ok(None),
    }
}

/// Why a step stops waiting for its child tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaveReason {
    /// The step's task is ending.
    TaskEnding,
    /// The step was skipped, replaced or completed manually.
    Skipped,
}

/// Stops waiting for a step's child tasks. Open ones are cancelled, unless the task is ending and
/// `on_stop` says otherwise. With `join: none` they are detached.
pub(super) fn leave(
    view: &View,
    step: &StepId,
    reason: LeaveReason,
) -> Result<Option<Change>, DecideError> {
    let children = children(view, step)?;
    let is_left = children.is_none_or(|all| match all.join {
        JoinStatus::Reached => false,
        JoinStatus::Waiting | JoinStatus::Left => all.open() == 0,
        JoinStatus::Stopping | JoinStatus::Finishing | JoinStatus::Detaching => true,
    });
    if is_left {
        return Ok(None);
    }
    let on_stop = match (view.definition(step)?.plan.uses.children(), reason) {
        (Some(plan), _) if plan.join == Join::None => OnStop::Detach,
        (Some(plan), LeaveReason::TaskEnding) => plan.on_stop,
        (_, _) => OnStop::Stop,
    };
    Ok(Some(Change::ChildrenLeft { step: step.clone(), stopped: true, on_stop }))
}
