//! Previews and creates a fork on behalf of a caller.

use std::collections::BTreeMap;

use serde_json::Value;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::fork::PlanOfTask;
use standfast_domain::rules::fork::eligibility::{
    before_forks, require_known_effects, require_no_foreign_callback, require_no_pending_undo,
};
use standfast_domain::rules::lineage::gaps::find_replaced_source;
use standfast_domain::rules::permissions::{Identity, Permission};
use standfast_domain::rules::{Command, Submission};
use standfast_domain::state::record::{ForkOrigin, Header, Key};

use crate::blobs::BlobStore;
use crate::commands::fork::{ForkPoint, find_unrecorded_effect, move_before_undone};
use crate::commands::submission::{PlanRejection, SubmissionInput};
use crate::commands::submitter::{SubmittedTask, Submitter};
use crate::queries::access::require_visible;
use crate::queries::checkpoints::find_checkpoint;
use crate::queries::records::{TaskRecords, find_task};
use crate::runtime::creation::{prewrite_records, revoke_reservation};
use crate::{Engine, EngineError, RequestError, retry_on_conflict};

/// Where a fork starts and what it changes.
pub struct ForkOptions {
    /// A checkpoint or step. Defaults to the task's current state.
    pub from: Option<String>,
    /// Input fields to replace.
    pub input: Option<BTreeMap<String, Value>>,
    /// A plan to use instead of the original.
    pub plan: Option<Value>,
    /// The directory of `plan`.
    pub plan_dir: Option<String>,
    /// The idempotency key.
    pub key: Option<String>,
    /// The request's digest, which detects a reused key.
    pub sha256: String,
}

/// Creates a fork, unless it already exists.
pub async fn fork_task(
    submitter: &Submitter<'_>,
    blobs: &BlobStore,
    of: &TaskRecords,
    options: ForkOptions,
) -> Result<SubmittedTask, RequestError> {
    let fork = prepare_fork(submitter, of, options).await?;
    let (engine, new, submission) = (submitter.engine, &fork.task, &fork.submission);
    engine.prepare(submission).await?;
    engine.require_memory(new).await?;
    if let Some(inherited) = &submission.inherited
        && let Some(ForkOrigin { task, checkpoint, .. }) = &inherited.forked_from
    {
        let note = Command::NoteFork { task: new.clone(), checkpoint: *checkpoint };
        engine.execute(task, note, submission.submitted_by.clone(), Vec::new()).await?;
    }
    retry_on_conflict(|| create(engine, blobs, &fork)).await
}

/// Returns `None` if a rewind or a concurrent retry has taken the fork's reservation.
async fn create(
    engine: &Engine,
    blobs: &BlobStore,
    fork: &PreparedFork,
) -> Result<Option<SubmittedTask>, RequestError> {
    let PreparedFork { task: new, submission, source, source_round } = fork;
    let is_new = prewrite_records(engine, new, submission).await?;
    if let Some(inherited) = submission.inherited.as_ref().filter(|_| is_new) {
        for (to, from) in inherited.blobs() {
            blobs.link(from, to).await?;
        }
        if let (Some(_), Some(origin)) = (&inherited.workspace, &inherited.forked_from) {
            blobs.link_workspace(&origin.task, new).await?;
        }
        // A concurrent rewind replaces the tasks whose effects the fork collects. Either this check
        // sees that rewind, or the rewind sees the reservation or the fork.
        if inherited.superseded().is_some_and(|it| !it.replaced.is_empty()) {
            require_same_round(engine, new, source, *source_round).await?;
        }
    }
    let command = Command::Submit(Box::new(Submission { prewritten: true, ..submission.clone() }));
    match engine.execute(new, command, submission.submitted_by.clone(), vec![Key::Header]).await {
        Err(EngineError::Refused(CommandRejection::IdempotencyKeyReused(_))) if is_new => Ok(None),
        result => Ok(Some(result?.into())),
    }
}

/// Rejects a fork, and frees its ID, if its source has been rewound since it was read.
async fn require_same_round(
    engine: &Engine,
    fork: &TaskId,
    source: &TaskId,
    round: u32,
) -> Result<(), EngineError> {
    if engine.read_header(source).await?.is_none_or(|it| it.round == round) {
        return Ok(());
    }
    revoke_reservation(engine, fork).await?;
    Err(CommandRejection::ForkRefused("a rewind is in progress; try again soon".to_owned()).into())
}

/// A fork that has not been created yet.
pub struct PreparedFork {
    pub task: TaskId,
    pub submission: Submission,
    pub source: TaskId,
    /// The source's round before its records were read.
    source_round: u32,
}

/// Returns a fork's ID and submission without creating it.
pub async fn prepare_fork(
    submitter: &Submitter<'_>,
    of: &TaskRecords,
    options: ForkOptions,
) -> Result<PreparedFork, RequestError> {
    let (engine, caller) = (submitter.engine, submitter.caller);
    let ForkOptions { from, input, plan, plan_dir, key, sha256 } = options;
    let latest = match from {
        None => latest_visible(engine, caller, of).await?,
        Some(_) => None,
    };
    let of = latest.as_ref().unwrap_or(of);
    if plan.is_some()
        && !caller.has_permission(Permission::Reveal)
        && !engine.sensitive_data_of(&of.task).await?.is_empty()
    {
        let why = "missing permission `reveal`: another plan could read the sensitive values";
        return Err(RequestError::Forbidden(Permission::Reveal, of.task.clone(), why.to_owned()));
    }
    check_source(engine, of, plan.is_some()).await?;
    if of.header.lineage().is_collecting {
        // A fork right after a rewind is refused only if replaced tasks are still open.
        engine.collect_ended(&of.task).await?;
    }
    let mut origin = origin(engine, of, from.as_deref()).await?;
    let checkpoint = engine.query(&of.task, |view| before_forks(view, origin.checkpoint)).await?;
    move_before_undone(engine, &mut origin).await?;
    let mut point = ForkPoint::read(engine, origin).await?;

    let is_changed = input.is_some() || plan.is_some();
    let mut submission = match plan {
        Some(body) => {
            let by = caller.principal.clone();
            let input = SubmissionInput { body, plan_dir, by, key: None, traceparent: None };
            submitter.validate(input).await?
        }
        None => same_plan(engine, caller, of, point.plan().await?).await?,
    };
    submission.plan.flow = submission.plan.flow.inherited();
    if let Some(fields) = input {
        let plan = &mut submission.plan;
        plan.input = submitter.replace_task_input(&plan.steps, &plan.input, &fields).await?;
    }
    // A fork has its source's data, so it stays in that tenant.
    submission.plan.owner.get_or_insert_with(|| caller.principal.account());
    submission.submitted_by = caller.principal.in_tenant_of(&of.meta.submitted_by);
    if of.meta.submitted_by.tenant() != caller.tenant() {
        // Its back end has to be able to purge it.
        submission.plan.viewers.push(of.meta.submitted_by.account());
    }
    let new = fork_id(of, &submission.submitted_by, key.as_deref(), (&sha256, checkpoint));
    let inherited = point.inheritance(&new, &submission.plan, &submission.ceiling).await?;
    let replaced = inherited.replaced_tasks(&submission.plan);
    if let Some(gap) = engine.find_gap(&of.task, &of.header.lineage().ledgers, &replaced).await? {
        return Err(EngineError::Refused(CommandRejection::ForkRefused(gap.to_string())).into());
    }
    let faults = inherited.ceiling_violations(&submission.ceiling);
    if !faults.is_empty() {
        return Err(RequestError::Plan(PlanRejection { faults, forbidden: true }));
    }
    if is_changed {
        inherited.require_no_kept_approval(&submission.plan).map_err(EngineError::Refused)?;
    }
    let inherited = Some(Box::new(inherited));
    let submission = Submission { sha256, idempotency_key: key, inherited, ..submission };
    // This comes last, so that it sees any restore that the reads above have seen.
    engine.check_copy(&of.task, CommandRejection::ForkRefused).await?;
    Ok(PreparedFork {
        task: new,
        submission,
        source: of.task.clone(),
        source_round: of.header.round,
    })
}

/// Derives a fork's ID from its idempotency key, or else from its request and checkpoint, so that a
/// repeated request finds the same fork. The ID is in the partition of its source, whose ledger the
/// fork shares.
fn fork_id(
    source: &TaskRecords,
    by: &Principal,
    key: Option<&str>,
    request: (&str, u64),
) -> TaskId {
    let (sha256, checkpoint) = request;
    // After a rewind, the same request forks another run.
    let Header { created_at, round, .. } = &source.header;
    let run = format!("{}/{round}/{checkpoint}/{sha256}", created_at.0);
    let cause = key.map_or(["request", &run], |key| ["key", key]);
    TaskId::child(&source.task, ["~fork", &by.to_string()].into_iter().chain(cause))
}

/// Rejects a source that cannot be forked from any checkpoint.
async fn check_source(
    engine: &Engine,
    of: &TaskRecords,
    has_plan: bool,
) -> Result<(), EngineError> {
    require_known_effects(&of.header, has_plan)?;
    let replaced = engine.query(&of.task, find_replaced_source).await?;
    if let Some(why) = find_unrecorded_effect(engine, &of.task).await?.or(replaced) {
        return Err(CommandRejection::ForkRefused(why).into());
    }
    let (current, _) = engine.latest_generation(&of.task, &of.header).await?;
    engine.query(&current, require_no_pending_undo).await?;
    engine.query(&of.task, require_no_foreign_callback).await
}

/// Returns the latest generation of a task that has continued as new.
async fn latest_visible(
    engine: &Engine,
    caller: &Identity,
    of: &TaskRecords,
) -> Result<Option<TaskRecords>, RequestError> {
    let (latest, _) = engine.latest_generation(&of.task, &of.header).await?;
    if latest == of.task {
        return Ok(None);
    }
    require_visible(caller, &of.task, find_task(engine, &latest).await?).map(Some)
}

async fn origin(
    engine: &Engine,
    of: &TaskRecords,
    from: Option<&str>,
) -> Result<ForkOrigin, RequestError> {
    let task = of.task.clone();
    Ok(match from {
        None => ForkOrigin { task, checkpoint: of.header.next_event, step: None },
        Some("0") => ForkOrigin { task, checkpoint: 0, step: None },
        Some(name) => {
            let found = find_checkpoint(engine, of, name, true).await?;
            ForkOrigin { task, checkpoint: found.sequence, step: Some(found.step) }
        }
    })
}

/// Resubmits the original plan, if the caller's permissions allow it.
async fn same_plan(
    engine: &Engine,
    caller: &Identity,
    of: &TaskRecords,
    had: PlanOfTask,
) -> Result<Submission, RequestError> {
    let PlanOfTask { mut plan, templated, named_in_if } = had;
    if plan.passed_deadline(engine.now().await?).is_some() {
        plan.deadline = None;
    }
    let faults = caller.plan_violations(&plan);
    if !faults.is_empty() {
        return Err(RequestError::Plan(PlanRejection { faults, forbidden: true }));
    }
    Ok(Submission {
        plan,
        sha256: String::new(),
        plan_dir: of.meta.plan_dir.clone(),
        submitted_by: caller.principal.clone(),
        parent: None,
        idempotency_key: None,
        ceiling: (*caller.ceiling).clone(),
        retention: of.meta.retention,
        templated,
        named_in_if,
        traceparent: None,
        inherited: None,
        outgoing: BTreeMap::new(),
        result_to: None,
        prewritten: false,
    })
}
