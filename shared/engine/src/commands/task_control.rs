//! Pauses, amends, transfers and stops a task, and changes its lease.

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::json::{DEPTH_MAX, check_value};
use standfast_domain::plan::read::GOAL_BYTES_MAX;
use standfast_domain::rules::permissions::{Identity, Permission};
use standfast_domain::rules::{AmendRequest, Command, LeaseRequest};
use standfast_domain::state::lease::LeaseState;
use standfast_domain::state::record::{Header, Key, Stop, StopMode, TaskState};

use crate::commands::overrides::reject_faults;
use crate::commands::stopping::{PlannedStop, PlannedStopResult, StopPlanSnapshot};
use crate::commands::submitter::Submitter;
use crate::dispatch::claims::view_error;
use crate::queries::records::{TaskRecords, find_task, read_definition};
use crate::queries::summary::{TaskSummary, summarize_task};
use crate::queries::task::task_lease;
use crate::{Engine, EngineError, RequestError};

/// The result of a command on a task.
pub struct TaskChange {
    /// False if the command had already been applied.
    pub changed: bool,
    /// The task's header afterwards.
    pub header: Header,
}

/// Executes a command within the caller's ceiling.
pub(crate) async fn change_task(
    engine: &Engine,
    caller: &Identity,
    task: &TaskId,
    command: Command,
) -> Result<TaskChange, EngineError> {
    let command = command.within(&caller.ceiling);
    let done = engine.execute(task, command, caller.principal.clone(), vec![Key::Header]).await?;
    Ok(TaskChange {
        changed: done.changed,
        header: done.records.header().map_err(view_error)?.clone(),
    })
}

/// Pauses or resumes a task.
#[boxed]
pub async fn set_task_paused(
    engine: &Engine,
    caller: &Identity,
    task: &TaskId,
    paused: bool,
    reason: Option<String>,
) -> Result<TaskSummary, RequestError> {
    let command = if paused { Command::Pause { reason } } else { Command::Resume { reason } };
    engine.execute(task, command, caller.principal.clone(), Vec::new()).await?;
    let records = find_task(engine, task).await?;
    summarize_task(engine, records.ok_or(CommandRejection::TaskNotFound(task.clone()))?).await
}

/// Changes a task's goal, deadline or step inputs.
#[boxed]
pub async fn amend_task(
    with: &Submitter<'_>,
    task: &TaskId,
    mut amendment: AmendRequest,
) -> Result<TaskChange, RequestError> {
    let (engine, caller) = (with.engine, with.caller);
    if let Some(found) = amendment.goal.as_ref().map(String::len)
        && found > GOAL_BYTES_MAX
    {
        let message = format!("expected at most {GOAL_BYTES_MAX} bytes, found {found}");
        return Err(RequestError::invalid("/goal", message));
    }
    for (step, input) in &mut amendment.inputs {
        let (definition, pointer) =
            (read_definition(engine, task, step).await?, format!("/inputs/{step}"));
        let faults = check_value(input, DEPTH_MAX).into_iter();
        reject_faults(&pointer, faults.map(|fault| (fault.pointer, fault.message)).collect())?;
        *input = with.replace_step_input(task, &definition, input, &pointer).await?;
    }
    Ok(change_task(engine, caller, task, Command::Amend(Box::new(amendment))).await?)
}

/// Transfers a task and its descendants. Returns the new owner and the task's state.
#[boxed]
pub async fn transfer_task(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    to: Principal,
    reason: Option<String>,
) -> Result<(Principal, TaskState), RequestError> {
    if to == Principal::system() {
        let message = format!("`{to}` is reserved and cannot own tasks");
        return Err(RequestError::invalid("/to", message));
    }
    if !caller.can_hand_over_to(&to) {
        let detail = format!("your token does not allow `{to}` as owner");
        return Err(RequestError::Forbidden(Permission::HandOver, base.task.clone(), detail));
    }
    let command = Command::HandOver { from: base.meta.owner.clone(), to, reason };
    let keys = vec![Key::Header, Key::Owner, Key::Meta];
    let done = engine.execute(&base.task, command, caller.principal.clone(), keys).await?;
    let header = done.records.header()?;
    if header.cascade.is_some() {
        // The new owner expects access to the child tasks as soon as this returns.
        engine.cascade(&base.task).await?;
    }
    Ok((done.records.owner()?.owner, header.state))
}

/// Renews, narrows or revokes a lease, and returns it like [`task_lease`].
#[boxed]
pub async fn change_lease(
    engine: &Engine,
    caller: &Identity,
    task: &TaskId,
    request: LeaseRequest,
) -> Result<(Header, Option<LeaseState>), RequestError> {
    change_task(engine, caller, task, Command::ChangeLease(Box::new(request))).await?;
    task_lease(engine, task).await
}

/// The result of a request to stop a task.
pub enum StopOutcome {
    /// The stop is in effect, and the task has this state.
    Stopped(Stop, TaskState),
    /// The digest is out of date. Holds the current preview.
    PreviewChanged(Box<StopPlanSnapshot>),
}

/// Stops a task. With a digest, it does so only if that preview is still current.
#[boxed]
pub async fn stop_task(
    engine: &Engine,
    caller: &Identity,
    task: &TaskId,
    mode: StopMode,
    reason: Option<String>,
    digest: Option<String>,
) -> Result<StopOutcome, RequestError> {
    let (actor, keys) = (caller.principal.clone(), vec![Key::Header, Key::Gate]);
    let done = match digest {
        None => engine.execute(task, Command::Stop { reason, mode }, actor, keys).await?,
        Some(digest) => {
            let planned = PlannedStop { mode, reason, digest };
            match engine.stop_by_plan(task, &planned, &actor, &keys).await? {
                PlannedStopResult::Stopped(done) => *done,
                PlannedStopResult::PlanChanged(preview) => {
                    return Ok(StopOutcome::PreviewChanged(preview));
                }
            }
        }
    };
    let stop =
        done.records.gate()?.stop.ok_or_else(|| RequestError::corrupt("the stop is missing"))?;
    Ok(StopOutcome::Stopped(stop, done.records.header()?.state))
}
