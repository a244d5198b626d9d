//! Adds the open functions of earlier formats to the index of functions, once per installation.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::{Partition, StepId, TaskId};
use standfast_domain::state::index::{function_entry, parse_task_member};
use standfast_domain::state::record::{Key, Record, TaskState};
use standfast_domain::state::view::View;

use crate::ports::{BATCH_MAX, IndexRange};
use crate::{Engine, EngineError, retry_on_conflict};

/// The installation record that exists once the index is complete.
const DONE: &str = "migrated/functions";

/// Returns true if the index has all open functions.
pub async fn is_complete(engine: &Engine) -> Result<bool, EngineError> {
    let [done] = engine.load_stored(Scope::Installation, [DONE.to_owned()]).await?;
    Ok(done.is_some())
}

/// Completes the index, unless that has been done. It is safe to interrupt or to run concurrently.
#[boxed]
pub async fn complete(engine: &Engine) -> Result<(), EngineError> {
    if is_complete(engine).await? {
        return Ok(());
    }
    for partition in Partition::all() {
        // One read covers all states, so that a task cannot slip from one index into another.
        let states = TaskState::ALL.into_iter().filter(|state| !state.is_final());
        let mut ranges = Vec::from_iter(
            states.map(|it| IndexRange::first_page(partition, &format!("state:{it}"))),
        );
        loop {
            let pages = engine.store().read_ranges(&ranges).await?;
            for (_, task) in pages.iter().flatten().filter_map(|it| parse_task_member(it)) {
                index_tree(engine, task).await?;
            }
            let full = pages.iter().filter(|page| page.len() == BATCH_MAX);
            let Some(after) = full.filter_map(|page| page.last()).min() else { break };
            ranges.iter_mut().for_each(|range| range.after.clone_from(after));
        }
    }
    engine.commit_raw(engine.new_commit(Scope::Installation).put(DONE, b"true".to_vec())).await?;
    Ok(())
}

async fn index_tree(engine: &Engine, root: TaskId) -> Result<(), EngineError> {
    let mut pending = vec![root];
    while let Some(task) = pending.pop() {
        match index_task(engine, &task).await {
            Ok(children) => pending.extend(children),
            Err(error) if error.is_outage() => return Err(error),
            Err(EngineError::Refused(_)) => {}
            Err(error) => tracing::error!(%task, %error, "task skipped; run `standfast verify`"),
        }
    }
    Ok(())
}

/// Indexes a task's functions, and returns its open child tasks.
async fn index_task(engine: &Engine, task: &TaskId) -> Result<Vec<TaskId>, EngineError> {
    let find = |view: &View| {
        let (steps, mut found) = (view.step_ids()?, Vec::new());
        view.require_steps(steps.iter().copied())?;
        for step in steps {
            let state = view.step(step)?;
            let children =
                state.children.as_ref().filter(|it| it.open() > 0).map_or(0, |it| it.total);
            if children > 0 || state.function.is_some() {
                found.push((step.clone(), children));
            }
        }
        Ok(found)
    };
    let mut open = Vec::new();
    for (step, children) in engine.query(task, find).await? {
        index_function(engine, task, &step).await?;
        for from in (0..children).step_by(BATCH_MAX) {
            let to = children.min(from + BATCH_MAX as u32);
            let page = engine.children_page(task, &step, from..to).await?;
            open.extend(page.into_iter().filter(|it| it.outcome.is_none()).map(|it| it.task));
        }
    }
    Ok(open)
}

async fn index_function(engine: &Engine, task: &TaskId, step: &StepId) -> Result<(), EngineError> {
    let (scope, key) = (Scope::Task(task.clone()), Key::Step(step.clone()));
    retry_on_conflict(|| async {
        let fields = [Key::Header.field(), key.field()];
        let [Some(header), Some(state)] = engine.load_stored(scope.clone(), fields).await? else {
            return Ok(Some(()));
        };
        let entry =
            match (Record::decode(&Key::Header, &header.bytes), Record::decode(&key, &state.bytes))
            {
                (Ok(Record::Header(header)), Ok(Record::Step(state)))
                    if !header.state.is_final() =>
                {
                    function_entry(task, step, &state)
                }
                _ => None,
            };
        let Some(entry) = entry else { return Ok(Some(())) };
        let commit =
            engine.new_commit(scope.clone()).guard(Key::Header.field(), Some(header.version));
        Ok(engine.commit_raw(commit.change_indexes([IndexChange::add(entry)])).await?.then_some(()))
    })
    .await
}
