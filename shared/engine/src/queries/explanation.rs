//! Gathers the facts that explain a task's state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::repeats::{EarlierOutcome, earlier_outcome, is_taken};
use standfast_domain::queries::results::ResultStatus;
use standfast_domain::queries::stop_plan::Settlement;
use standfast_domain::recovery::LoggedEffect;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::{
    Definition, EffectClass, Fork, Key, LIST_CHUNK, Record, RoundFailure, StepStatus, StopMode,
};
use standfast_domain::state::view::View;

use crate::commands::children::DescendantSummary;
use crate::commands::stopping::StopPlanSnapshot;
use crate::dispatch::registry::{WorkerInfo, WorkerRegistry};
use crate::mailboxes::queries::{ConversationDetails, details};
use crate::ports::{BATCH_MAX, StoreError};
use crate::queries::access::may_see;
use crate::queries::approval_requests::{
    PendingApprovalRequest, descendant_approval_request, own_approval_request,
};
use crate::queries::approvals::{Reapprovals, reapprovals};
use crate::queries::artifacts::list_artifacts;
use crate::queries::children::{descendant_totals, find_blocked_children};
use crate::queries::effects::{RecordedEffect, pending_and_confirmed};
use crate::queries::records::{TaskRecords, find_meta, read_record, read_task_records};
use crate::queries::step_status::online_workers;
use crate::queries::summary::{TaskSummary, summarize_task};
use crate::{Engine, EngineError, LimitStatus, QueueSettings, RequestError};

/// Definitions read to predict the next steps.
const DEFINITIONS_MAX: usize = 200;

/// Unfinished steps that are checked for a declared side effect.
const STAGED_AMONG_MAX: usize = 200;

/// The maximum number of pending approval or input requests that are read in full.
const APPROVAL_REQUESTS_MAX: usize = 8;

/// The latest rounds that are checked for corrections.
const ROUNDS_MAX: u32 = 200;

/// The holders of each limit that are checked for visibility.
const HOLDERS_MAX: usize = 20;

/// Levels of dependents that are read beyond the active steps.
const LOOKAHEAD_MAX: usize = 8;
/// The search for unfinished steps ends once it has found this many.
const PENDING_MIN: usize = 20;

/// The facts about one task.
pub struct Explanation {
    /// The task and its active steps.
    pub summary: TaskSummary,
    /// The definitions of the active steps and their dependents.
    pub definitions: BTreeMap<StepId, Definition>,
    /// The upcoming steps that will request approval again.
    pub reapprovals: Reapprovals,
    /// The artifacts, in plan order.
    pub artifacts: Vec<(StepId, Artifact)>,
    /// The online workers, if any step is active.
    pub workers: Vec<WorkerInfo>,
    /// Side effects that are in flight or uncertain.
    pub pending_effects: Vec<RecordedEffect>,
    /// Confirmed side effects, oldest first.
    pub confirmed_effects: Vec<RecordedEffect>,
    /// Pending approval and input requests, each with the step of this task that waits for it.
    pub approval_requests: Vec<(StepId, PendingApprovalRequest)>,
    /// Unfinished steps that declare a side effect.
    pub staged: Vec<StepId>,
    /// How many unfinished steps were checked for `staged`.
    pub staged_among: usize,
    /// The latest rounds that were opened by correcting a step's output.
    pub corrections: Vec<RoundFailure>,
    /// The tasks forked from this one.
    pub forks: Vec<Fork>,
    /// The open tasks that its rewind has replaced. It waits for them to end.
    pub replaced: Vec<TaskId>,
    /// For each blocked function, what prevents the rewind that would otherwise be suggested.
    pub rewind_obstacles: Vec<(StepId, String)>,
    /// For each step that is held as a repeat, the outcome of the earlier effect.
    pub earlier_outcomes: BTreeMap<StepId, EarlierOutcome>,
    /// The preview or outcome of a stop.
    pub stop: StopStatus,
    /// Totals of the descendants, if any.
    pub descendants: Option<DescendantSummary>,
    pub flow: FlowStatus,
    /// The result or error of a finished task, unless its records are damaged.
    pub result: Option<ResultStatus>,
    /// Why the store's replicas cannot confirm its history, if they cannot.
    pub unreplicated: Option<String>,
    /// The effects of its job that only the recovery log has.
    pub lost_effects: Vec<LoggedEffect>,
    /// Whether the store is at its memory limit, so that no task makes progress.
    pub is_store_full: bool,
    /// The conversation of which it is a turn.
    pub conversation: Option<ConversationDetails>,
}

/// The limits and queue settings that delay a task's steps.
#[derive(Default)]
pub struct FlowStatus {
    /// The limits that its steps are waiting for.
    pub limits: Vec<LimitStatus>,
    /// Tasks that hold slots of those limits, and that the caller may see.
    pub visible_holders: BTreeSet<TaskId>,
    /// The settings of all queues.
    pub queues: Arc<QueueSettings>,
}

/// Whether a task can be stopped.
pub enum StopStatus {
    /// It can. Holds the preview of each mode.
    Planned(Vec<StopPlanSnapshot>),
    /// A stop was requested. Holds its progress.
    Stopped(Box<Settlement>),
    /// The task's outcome is already decided.
    Decided,
}

/// Reads everything that is needed to explain a task.
#[boxed]
pub async fn explain_task(
    engine: &Engine,
    registry: Option<&WorkerRegistry>,
    caller: &Identity,
    records: TaskRecords,
) -> Result<Explanation, RequestError> {
    let mut summary = summarize_task(engine, records).await?;
    find_blocked_children(engine, &mut summary).await?;
    let earlier_outcomes = earlier_outcomes(engine, &mut summary).await?;
    let base = &summary.records;
    if base.header.is_child {
        summary.ancestor_leases = engine.ancestor_leases(&base.task).await?;
    }
    if let Some(owner) = base.header.lineage().budgets.last() {
        let mut found = read_task_records(engine, owner, vec![Key::Lease]).await?;
        if let Some(Record::Lease(lease)) = found.remove(&Key::Lease) {
            summary.shared_budget = Some((owner.clone(), lease));
        }
    }
    let definitions = definitions(engine, &summary).await?;
    let mut pending = first_pending(engine, &summary).await?;
    pending.truncate(STAGED_AMONG_MAX);
    let (pending_effects, confirmed_effects) = pending_and_confirmed(engine, base).await?;
    let mut approval_requests =
        open_approval_requests(engine, caller, &summary, &definitions).await?;
    for (step, blocked) in summary.blocked_children.iter().take(APPROVAL_REQUESTS_MAX) {
        let found = descendant_approval_request(engine, caller, blocked).await?;
        approval_requests.extend(found.map(|found| (step.clone(), found)));
    }
    let limits = summary.active_steps.iter().filter_map(|live| live.state.throttled_by());
    // The usage of a limit that tenants share would reveal the load of the others.
    let own = caller.tenant().map(|it| it.scoped_key("")).unwrap_or_default();
    let limits = limits.filter(|it| it.key.starts_with(&own));
    let limits = Vec::from_iter(BTreeSet::from_iter(limits.cloned()));
    let limits = engine.read_limits(&limits).await?;
    Ok(Explanation {
        flow: FlowStatus {
            visible_holders: visible_holders(engine, caller, &limits).await?,
            limits,
            queues: engine.queue_settings().await,
        },
        reapprovals: reapprovals(engine, &summary, &definitions).await?,
        artifacts: list_artifacts(engine, base).await?,
        workers: online_workers(registry.filter(|_| !summary.active_steps.is_empty())).await?,
        staged: steps_with_effects(engine, &summary, &pending).await?,
        staged_among: pending.len(),
        forks: match read_record(engine, &base.task, Key::Forks).await? {
            Some(Record::Forks(forks)) => forks,
            _ => Vec::new(),
        },
        replaced: open_replaced_tasks(engine, base).await?,
        rewind_obstacles: rewind_obstacles(engine, &summary).await?,
        earlier_outcomes,
        corrections: corrections(engine, base).await?,
        stop: stop_status(engine, &summary).await?,
        descendants: descendant_totals(engine, base).await?,
        result: final_result(engine, base).await?,
        unreplicated: unreplicated(engine).await,
        lost_effects: engine.lost_effects_around(&base.task).await?,
        conversation: match base.header.turn() {
            Some(turn) => details(engine, &turn.mailbox).await?,
            None => None,
        },
        is_store_full: engine.store().memory_used_percent().await == Some(100),
        definitions,
        pending_effects,
        confirmed_effects,
        approval_requests,
        summary,
    })
}

async fn open_replaced_tasks(
    engine: &Engine,
    base: &TaskRecords,
) -> Result<Vec<TaskId>, EngineError> {
    if !base.header.lineage().is_collecting {
        return Ok(Vec::new());
    }
    let tasks = engine.uncollected_tasks(&base.task).await?.into_iter();
    Ok(tasks.filter(|(_, header)| !header.state.is_final()).map(|(task, _)| task).collect())
}

async fn rewind_obstacles(
    engine: &Engine,
    summary: &TaskSummary,
) -> Result<Vec<(StepId, String)>, EngineError> {
    let TaskRecords { task, header, meta, .. } = &summary.records;
    let mut obstacles = Vec::new();
    if header.children == 0 && header.lineage.is_none() && meta.forked_from.is_none() {
        return Ok(obstacles);
    }
    for live in &summary.active_steps {
        if let StepStatus::Held { hold } = &live.state.status
            && live.state.function.is_some()
            && matches!(hold.reason, HoldReason::ReplayMismatch | HoldReason::Failures)
        {
            let target = hold.call.as_ref().unwrap_or(&live.step);
            let obstacle = engine.rewind_obstacle(task, header, target).await?;
            obstacles.extend(obstacle.map(|why| (live.step.clone(), why)));
        }
    }
    Ok(obstacles)
}

/// Also withdraws `keep` from the holds whose earlier effect has left no result to keep.
async fn earlier_outcomes(
    engine: &Engine,
    summary: &mut TaskSummary,
) -> Result<BTreeMap<StepId, EarlierOutcome>, EngineError> {
    let mut outcomes = BTreeMap::new();
    for live in &mut summary.active_steps {
        if let StepStatus::Held { hold } = &mut live.state.status
            && let Some(earlier) = hold.repeats.as_deref().filter(|_| outcomes.len() < BATCH_MAX)
        {
            let read = |view: &View| {
                Ok((earlier_outcome(view, earlier)?, is_taken(view, &live.step, earlier)?))
            };
            let (outcome, is_taken) = engine.query(&summary.records.task, read).await?;
            hold.refuses_keep |= is_taken || outcome == EarlierOutcome::NotApplied;
            outcomes.insert(live.step.clone(), outcome);
        }
    }
    Ok(outcomes)
}

async fn visible_holders(
    engine: &Engine,
    caller: &Identity,
    limits: &[LimitStatus],
) -> Result<BTreeSet<TaskId>, EngineError> {
    let holders = limits.iter().flat_map(|it| it.limit.holders.iter().take(HOLDERS_MAX));
    let mut visible = BTreeSet::new();
    for task in BTreeSet::from_iter(holders.map(|holder| &holder.ticket.task)) {
        if find_meta(engine, task).await?.is_some_and(|meta| may_see(caller, &meta)) {
            visible.insert(task.clone());
        }
    }
    Ok(visible)
}

async fn corrections(
    engine: &Engine,
    base: &TaskRecords,
) -> Result<Vec<RoundFailure>, EngineError> {
    let last = base.header.round;
    if last == 1 {
        return Ok(Vec::new());
    }
    let keys = (last.saturating_sub(ROUNDS_MAX).max(1) + 1..=last).map(Key::Failure).collect();
    let rounds = read_task_records(engine, &base.task, keys).await?.into_values();
    let corrections = rounds.filter_map(|record| match record {
        Record::Failure(round) if round.corrects_output => Some(round),
        _ => None,
    });
    Ok(corrections.collect())
}

/// Runs the check that side effects and decisions wait for.
async fn unreplicated(engine: &Engine) -> Option<String> {
    match engine.check_replicas().await {
        Err(EngineError::Store(StoreError::Unreplicated(reason))) => Some(reason),
        Ok(()) | Err(_) => None,
    }
}

async fn final_result(
    engine: &Engine,
    base: &TaskRecords,
) -> Result<Option<ResultStatus>, EngineError> {
    if !base.header.state.is_final() {
        return Ok(None);
    }
    match engine.task_result(&base.task).await {
        Err(error) if error.is_outage() => Err(error),
        result => Ok(result.ok().map(|result| result.status)),
    }
}

async fn open_approval_requests(
    engine: &Engine,
    caller: &Identity,
    summary: &TaskSummary,
    definitions: &BTreeMap<StepId, Definition>,
) -> Result<Vec<(StepId, PendingApprovalRequest)>, RequestError> {
    let mut found = Vec::new();
    for live in summary.active_steps.iter().filter(|live| live.state.ask.is_some()) {
        if found.len() == APPROVAL_REQUESTS_MAX {
            break;
        }
        let Some(definition) = definitions.get(&live.step) else { continue };
        let pending =
            own_approval_request(engine, caller, &summary.records, definition, &live.state).await?;
        found.extend(pending.map(|pending| (live.step.clone(), pending)));
    }
    Ok(found)
}

async fn stop_status(engine: &Engine, summary: &TaskSummary) -> Result<StopStatus, RequestError> {
    let task = &summary.records.task;
    // `halt` comes first because it is the default mode.
    match engine.stop_plans(task, &[StopMode::Halt, StopMode::Drain, StopMode::Undo]).await {
        Ok(plans) => Ok(StopStatus::Planned(plans)),
        Err(EngineError::Refused(CommandRejection::AlreadyStopped)) => {
            Ok(StopStatus::Stopped(Box::new(engine.settlement(task).await?)))
        }
        Err(EngineError::Refused(
            CommandRejection::OutcomeDecided(_) | CommandRejection::TaskEnded(_),
        )) => Ok(StopStatus::Decided),
        Err(error) => Err(error.into()),
    }
}

/// Reads the definitions of the active steps and their dependents, breadth first.
async fn definitions(
    engine: &Engine,
    summary: &TaskSummary,
) -> Result<BTreeMap<StepId, Definition>, RequestError> {
    let mut known = BTreeMap::new();
    let mut wave: BTreeSet<StepId> = summary
        .active_steps
        .iter()
        .take(DEFINITIONS_MAX / 2)
        .map(|live| live.step.clone())
        .collect();
    for _ in 0..LOOKAHEAD_MAX {
        let keys: Vec<Key> =
            wave.iter().take(DEFINITIONS_MAX - known.len()).cloned().map(Key::Definition).collect();
        if keys.is_empty() {
            break;
        }
        let found = read_task_records(engine, &summary.records.task, keys).await?;
        wave.clear();
        for record in found.into_values() {
            if let Record::Definition(definition) = record {
                wave.extend(definition.dependents.iter().map(|dependent| dependent.step.clone()));
                wave.extend(definition.waiter().cloned());
                known.insert(definition.plan.id.clone(), *definition);
            }
        }
        wave.retain(|step| !known.contains_key(step));
    }
    Ok(known)
}

/// Returns the first unfinished steps, excluding `finally` steps.
async fn first_pending(
    engine: &Engine,
    summary: &TaskSummary,
) -> Result<Vec<StepId>, RequestError> {
    let base = &summary.records;
    let mut pending = Vec::new();
    if base.header.open + base.header.undo_open == 0 {
        return Ok(pending);
    }
    for names in engine.step_ids(&base.task, &base.header).await?.chunks(LIST_CHUNK) {
        let keys = names.iter().cloned().map(Key::Step).collect();
        let found = read_task_records(engine, &base.task, keys).await?;
        let settled = |step: &StepId| match found.get(&Key::Step(step.clone())) {
            Some(Record::Step(state)) => state.is_settled(),
            _ => false,
        };
        let is_finally = |step: &StepId| base.meta.finally.contains(step) || step.is_cleanup();
        pending.extend(names.iter().filter(|step| !settled(step) && !is_finally(step)).cloned());
        if pending.len() >= PENDING_MIN {
            break;
        }
    }
    Ok(pending)
}

/// Returns the steps that declare a side effect.
async fn steps_with_effects(
    engine: &Engine,
    summary: &TaskSummary,
    steps: &[StepId],
) -> Result<Vec<StepId>, RequestError> {
    let keys = steps.iter().cloned().map(Key::Definition).collect();
    let found = read_task_records(engine, &summary.records.task, keys).await?;
    let declares = |step: &&StepId| match found.get(&Key::Definition((*step).clone())) {
        Some(Record::Definition(definition)) => definition.plan.effect_class() != EffectClass::None,
        _ => false,
    };
    Ok(steps.iter().filter(declares).cloned().collect())
}
