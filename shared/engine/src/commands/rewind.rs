//! Previews and applies rewinds and corrections.

use std::collections::{BTreeMap, BTreeSet};

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::rewind_plan::RewindPlan;
use standfast_domain::queries::rewind_plan::TasksChoice;
use standfast_domain::rules::permissions::{Identity, Permission};
use standfast_domain::rules::{Command, RewindRequest, RewindTarget};
use standfast_domain::state::record::{Key, Payload};
use standfast_domain::state::view::View;

use crate::commands::corrections::{authorize_correction, corrected_output};
use crate::commands::overrides::{output_size_fault, reject_faults};
use crate::commands::submitter::Submitter;
use crate::commands::task_control::{TaskChange, change_task};
use crate::queries::access::{require_on_task, require_visible};
use crate::queries::approvals;
use crate::queries::checkpoints::find_checkpoint;
use crate::queries::records::{TaskRecords, find_task, read_task_records};
use crate::{Engine, EngineError, RequestError};

/// The target of a rewind, as a caller specifies it.
pub enum RequestedTarget {
    /// The steps that failed.
    Failed,
    /// A step ID, or a checkpoint's name or number.
    Named(String),
    /// The steps that read these corrected input fields.
    Input(BTreeMap<String, Value>),
    /// The steps that read this corrected output.
    Output(StepId, Value),
}

/// The result of a request to rewind a task.
pub enum RewindOutcome {
    /// The digest matched, and the task was rewound.
    Rewound(Box<TaskChange>),
    /// The digest is missing or out of date, and nothing changed. Holds the current preview.
    Preview(Box<RewindPlan>),
}

/// Rewinds a task to `target`, which replaces `request.to`, or previews that without a digest.
#[boxed]
pub async fn rewind_task(
    with: &Submitter<'_>,
    base: &TaskRecords,
    target: RequestedTarget,
    request: RewindRequest,
) -> Result<RewindOutcome, RequestError> {
    let (engine, caller) = (with.engine, with.caller);
    let to = match target {
        RequestedTarget::Failed => RewindTarget::Failed,
        RequestedTarget::Named(name) => step_or_checkpoint(engine, base, &name).await?,
        RequestedTarget::Input(fields) => corrected_input(with, base, fields).await?,
        RequestedTarget::Output(step, value) => {
            authorize_correction(engine, caller, base, &step).await?;
            let value = corrected_output(engine, &base.task, &step, value).await?;
            reject_faults("/output/value", Vec::from_iter(output_size_fault(&value)))?;
            RewindTarget::Output(step, Payload::Inline(value))
        }
    };
    let request = RewindRequest { to, ..request };
    require_open_chain(engine, caller, base).await?;
    let mut outcome = execute_rewind(engine, caller, &base.task, request.clone()).await?;
    if let RewindOutcome::Preview(plan) = &mut outcome {
        plan.approvals = approvals::after_rewind(engine, &base.task, &request, &plan.steps).await?;
        engine.add_members(&base.task, plan).await?;
    }
    Ok(outcome)
}

/// Rewinding a generation cancels its successors, so the caller must be able to operate those. A
/// chain that was cancelled stays cancelled.
async fn require_open_chain(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
) -> Result<(), RequestError> {
    let (latest, _) = engine.latest_generation(&base.task, &base.header).await?;
    if latest == base.task {
        return Ok(());
    }
    let records = require_visible(caller, &latest, find_task(engine, &latest).await?)?;
    require_on_task(caller, Permission::Operate, &records)?;
    if records.gate.stop.is_some() {
        let why = format!("it continued as task {latest}, which was cancelled; submit it again");
        return Err(CommandRejection::RewindRefused(why).into());
    }
    Ok(())
}

pub(crate) async fn execute_rewind(
    engine: &Engine,
    caller: &Identity,
    task: &TaskId,
    mut request: RewindRequest,
) -> Result<RewindOutcome, EngineError> {
    if let Some(header) = engine.read_header(task).await?
        && (header.children > 0
            || header.lineage.is_some()
            || engine.query(task, |view| Ok(view.meta()?.forked_from.is_some())).await?)
    {
        if let Some(turn) = header.turn() {
            for later in engine.later_turns(turn).await? {
                request
                    .later_turns
                    .push(engine.read_header(&later).await?.map_or(0, |it| it.effects_confirmed));
            }
        }
        let preview = Command::Rewind(Box::new(RewindRequest { digest: None, ..request.clone() }));
        let refusal = change_task(engine, caller, task, preview).await.err();
        match refusal {
            Some(EngineError::Refused(CommandRejection::RewindNotConfirmed(plan))) => {
                if let Some(turn) = header.turn() {
                    engine
                        .check_turn_rewind(task, turn, request.to == RewindTarget::Failed)
                        .await?;
                }
                if plan.tasks.iter().any(|it| it.choice != TasksChoice::Stop) {
                    engine.check_copy(task, CommandRejection::RewindRefused).await?;
                }
                let expiring = engine.check_rewound_tasks(task, &header, &plan).await?;
                if request.digest.is_none() {
                    return Ok(RewindOutcome::Preview(plan));
                }
                engine.retain_for_rewind(expiring).await?;
            }
            // The request may repeat a rewind that has been applied.
            None | Some(EngineError::Refused(_)) => {}
            Some(error) => return Err(error),
        }
    }
    match change_task(engine, caller, task, Command::Rewind(Box::new(request))).await {
        Err(EngineError::Refused(CommandRejection::RewindNotConfirmed(preview))) => {
            Ok(RewindOutcome::Preview(preview))
        }
        result => {
            let rewound = result?;
            // The caller must not read the replaced turns afterwards.
            if let Some(header) = engine.read_header(task).await?
                && let Some(turn) = header.rewinding_turn()
            {
                engine.rewind_conversation(task, turn).await?;
            }
            Ok(RewindOutcome::Rewound(Box::new(rewound)))
        }
    }
}

/// Resolves a step ID, or a checkpoint to the steps that finished after it.
async fn step_or_checkpoint(
    engine: &Engine,
    of: &TaskRecords,
    name: &str,
) -> Result<RewindTarget, RequestError> {
    if let Ok(step) = StepId::new(name) {
        let key = Key::Definition(step.clone());
        if !read_task_records(engine, &of.task, vec![key]).await?.is_empty() {
            return Ok(RewindTarget::Step(step));
        }
    }
    Ok(RewindTarget::Steps(find_checkpoint(engine, of, name, false).await?.settled_since))
}

/// Converts and validates the corrected fields of a task's input.
async fn corrected_input(
    with: &Submitter<'_>,
    of: &TaskRecords,
    fields: BTreeMap<String, Value>,
) -> Result<RewindTarget, RequestError> {
    let read = |view: &View| {
        let functions = view.definitions()?.into_iter().filter(|it| it.plan.function);
        Ok((Vec::from_iter(functions.map(|it| it.plan.clone())), view.input()?.clone()))
    };
    let (functions, previous) = with.engine.query(&of.task, read).await?;
    let mut input = with.replace_task_input(&functions, &previous, &fields).await?;
    let fields = fields.into_keys().map(|name| (name.clone(), input[name].take()));
    Ok(RewindTarget::Input(fields.collect(), BTreeSet::new()))
}
