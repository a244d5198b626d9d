//! Finds the artifacts of a task's steps.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::{Key, LIST_CHUNK, Record};

use crate::queries::records::{TaskRecords, read_needs, read_record, read_task_records};
use crate::{Engine, RequestError};

/// Reads all artifacts of a task, in plan order.
#[boxed]
pub async fn list_artifacts(
    engine: &Engine,
    base: &TaskRecords,
) -> Result<Vec<(StepId, Artifact)>, RequestError> {
    let mut all = Vec::new();
    if base.header.succeeded == 0 {
        return Ok(all);
    }
    for names in engine.step_ids(&base.task, &base.header).await?.chunks(LIST_CHUNK) {
        let keys = names.iter().cloned().map(Key::Artifacts).collect();
        let mut found = read_task_records(engine, &base.task, keys).await?;
        for step in names {
            if let Some(Record::Artifacts(artifacts)) = found.remove(&Key::Artifacts(step.clone()))
            {
                all.extend(artifacts.into_iter().map(|artifact| (step.clone(), artifact)));
            }
        }
    }
    Ok(all)
}

/// Requires that the caller holds the claim of `reader`, and that `reader` needs `step`.
#[boxed]
pub async fn require_input_access(
    engine: &Engine,
    caller: &Identity,
    task: &TaskId,
    step: &StepId,
    reader: &str,
) -> Result<(), RequestError> {
    let missing = || RequestError::not_found("failed to find the artifact");
    let reader = StepId::new(reader).map_err(|_| missing())?;
    let keys = vec![Key::Claim(reader.clone()), Key::Definition(reader.clone())];
    let mut found = read_task_records(engine, task, keys).await?;
    let held = match found.remove(&Key::Claim(reader.clone())) {
        Some(Record::Claim(claim)) => caller.is_admin() || claim.principal == caller.principal,
        _ => false,
    };
    let count = match found.remove(&Key::Definition(reader.clone())) {
        Some(Record::Definition(definition)) => definition.needs_count,
        _ => 0,
    };
    if held && read_needs(engine, task, &reader, count.max(1)).await?.contains(step) {
        return Ok(());
    }
    Err(missing())
}

/// Finds a step's artifact by name.
#[boxed]
pub async fn find_artifact(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
    name: &str,
) -> Result<Artifact, RequestError> {
    let found = match read_record(engine, task, Key::Artifacts(step.clone())).await? {
        Some(Record::Artifacts(all)) => all.into_iter().find(|artifact| artifact.name == name),
        _ => None,
    };
    found.ok_or_else(|| RequestError::not_found("failed to find the artifact"))
}
