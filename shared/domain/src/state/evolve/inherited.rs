//! Applies inherited state and records a task's forks.

use super::ledger;
use super::{effects, functions, settle, sources};
use crate::error::DecideError;
use crate::state::event::{Forking, Inheriting};
use crate::state::ledger::Role;
use crate::state::record::{FORKS_KEPT_MAX, Fork, Key, Record, StepStatus};
use crate::state::view::{FollowUp, View};
use crate::time::Time;

/// Settles a step with its inherited result, or releases it again with its inherited effects.
pub(super) fn step_inherited(
    view: &mut View,
    at: Time,
    inheriting: &Inheriting,
) -> Result<(), DecideError> {
    let step = &inheriting.step;
    let Some(inherited) = view.inherited(step)?.cloned() else { return Ok(()) };
    effects::inherit(view, step, &inherited.effects)?;
    view.edit_step(step, |state| {
        state.has_inherited = true;
        if let (Some(function), Some(journal)) = (&mut state.function, &inherited.journal) {
            function.kept_until = journal.kept_until.min(function.length);
        }
        state.amended = state.amended.take().or(inherited.amended.map(Box::new));
    })?;
    for name in inherited.effects.keys() {
        match inheriting.settled {
            Some(_) => ledger::held(view, step, name, Role::Took, at)?,
            // The step runs again, so its effects are those of an earlier run.
            None => ledger::held_in_round(view, step, name, Role::Took, Some(0), at)?,
        }
    }
    let Some(result) =
        inherited.result.filter(|_| inheriting.settled.is_some()).map(|result| *result)
    else {
        view.follow_ups.push_back(FollowUp::Release(step.clone()));
        return Ok(());
    };

    if let Some(name) = &inheriting.checkpoint {
        functions::checkpoint_passed(view, step, name)?;
    }
    for (name, (version, since)) in &result.sources {
        sources::read(view, step, name, version, *since)?;
    }
    view.edit_step(step, |state| {
        state.workspace = result.workspace;
        state.signal_at = result.signal_at;
        state.first_settled_at = result.first_settled_at;
        state.resolved = result.with_sha256.is_some();
        state.result = result.task_result.map_or(0, |(number, _)| number);
        state.failure = result.failure.map(Box::new);
    })?;
    settle(view, step, settled_now(result.status, at))
}

/// Sets the time of an inherited status to `at`, so that it matches this task's own history.
fn settled_now(status: StepStatus, at: Time) -> StepStatus {
    match status {
        StepStatus::Failed { class, .. } => StepStatus::Failed { at, class },
        StepStatus::Skipped { reason, .. } => StepStatus::Skipped { at, reason },
        StepStatus::Succeeded { .. }
        | StepStatus::Pending
        | StepStatus::Ready { .. }
        | StepStatus::Retrying { .. }
        | StepStatus::Held { .. } => StepStatus::Succeeded { at },
    }
}

pub(super) fn task_forked(view: &mut View, at: Time, fork: &Forking) -> Result<(), DecideError> {
    let Forking { task, checkpoint } = fork.clone();
    let mut forks = view.forks()?.to_vec();
    forks.push(Fork { task, at, checkpoint });
    let excess = forks.len().saturating_sub(FORKS_KEPT_MAX);
    forks.drain(..excess);
    view.put(Key::Forks, Some(Record::Forks(forks)))
}
