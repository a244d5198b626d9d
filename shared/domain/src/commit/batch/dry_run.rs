//! Applies a command to a scratch view, to predict its consequences.

use super::{BatchContext, Evaluator, add_input_readers, apply_command};
use crate::error::{CommandRejection, DecideError};
use crate::ids::{Principal, StepId, TaskId};
use crate::rules::lineage::covered_parent_steps;
use crate::rules::tasks::submit::definition_records;
use crate::rules::{Command, DecisionContext, RewindRequest, Submission, decide, steps_to_approve};
use crate::state::record::Key;
use crate::state::view::View;
use crate::time::Time;

/// Large enough to rewind the largest task in one batch. Nothing is committed.
const CHANGES_MAX: usize = 1 << 24;

pub(super) fn apply(
    view: &mut View,
    command: &Command,
    now: Time,
    evaluator: &dyn Evaluator,
) -> Result<(), DecideError> {
    let context = BatchContext {
        now,
        changes_max: CHANGES_MAX,
        evaluator,
        notifies: false,
        pause: None,
        recovered_at: None,
        jitter: true,
    };
    apply_command(view, command, &Principal::system(), &context, &mut Vec::new())
}

/// Returns the steps whose child tasks a manual completion stands in for. Rejects it like the
/// command itself, so that nothing is recorded in those tasks for a caller who may not answer.
pub fn steps_covered_by(
    view: &View,
    completion: &Command,
    step: &StepId,
    given: &DecisionContext,
) -> Result<Vec<StepId>, DecideError> {
    let steps = covered_parent_steps(view, step)?;
    if !steps.is_empty() {
        decide(view, completion, given)?;
    }
    Ok(steps)
}

/// Returns the steps that will wait for approval after a rewind. `rerun` is from its preview.
pub fn approvals_after_rewind(
    view: &View,
    request: &RewindRequest,
    rerun: &[StepId],
    now: Time,
    evaluator: &dyn Evaluator,
) -> Result<Vec<StepId>, DecideError> {
    view.require([Key::Header])?;
    view.require_steps(rerun)?;
    let mut may_need_approval = view.header()?.has_added_guards;
    for step in rerun {
        let definition = view.definition(step)?;
        may_need_approval |= definition.plan.approval.is_some() || !definition.guards.is_empty();
    }
    if !may_need_approval {
        return Ok(Vec::new());
    }
    let mut request = RewindRequest { digest: None, ..request.clone() };
    add_input_readers(view, &mut request.to, evaluator)?;
    let mut view = view.clone();
    let plan = match apply(&mut view, &Command::Rewind(Box::new(request.clone())), now, evaluator) {
        Err(DecideError::Rejected(CommandRejection::RewindNotConfirmed(plan))) => plan,
        other => return other.map(|()| Vec::new()),
    };
    request.digest = Some(plan.digest);
    apply(&mut view, &Command::Rewind(Box::new(request)), now, evaluator)?;
    steps_to_approve(view, &plan.steps, None, &|step| evaluator.reads(step))
}

/// Returns the steps that will wait for approval in a fork.
pub fn approvals_in_fork(
    task: &TaskId,
    submission: &Submission,
    now: Time,
    evaluator: &dyn Evaluator,
) -> Result<Vec<StepId>, DecideError> {
    let mut view = View::for_missing_task(task.clone());
    apply(&mut view, &Command::Submit(Box::new(submission.clone())), now, evaluator)?;
    let mut steps: Vec<StepId> = submission.plan.steps.iter().map(|it| it.id.clone()).collect();
    let inherited = || submission.inherited.iter().flat_map(|inherited| inherited.steps());
    let results = inherited().filter_map(|(_, inherited)| inherited.result.as_ref());
    for added in results.flat_map(|result| &result.added) {
        let records =
            definition_records(added.definition.clone(), &added.needs, added.dependents.clone());
        records.into_iter().for_each(|(key, record)| view.create(key, record));
        steps.push(added.definition.plan.id.clone());
    }
    for (step, inherited) in inherited() {
        if view.definition(step).is_err() {
            continue;
        }
        view.edit_step(step, |state| {
            state.has_inherited = true;
            state.effects = inherited.effects.len() as u32;
            state.amended = inherited.amended.clone().map(Box::new);
            if let Some(result) = &inherited.result {
                state.status = result.status.clone();
            }
        })?;
    }
    steps_to_approve(view, &steps, None, &|step| evaluator.reads(step))
}
