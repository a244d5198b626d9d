//! Authorizes and prepares the correction of a step's output.

use serde_json::Value;
use standfast_domain::context_changes;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::rules::{DecisionContext, require_corrector};
use standfast_domain::state::record::{Key, Payload};
use standfast_domain::state::view::View;

use crate::queries::records::TaskRecords;
use crate::{Engine, EngineError};

/// Rejects a caller who could not have given a step's output. The output of a step that ran child
/// tasks consists of their results, so the same goes for those.
pub(super) async fn authorize_correction(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    step: &StepId,
) -> Result<(), EngineError> {
    let given = DecisionContext::dry_run(engine.now().await?, caller.principal.clone(), 0);
    let mut pending: Vec<(TaskId, Option<StepId>)> = vec![(base.task.clone(), Some(step.clone()))];
    while let Some((task, step)) = pending.pop() {
        let check = |view: &View| {
            let result = view.meta()?.parent.as_ref().map(|link| &link.output_step);
            let Some(step) = step.as_ref().or(result) else { return Ok(None) };
            require_corrector(view, step, &caller.acting_groups(), &given)?;
            Ok(view.step(step)?.children.as_ref().map(|it| (step.clone(), it.places())))
        };
        match engine.query(&task, check).await {
            Ok(Some((step, places))) => {
                let children = engine.tasks_ever_started(&task, &step, 0..places).await?;
                pending.extend(children.into_iter().map(|child| (child, None)));
            }
            Ok(None) => {}
            Err(error) if step.is_none() && error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the output to store for a correction.
pub(super) async fn corrected_output(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
    value: Value,
) -> Result<Value, EngineError> {
    let read = |view: &View| {
        view.require([Key::Step(step.clone())])?;
        let round = view.step(step)?.round;
        view.require([Key::Output(step.clone(), round)])?;
        Ok(view.output(step, round)?.cloned())
    };
    let recorded = match engine.query(task, read).await? {
        Some(Payload::Inline(recorded)) => Some(recorded),
        Some(Payload::Blob { name, .. }) => engine.blob_value(task, &name).await?,
        None => None,
    };
    Ok(context_changes::carry_over(&recorded.unwrap_or_default(), value))
}
