//! Frees the ID of a detached task whose parent's idempotency key was reused.
//!
//! The new task derives the same IDs for its child tasks. It waits until the detached task has
//! ended, and has it deleted early.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::rules::TimerKind;
use standfast_domain::state::index::{TIMERS, TimerEntry};
use standfast_domain::time::Time;

use crate::queries::records::find_meta;
use crate::{Engine, EngineError};

/// Returns true if an existing task is the child of the parent that was created at `parent`.
/// Otherwise requests its deletion, with a timer at its creation time.
pub(super) async fn claim_id(
    engine: &Engine,
    task: &TaskId,
    parent: Time,
) -> Result<bool, EngineError> {
    let Some(meta) = find_meta(engine, task).await? else { return Ok(false) };
    if !meta.parent.as_ref().is_some_and(|link| link.has_other_parent_than(parent)) {
        return Ok(true);
    }
    let timer = TimerEntry {
        due: meta.created_at,
        task: task.clone(),
        step: None,
        kind: TimerKind::Remove,
    };
    let change = IndexChange::add((TIMERS, timer.member().as_str()));
    engine.change_indexes(Scope::Task(task.clone()), vec![change]).await?;
    Ok(false)
}

/// Returns true if a removal timer was set because a new child task needs the task's ID.
#[boxed]
pub async fn is_displaced(engine: &Engine, timer: &TimerEntry) -> Result<bool, EngineError> {
    let meta = find_meta(engine, &timer.task).await?.filter(|meta| meta.created_at == timer.due);
    let Some(link) = meta.and_then(|meta| meta.parent) else { return Ok(false) };
    let parent = find_meta(engine, link.parent()).await?;
    Ok(parent.is_some_and(|parent| link.has_other_parent_than(parent.created_at)))
}
