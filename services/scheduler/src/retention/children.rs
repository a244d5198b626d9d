//! Removes the tasks that steps of a task have run, before that task itself: it alone knows them.

use futures::StreamExt;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::record::{Key, Record};
use standfast_domain::time::Time;
use standfast_engine::EngineError;
use standfast_engine::ports::BATCH_MAX;

use super::{erase_remains, read_header, remove_header};
use crate::context::SchedulerContext;

/// Tasks that are removed at the same time: each takes some round trips.
const AT_ONCE: usize = 64;

/// Deletes the descendants of a task that expired at `due`, deepest first. The task's own header
/// may already be deleted.
pub(super) async fn remove_children(
    shared: &SchedulerContext,
    task: &TaskId,
    due: Time,
) -> Result<(), EngineError> {
    for chunk in 0.. {
        let order = shared.engine.read(task, &[Key::Order(chunk)]).await?;
        let Some(Record::Names(names)) = order.into_values().flatten().next() else { break };
        let keys: Vec<Key> = names.into_iter().map(Key::Step).collect();
        for (key, record) in shared.engine.read(task, &keys).await? {
            if let (Key::Step(step), Some(Record::Step(state))) = (key, record)
                && let Some(children) = state.children
            {
                remove_all(shared, task, &step, children.places(), due).await?;
            }
        }
    }
    Ok(())
}

async fn remove_all(
    shared: &SchedulerContext,
    parent: &TaskId,
    step: &StepId,
    total: u32,
    due: Time,
) -> Result<(), EngineError> {
    let mut from = 0;
    while from < total {
        let to = total.min(from + BATCH_MAX as u32);
        let children = shared.engine.tasks_ever_started(parent, step, from..to).await?;
        let removals = children.into_iter().map(|child| remove_child(shared, child, due));
        let mut removed = futures::stream::iter(removals).buffer_unordered(AT_ONCE);
        while let Some(one) = removed.next().await {
            one?;
        }
        from = to;
    }
    Ok(())
}

async fn remove_child(
    shared: &SchedulerContext,
    task: TaskId,
    due: Time,
) -> Result<(), EngineError> {
    while let Some((header, version)) = read_header(shared, &task).await? {
        if !header.is_child || header.created_at > due {
            return Ok(()); // detached, or the child of a new task with its parent's ID
        }
        if header.children > 0 {
            Box::pin(remove_children(shared, &task, due)).await?;
        }
        if remove_header(shared, &task, (header, version), &[Key::Owner, Key::Notice]).await? {
            break;
        }
    }
    erase_remains(shared, &task).await
}
