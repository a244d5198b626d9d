//! Cancels, awaits or detaches a step's unfinished child tasks.

use standfast_domain::amounts::Amounts;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::{ChildrenCommand, Command, EndedChild};
use standfast_domain::state::record::{
    CHILDREN_STARTED_MAX, ChildPosition, JoinStatus, Key, Phase, StopMode, TaskOutcome,
};

use super::{ChildrenStep, buffered};
use crate::ports::BATCH_MAX;
use crate::{Engine, EngineError};

/// The maximum number of child tasks that are processed concurrently.
pub(super) const CONCURRENT_CHILDREN_MAX: usize = 64;

/// The result of sending a command to a child task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChildCommandResult {
    Done,
    /// The child task had already ended, which its notice will report.
    HasEnded,
    /// The child task has not been created, or has been deleted.
    Absent,
}

/// Stops, awaits or detaches a step's open child tasks, according to its join status. If the parent
/// is ending, its gate is closed, so children that do not exist yet will never be created.
pub(super) async fn stop_or_detach_children(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
    own: &ChildrenStep,
) -> Result<(), EngineError> {
    let is_ending = own.header.phase != Phase::Main;
    if is_ending {
        engine.command_children(task, step, ChildrenCommand::Cut).await?;
    }
    let command = match own.children.join {
        JoinStatus::Finishing => None,
        JoinStatus::Detaching => Some(Command::Detach),
        JoinStatus::Waiting | JoinStatus::Reached | JoinStatus::Left | JoinStatus::Stopping => {
            Some(stop(task, own))
        }
    };
    // Skip the started children if they are detached, and so send no notice, or are left to finish.
    let (mut from, mut have_ended) = (0, false);
    if command.is_none() || own.children.detached > 0 {
        from = own.children.started;
    }
    while from < own.children.total {
        let places = engine.open_children(task, step, from, BATCH_MAX).await?;
        let Some(last) = places.last() else { break };
        if engine.is_replaced(task, step, own).await? {
            return Ok(());
        }
        from = last.index + 1;
        let commands = places.into_iter().map(|position| {
            let child = position.task(task);
            let command = command.clone();
            async move { (position, command_child(engine, &child, command).await) }
        });
        let mut never = Vec::new();
        for (position, result) in buffered(commands, CONCURRENT_CHILDREN_MAX).await {
            match result? {
                ChildCommandResult::Done => {}
                ChildCommandResult::HasEnded => have_ended = true,
                ChildCommandResult::Absent if is_ending => never.push(never_created(position)),
                // It was deleted after an earlier pass had detached it.
                ChildCommandResult::Absent if position.index < own.children.started => {}
                ChildCommandResult::Absent => return Ok(()), // it is about to be created
            }
        }
        if !never.is_empty() {
            engine.command_children(task, step, ChildrenCommand::End(never)).await?;
        }
    }
    match own.children.join {
        JoinStatus::Finishing => {
            let through = own.children.started + CHILDREN_STARTED_MAX;
            let through = through.min(own.children.total);
            engine.command_children(task, step, own.fence(ChildrenCommand::Start(through))).await?;
        }
        JoinStatus::Detaching if !have_ended => {
            engine.command_children(task, step, own.fence(ChildrenCommand::Detach)).await?;
        }
        _ => {}
    }
    Ok(())
}

/// Sends a command to a child task or, without a command, only checks that it exists.
async fn command_child(
    engine: &Engine,
    child: &TaskId,
    command: Option<Command>,
) -> Result<ChildCommandResult, EngineError> {
    let Some(command) = command else {
        let found = engine.read(child, &[Key::Header]).await?.into_values().flatten().next();
        return Ok(found.map_or(ChildCommandResult::Absent, |_| ChildCommandResult::Done));
    };
    match engine.execute(child, command, Principal::system(), Vec::new()).await {
        Ok(_) => Ok(ChildCommandResult::Done),
        Err(EngineError::Refused(
            CommandRejection::TaskEnded(_) | CommandRejection::OutcomeDecided(_),
        )) => Ok(ChildCommandResult::HasEnded),
        Err(EngineError::Refused(CommandRejection::TaskNotFound(_))) => {
            Ok(ChildCommandResult::Absent)
        }
        Err(error) => Err(error),
    }
}

/// Builds the stop command for a child task, with the same mode as the parent's stop, if any.
fn stop(task: &TaskId, own: &ChildrenStep) -> Command {
    let (mode, reason) = match &own.gate.stop {
        Some(stop) => {
            let why = stop.reason.as_ref().map_or_else(String::new, |why| format!(": {why}"));
            (stop.mode, format!("parent task {task} was cancelled{why}"))
        }
        None if own.header.phase != Phase::Main => {
            (StopMode::Halt, format!("parent task {task} is ending"))
        }
        None => (StopMode::Halt, format!("parent task {task} no longer needs this task")),
    };
    Command::Stop { reason: Some(reason), mode }
}

fn never_created(position: ChildPosition) -> EndedChild {
    let (outcome, meters) = (TaskOutcome::Cancelled, Amounts::default());
    EndedChild {
        position,
        outcome,
        message: None,
        error: None,
        cost_usd_micros: 0,
        meters,
        is_steered: false,
    }
}
