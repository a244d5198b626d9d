//! Parses a rewind request.

use std::collections::BTreeSet;

use standfast_domain::ids::StepId;
use standfast_domain::queries::rewind_plan::TasksChoice;
use standfast_domain::rules::{
    EffectSelector, RewindRequest as Rewind, TasksSelection, UndoSelection,
};
use standfast_engine::commands::rewind::RequestedTarget;
use standfast_protocol::rewinds::{RewindRequest, TasksChoice as ChosenTasks};

use crate::middleware::extract::{self, bad_parameter, check_note};
use crate::middleware::problems::ApiError;

/// Parses a request. The engine checks it against the task.
pub(crate) fn parse(request: RewindRequest) -> Result<(RequestedTarget, Rewind), ApiError> {
    check_note(request.reason.as_deref(), "/reason")?;
    let to = match (request.to, request.input, request.output) {
        (None, None, None) => RequestedTarget::Failed,
        (Some(to), None, None) => RequestedTarget::Named(to),
        (None, Some(fields), None) => RequestedTarget::Input(fields),
        (None, None, Some(output)) => {
            RequestedTarget::Output(extract::step_id(&output.step)?, output.value)
        }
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
            .map(|(name, choice)| Ok((extract::step_id(&name)?, tasks_choice(choice))))
            .collect::<Result<_, ApiError>>()?,
    };
    let digest = Some(request.digest).filter(|digest| !digest.is_empty());
    Ok((to, Rewind { undo, tasks, digest, reason: request.reason, ..Rewind::default() }))
}

fn tasks_choice(choice: ChosenTasks) -> TasksChoice {
    match choice {
        ChosenTasks::Stop => TasksChoice::Stop,
        ChosenTasks::Keep => TasksChoice::Keep,
        ChosenTasks::Adopt => TasksChoice::Adopt,
    }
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
