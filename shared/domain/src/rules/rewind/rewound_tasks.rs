//! Handles existing child tasks when their step runs again.
//!
//! - `stop` cancels unfinished children, waits for them, and restarts all children.
//! - `keep` detaches them and restarts all children.
//! - `adopt` reuses them and restarts only those that did not complete.
//!
//! A restarted child takes the receipts of its predecessor from the ledger.

use std::collections::BTreeMap;

use super::rewind_scope::RewindScope;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::{Join, OnStop};
use crate::queries::rewind_plan::{RewoundTasks, TasksChoice};
use crate::state::event::Change;
use crate::state::record::JoinStatus;
use crate::state::view::View;

/// How a rewind treats the child tasks of each step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TasksSelection {
    /// The default, for steps that are not in `of`.
    pub all: TasksChoice,
    /// Overrides by step.
    pub of: BTreeMap<StepId, TasksChoice>,
}

/// Returns what happens to the child tasks of each affected step.
pub(crate) fn plan(
    view: &View,
    wanted: &TasksSelection,
    scope: &RewindScope,
) -> Result<Vec<RewoundTasks>, DecideError> {
    let mut found = Vec::new();
    for step in scope.affected() {
        if let Some(continuation) = view.header()?.continued().filter(|it| it.step == *step) {
            let successor = Some(continuation.task.clone());
            found.push(RewoundTasks {
                successor,
                ..RewoundTasks::new(step, TasksChoice::Stop, 1, 0)
            });
            continue;
        }
        if let Some(children) = &view.step(step)?.children {
            let mut choice = wanted.of.get(step).copied().unwrap_or(wanted.all);
            // A detached task reports to nobody, so a step that waits for it would never end.
            let definition = view.definition(step)?;
            let joins = definition.plan.uses.children().is_some_and(|it| it.join != Join::None);
            let may_wait = joins || definition.call.is_some();
            // Changed code may not make a call again, and would not see what its open tasks send.
            let may_be_left = definition.call.is_some() && children.open() > 0;
            if choice == TasksChoice::Adopt && (may_be_left || (children.detached > 0 && may_wait))
            {
                choice = TasksChoice::Stop;
            }
            found.push(RewoundTasks::new(step, choice, children.total, children.open()));
        }
    }
    match wanted.of.keys().find(|step| !found.iter().any(|tasks| tasks.step == **step)) {
        None => Ok(found),
        Some(step) => {
            let why = format!("step `{step}` has no child tasks or would not rerun");
            Err(CommandRejection::RewindRefused(why).into())
        }
    }
}

/// Cancels or detaches the open child tasks that are not adopted.
pub(crate) fn part(view: &View, tasks: &[RewoundTasks]) -> Result<Vec<Change>, DecideError> {
    let mut changes = Vec::new();
    for RewoundTasks { step, choice, open, .. } in tasks {
        let on_stop = match choice {
            TasksChoice::Adopt => continue,
            TasksChoice::Stop => OnStop::Stop,
            TasksChoice::Keep => OnStop::Detach,
        };
        let join = view.step(step)?.children.as_ref().map(|children| children.join);
        let is_parted = matches!(join, Some(JoinStatus::Stopping | JoinStatus::Detaching));
        if *open > 0 && !is_parted {
            changes.push(Change::ChildrenLeft { step: step.clone(), stopped: true, on_stop });
        }
    }
    Ok(changes)
}
