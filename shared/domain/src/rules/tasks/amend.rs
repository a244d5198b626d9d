//! Changes a running task's goal or deadline, or the input of steps that have not started.
//!
//! An amended input replaces the planned input and its templates in all later rounds. Approvers see
//! the amended input and its author.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::Uses;
use crate::rules::decision::{Decision, digest};
use crate::rules::stop;
use crate::state::event::{AmendedInput, Amendment, Change};
use crate::state::outcome::truncate;
use crate::state::record::{Key, Phase, Record, StepGroup, StepStatus};
use crate::state::view::View;
use crate::time::Time;

/// The changes to make. Omitted fields are unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AmendRequest {
    pub goal: Option<String>,
    /// The new deadline. If the plan has no `deadline` action, the task is paused at that time.
    pub deadline_at: Option<Time>,
    /// Complete replacement inputs by step. Templates in them are not evaluated.
    pub inputs: BTreeMap<StepId, Value>,
    pub reason: Option<String>,
}

pub(crate) fn decide(view: &View, wanted: &AmendRequest) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Owner, Key::Meta])?;
    let steps = || wanted.inputs.keys().cloned();
    view.require(steps().map(Key::Definition).chain(steps().map(Key::Step)))?;
    let header = view.header()?;
    match header.phase {
        Phase::Main => {}
        Phase::Ended { .. } => return Err(CommandRejection::TaskEnded(header.state).into()),
        Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => {
            return Err(CommandRejection::TaskEnding(header.state).into());
        }
    }
    let (mut inputs, mut payloads) = (Vec::new(), Vec::new());
    for (step, input) in &wanted.inputs {
        let (definition, state) = (view.definition(step)?, view.step(step)?);
        let is_work = matches!(definition.plan.uses, Uses::Handler(_));
        let is_open =
            state.status == StepStatus::Pending && state.remaining > 0 && !state.is_suspended();
        if !is_work || !is_open || definition.step_group() != StepGroup::Main {
            let why = "only a handler step that is still waiting for its needs can be amended";
            let (step, why) = (step.clone(), why.to_owned());
            return Err(CommandRejection::StepNotSteerable { step, why }.into());
        }
        let number = state.last_modified_input() + 1;
        inputs.push(AmendedInput { step: step.clone(), number, input_sha256: digest(input) });
        payloads.push((Key::ModifiedInput(step.clone(), number), Record::Value(input.clone())));
    }
    let owner = view.owner()?;
    let goal_now = owner.goal(view.meta()?);
    let goal = wanted.goal.clone().filter(|goal| goal != goal_now);
    let deadline_at = wanted.deadline_at.filter(|at| header.deadline_at != Some(*at));
    if goal.is_none() && deadline_at.is_none() && inputs.is_empty() {
        return Ok(Decision::unchanged());
    }
    let reason = wanted.reason.as_deref().map(|reason| truncate(reason, stop::NOTE_BYTES_MAX));
    let amended = Change::TaskAmended(Amendment { goal, deadline_at, inputs, reason });
    Ok(Decision { changes: vec![amended], payloads })
}
