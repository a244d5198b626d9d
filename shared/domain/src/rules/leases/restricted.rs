//! Applies a caller's ceiling to a command on an existing task.
//!
//! The check inspects the changes that the command causes, so it covers every command that leads to
//! them. Changes that only restrict a task, and decisions that its plan requests, always pass.

use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::rules::decision::Decision;
use crate::state::ceiling::Ceiling;
use crate::state::event::Change;
use crate::state::hold::Answer;
use crate::state::record::{CallKind, Key};
use crate::state::view::View;

/// Rejects a decision that runs, feeds or permits something beyond the ceiling.
pub(crate) fn check(
    view: &View,
    ceiling: &Ceiling,
    decision: &Decision,
) -> Result<(), DecideError> {
    let reject = |why: String| Err(CommandRejection::BeyondCeiling(why).into());
    for change in &decision.changes {
        if let Change::LeaseChanged(change) = change
            && let Some(current) = view.lease()?
            && let Some(why) = ceiling.widening_violation(&current.terms, &change.terms)
        {
            return reject(why);
        }
        if !ceiling.restricts_tools() {
            continue;
        }
        let steps = affected_steps(view, change)?;
        view.require(steps.iter().cloned().map(Key::Definition))?;
        for step in steps {
            if let Some(why) = ceiling.tool_violation(&view.definition(&step)?.plan)
                && !view.definition(&step)?.is_call(CallKind::Value)
            {
                return reject(format!("this affects step `{step}`, and {why}"));
            }
        }
    }
    Ok(())
}

/// Returns the steps that a change runs again, or whose input it may alter.
fn affected_steps(view: &View, change: &Change) -> Result<Vec<StepId>, DecideError> {
    Ok(match change {
        // A step's input decides its output, which later steps read.
        Change::TaskAmended(amendment) if !amendment.inputs.is_empty() => {
            let amended = amendment.inputs.iter().map(|input| input.step.clone());
            amended.chain(unsettled_steps(view)?).collect()
        }
        Change::InputModified(it) => [vec![it.step.clone()], unsettled_steps(view)?].concat(),
        Change::HoldAnswered {
            step: Some(step),
            answer: Answer::Retry | Answer::SendAlso | Answer::NotHappened | Answer::Grant,
            ..
        } => vec![step.clone()],
        // A receipt, or a value given in place of a handler's, becomes the step's output.
        Change::HoldAnswered { answer: Answer::Happened, .. } => unsettled_steps(view)?,
        Change::StepAnswered { step, .. } if !is_request_step(view, step)? => {
            unsettled_steps(view)?
        }
        Change::TaskRewound(rewinding) if rewinding.left > 0 => {
            view.step_ids()?.into_iter().cloned().collect()
        }
        Change::TaskRewound(rewinding) => {
            let mut steps: Vec<StepId> = rewinding.steps.iter().map(|it| it.0.clone()).collect();
            steps.extend_from_slice(&rewinding.added.withdrawn);
            if rewinding.corrected.is_some() {
                steps.extend(unsettled_steps(view)?);
                steps.extend(view.meta()?.finally.iter().cloned());
            }
            steps
        }
        _ => Vec::new(),
    })
}

/// Returns true for an approval, input or signal step.
fn is_request_step(view: &View, step: &StepId) -> Result<bool, DecideError> {
    let plan = &view.definition(step)?.plan;
    Ok(plan.approval_request().is_some() && plan.approval.is_none())
}

fn unsettled_steps(view: &View) -> Result<Vec<StepId>, DecideError> {
    let steps = view.definitions()?.into_iter().map(|definition| &definition.plan.id);
    Ok(steps.filter(|step| view.step(step).is_ok_and(|it| !it.is_settled())).cloned().collect())
}
