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
use crate::state::record::{CallKind, Definition, Key, Record};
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
        let mut steps = affected_steps(view, change)?;
        if supplies_value(view, change)? {
            steps.extend(unsettled_steps(view)?);
            violation_above(view, ceiling)?.map_or(Ok(()), reject)?;
        }
        view.require(steps.iter().cloned().map(Key::Definition))?;
        for step in steps {
            if let Some(why) = violation(ceiling, view.definition(&step)?) {
                return reject(format!("this affects step `{step}`, and {why}"));
            }
        }
    }
    Ok(())
}

/// Returns the steps that a change runs again, or whose input it replaces.
fn affected_steps(view: &View, change: &Change) -> Result<Vec<StepId>, DecideError> {
    Ok(match change {
        Change::TaskAmended(it) => it.inputs.iter().map(|input| input.step.clone()).collect(),
        Change::InputModified(it) => vec![it.step.clone()],
        Change::HoldAnswered {
            step: Some(step),
            answer: Answer::Retry | Answer::SendAlso | Answer::NotHappened | Answer::Grant,
            ..
        } => vec![step.clone()],
        Change::TaskRewound(rewinding) if rewinding.left > 0 => {
            view.step_ids()?.into_iter().cloned().collect()
        }
        Change::TaskRewound(rewinding) => {
            let mut steps: Vec<StepId> = rewinding.steps.iter().map(|it| it.0.clone()).collect();
            steps.extend_from_slice(&rewinding.added.withdrawn);
            if rewinding.corrected.is_some() {
                steps.extend(view.meta()?.finally.iter().cloned());
            }
            steps
        }
        _ => Vec::new(),
    })
}

/// Returns true if a change supplies a value that any later step may read.
fn supplies_value(view: &View, change: &Change) -> Result<bool, DecideError> {
    Ok(match change {
        // A step's input decides its output.
        Change::TaskAmended(amendment) => !amendment.inputs.is_empty(),
        // A receipt, or a value given in place of a handler's, becomes the step's output.
        Change::InputModified(_) | Change::HoldAnswered { answer: Answer::Happened, .. } => true,
        Change::StepAnswered { step, .. } => !is_request_step(view, step)?,
        Change::TaskRewound(rewinding) => rewinding.corrected.is_some(),
        _ => false,
    })
}

/// Describes an unfinished step of an ancestor that is beyond the ceiling. It may read the result
/// of the child task that leads to this one.
fn violation_above(view: &View, ceiling: &Ceiling) -> Result<Option<String>, DecideError> {
    let (mut header, mut meta) = (view.header()?, view.meta()?);
    while let Some(link) = meta.parent.as_ref().filter(|_| header.is_child) {
        let task = link.parent();
        let get = |key| view.get(&view.key_of(task, key));
        let (Some(Record::Header(above)), Some(Record::Meta(its_meta))) =
            (get(Key::Header)?, get(Key::Meta)?)
        else {
            break;
        };
        for step in view.definitions_of(task)? {
            let id = &step.plan.id;
            if let Some(why) = violation(ceiling, step).filter(|_| *id != link.position.step)
                && !matches!(get(Key::Step(id.clone()))?, Some(Record::Step(it)) if it.is_settled())
            {
                return Ok(Some(format!("this affects step `{id}` of task {task}, and {why}")));
            }
        }
        (header, meta) = (above, its_meta);
    }
    Ok(None)
}

fn violation(ceiling: &Ceiling, step: &Definition) -> Option<String> {
    ceiling.tool_violation(&step.plan).filter(|_| !step.is_call(CallKind::Value))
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
