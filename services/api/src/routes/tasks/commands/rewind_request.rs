//! Reads what a rewind is to run again, to undo and to put right.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use standfast_domain::ids::StepId;
use standfast_domain::queries::rewind_plan::TasksChoice;
use standfast_domain::rules::{
    EffectSelector, RewindRequest as Rewind, RewindTarget, TasksSelection, UndoSelection,
};
use standfast_domain::state::record::{Key, Payload};
use standfast_protocol::rewinds::{CorrectedOutput, RewindRequest, TasksChoice as ChosenTasks};

use crate::Api;
use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::commands::answers::too_large;
use crate::routes::tasks::queries::checkpoints;
use crate::routes::tasks::queries::task_records::{TaskRecords, read_task_records};

/// Reads a request; what it says about steps is checked with the command.
pub(crate) async fn read(
    api: &Api,
    of: &TaskRecords,
    request: RewindRequest,
) -> Result<Rewind, ApiError> {
    check_note(request.reason.as_deref(), "/reason")?;
    let to = match (request.to, request.input, request.output) {
        (None, None, None) => RewindTarget::Failed,
        (Some(to), None, None) => step_or_checkpoint(api, of, &to).await?,
        (None, Some(fields), None) => corrected_input(api, of, fields).await?,
        (None, None, Some(output)) => corrected_output(output)?,
        _ => {
            let message = "expected only one of `to`, `input` and `output`";
            return Err(bad_parameter("/to", message));
        }
    };
    let undo = UndoSelection {
        all: request.undo_all,
        undo: selectors(&request.undo, "/undo")?,
        keep: selectors(&request.keep, "/keep")?,
    };
    let tasks = TasksSelection {
        all: request.all_tasks.map(tasks_choice).unwrap_or_default(),
        of: request
            .tasks
            .into_iter()
            .map(|(name, choice)| Ok((step(&name)?, tasks_choice(choice))))
            .collect::<Result<_, ApiError>>()?,
    };
    let digest = Some(request.digest).filter(|digest| !digest.is_empty());
    Ok(Rewind { to, undo, tasks, digest, reason: request.reason, if_failed: None })
}

fn tasks_choice(choice: ChosenTasks) -> TasksChoice {
    match choice {
        ChosenTasks::Stop => TasksChoice::Stop,
        ChosenTasks::Keep => TasksChoice::Keep,
        ChosenTasks::Adopt => TasksChoice::Adopt,
    }
}

/// Finds the step of a name, or the checkpoint of a name or number: then all that has settled since
/// runs again.
async fn step_or_checkpoint(
    api: &Api,
    of: &TaskRecords,
    name: &str,
) -> Result<RewindTarget, ApiError> {
    if let Ok(step) = StepId::new(name) {
        let key = Key::Definition(step.clone());
        if !read_task_records(api.engine(), &of.task, vec![key]).await?.is_empty() {
            return Ok(RewindTarget::Step(step));
        }
    }
    Ok(RewindTarget::Steps(checkpoints::find(api, of, name, false).await?.settled_since))
}

/// Reads the name of a step in a place where no other could stand.
pub(crate) fn step(name: &str) -> Result<StepId, ApiError> {
    StepId::new(name)
        .map_err(|fault| ApiError::not_found(format!("failed to find the step: {fault}")))
}

fn selectors(names: &[String], place: &str) -> Result<BTreeSet<EffectSelector>, ApiError> {
    let read = |(n, name): (usize, &String)| {
        let (step, effect) = match name.split_once('/') {
            Some((step, effect)) => (step, Some(effect.to_owned())),
            None => (name.as_str(), None),
        };
        let step = StepId::new(step).map_err(|fault| {
            bad_parameter(
                &format!("{place}/{n}"),
                format!("expected `STEP` or `STEP/EFFECT`: {fault}"),
            )
        })?;
        Ok((step, effect))
    };
    names.iter().enumerate().map(read).collect()
}

fn corrected_output(output: CorrectedOutput) -> Result<RewindTarget, ApiError> {
    if let Some((_, message)) = too_large(&output.value) {
        return Err(bad_parameter("/output/value", message));
    }
    Ok(RewindTarget::Output(step(&output.step)?, Payload::Inline(output.value)))
}

/// Checks that the task's input has the corrected fields.
async fn corrected_input(
    api: &Api,
    of: &TaskRecords,
    fields: BTreeMap<String, Value>,
) -> Result<RewindTarget, ApiError> {
    let mut input = api.engine().query(&of.task, |view| view.input().cloned()).await?;
    replace_fields(&mut input, fields.clone())?;
    Ok(RewindTarget::Input(Value::Object(fields.into_iter().collect()), BTreeSet::new()))
}

/// Puts new values in place of fields that an input has.
pub(crate) fn replace_fields(
    input: &mut Value,
    fields: BTreeMap<String, Value>,
) -> Result<(), ApiError> {
    let known = input.as_object_mut().filter(|known| !known.is_empty());
    let known = known.ok_or_else(|| bad_parameter("/input", "the task has no input"))?;
    if fields.is_empty() {
        return Err(bad_parameter("/input", "expected at least one field with its new value"));
    }
    for (name, value) in fields {
        let Some(field) = known.get_mut(&name) else {
            let known: Vec<&str> = known.keys().map(String::as_str).collect();
            let message = format!("expected one of the task's inputs: {}", known.join(", "));
            return Err(bad_parameter(&format!("/input/{name}"), message));
        };
        *field = value;
    }
    Ok(())
}
