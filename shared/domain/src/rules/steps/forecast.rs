//! Predicts what an answer does to a held step.

use crate::ids::StepId;
use crate::plan::{EffectClass, OnFailure, Uses};
use crate::rules::steps::transitions;
use crate::rules::steps::transitions::is_unapproved;
use crate::rules::steps::transitions::usual_failure_policy;
use crate::state::hold::Answer;
use crate::state::outcome::FailureClass;
use crate::state::record::{Definition, Header, StepState};

/// The predicted result of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forecast {
    /// The step runs again. Its dependents follow.
    Runs,
    /// The step requests approval again, and nothing runs until it is granted.
    RequestsApprovalAgain,
    /// The step settles and its dependents follow.
    Continues,
    /// Only dependents whose `if` names the step can run. The others are skipped.
    Branches,
    /// A new round starts at this step.
    Redoes(StepId),
    /// The step waits for an operator.
    Blocks,
    /// The task fails.
    Fails,
}

/// Predicts the outcome of an answer, or returns `None` for one that stops the task.
pub fn forecast(
    definition: &Definition,
    state: &StepState,
    header: &Header,
    answer: Answer,
) -> Option<Forecast> {
    let default =
        transitions::raised(definition, FailureClass::Rejected).or(usual_failure_policy(header));
    let is_approval = matches!(definition.plan.uses, Uses::Approval(_));
    let is_wait = matches!(definition.plan.uses, Uses::Input(_) | Uses::Signal(_));
    let without_step = if is_approval { Forecast::Branches } else { Forecast::Continues };
    Some(match answer {
        Answer::Reject => match definition.plan.on_failure.as_ref().or(default.as_ref()) {
            Some(OnFailure::Continue) => without_step,
            Some(OnFailure::Fail) => Forecast::Fails,
            Some(OnFailure::Redo { step, max }) if state.redo_count < *max => {
                Forecast::Redoes(step.clone())
            }
            Some(OnFailure::Redo { .. } | OnFailure::Pause) | None => Forecast::Blocks,
        },
        Answer::Retry if !is_wait && is_unapproved(definition, state) => {
            Forecast::RequestsApprovalAgain
        }
        Answer::Keep if definition.plan.function => Forecast::Runs,
        Answer::Keep if definition.plan.effect_class() == EffectClass::Idempotent => {
            Forecast::Continues
        }
        Answer::Skip => without_step,
        Answer::Approve | Answer::Modify if is_approval => Forecast::Continues,
        _ if answer.runs_again()? => Forecast::Runs,
        _ => Forecast::Continues,
    })
}
