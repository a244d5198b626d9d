//! Orders steps as the code has called them. On a clock that stands still their times are equal,
//! and the order of task IDs is arbitrary.

use std::collections::BTreeMap;
use std::sync::Mutex;

use standfast_domain::ids::{StepId, TaskId};
use standfast_engine::queries::records::find_task;
use standfast_engine::{Engine, EngineError};

/// The position of each step and child task from the root task down to a step.
pub(crate) type CallPath = Vec<usize>;

/// Remembers each step's path, because a fan-out lists the same steps many times.
#[derive(Default)]
pub(crate) struct CallOrder(Mutex<BTreeMap<(TaskId, StepId), CallPath>>);

impl CallOrder {
    pub async fn path(
        &self,
        engine: &Engine,
        task: &TaskId,
        step: &StepId,
    ) -> Result<CallPath, EngineError> {
        let (key, known) =
            ((task.clone(), step.clone()), || self.0.lock().expect("no panic while held"));
        if let Some(path) = known().get(&key) {
            return Ok(path.clone());
        }
        let Some(found) = find_task(engine, task).await? else { return Ok(CallPath::new()) };
        let mut above = CallPath::new();
        if let Some(link) = &found.meta.parent {
            above = Box::pin(self.path(engine, link.parent(), &link.position.step)).await?;
            above.push(link.position.index as usize);
        }
        let steps = engine.step_ids(task, &found.header).await?.into_iter().enumerate();
        let paths = steps.map(|(at, step)| ((task.clone(), step), [&above[..], &[at]].concat()));
        let mut known = known();
        known.extend(paths);
        Ok(known.get(&key).cloned().unwrap_or(above))
    }
}
