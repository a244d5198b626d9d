//! The result of a task, or the reason why it has none.
//!
//! A completed task's result is the plan's `output`, else the value last set by a handler, else
//! the output of the plan's last step. The first two are stored as numbered records. The default
//! is derived on read, so it costs nothing to store.

mod children;
mod delivery;

use serde::Serialize;
use serde_json::Value;

use self::children::first_failed_child;
pub use self::children::{BlockedChildren, blocked_children};
pub(crate) use self::delivery::{queue_deliveries, result_queues};
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::state::hold::{Hold, HoldReason};
use crate::state::outcome::{ErrorDetails, FailureClass, Payload, printable};
use crate::state::record::{
    Header, Key, LIST_CHUNK, Phase, Record, StepState, StepStatus, TaskOutcome, TaskState,
};
use crate::state::view::View;

/// Whether a task has a result.
#[derive(Clone, Debug, PartialEq)]
pub enum ResultStatus {
    /// The task is running, paused, or waiting for a timer, signal or permission.
    Pending,
    /// The task completed with this result.
    Completed(Payload),
    /// The task failed.
    Failed(Box<TaskError>),
    /// The task was stopped.
    Cancelled(Box<TaskError>),
    /// Something failed, and the task waits for an operator.
    Blocked(Box<TaskError>),
}

/// Why a task has no result. Serializes as the `error` of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TaskError {
    /// A description of the error.
    pub message: String,
    /// The failure class or hold reason.
    pub reason: &'static str,
    /// The task in which the error occurred.
    pub task: TaskId,
    /// The step that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
    /// The exception that the handler raised.
    #[serde(flatten)]
    pub details: ErrorDetails,
    /// The step's first failed child task, whose own error is more specific.
    #[serde(skip)]
    pub failed_child: Option<TaskId>,
}

impl TaskError {
    fn new(view: &View, reason: &'static str, message: &str) -> Box<Self> {
        Box::new(Self {
            message: printable(message),
            reason,
            task: view.task().clone(),
            step: None,
            details: ErrorDetails::default(),
            failed_child: None,
        })
    }
}

/// The name that the SDKs give the only step of a handler call.
const SINGLE_STEP: &str = "main";

/// Returns the keys of all records that the result of a single handler call depends on.
pub fn result_keys() -> [Key; 6] {
    let step = StepId::new(SINGLE_STEP).expect("`main` is a valid step ID");
    [
        Key::Header,
        Key::Gate,
        Key::Meta,
        Key::Order(0),
        Key::Step(step.clone()),
        Key::Output(step, 1),
    ]
}

/// Returns false if the task's status is certainly [`ResultStatus::Pending`].
pub fn may_have_result(header: &Header) -> bool {
    match header.phase {
        Phase::Ended { .. } => true,
        Phase::Main => {
            header.state == TaskState::Blocked
                || (header.state == TaskState::Waiting && header.has_blocked_child)
        }
        Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => false,
    }
}

/// Returns true if a hold means that something went wrong. Other holds are part of the plan, wait
/// for permission, or were requested by an operator.
fn is_failure(hold: &Hold) -> bool {
    match hold.reason {
        HoldReason::Failures
        | HoldReason::WorkerDied
        | HoldReason::Verification
        | HoldReason::UncertainEffect
        | HoldReason::EffectChanged
        | HoldReason::OnceConflict
        | HoldReason::ReplayMismatch
        | HoldReason::UndoFailed => true,
        HoldReason::Timer
        | HoldReason::LeaseData
        | HoldReason::StaleData
        | HoldReason::OnceWait
        | HoldReason::Store
        | HoldReason::CancelledCall
        | HoldReason::Task
        | HoldReason::Approval
        | HoldReason::Input
        | HoldReason::Signal
        | HoldReason::Taken
        | HoldReason::Paused
        | HoldReason::Lease
        | HoldReason::Limit
        | HoldReason::LeaseExpired => false,
    }
}

/// Returns the status that follows from the task's own records. A pending task may still be
/// blocked by its [child tasks](blocked_children).
pub fn status(view: &View) -> Result<ResultStatus, DecideError> {
    let header = view.header()?;
    if !may_have_result(header) {
        return Ok(ResultStatus::Pending);
    }
    let Phase::Ended { ending, .. } = header.phase else {
        return Ok(blocking_error(view)?.map_or(ResultStatus::Pending, ResultStatus::Blocked));
    };
    Ok(match ending {
        TaskOutcome::Completed => ResultStatus::Completed(output(view)?),
        TaskOutcome::Failed => ResultStatus::Failed(failure(view)?),
        TaskOutcome::Cancelled => ResultStatus::Cancelled(cancellation(view)?),
    })
}

fn output(view: &View) -> Result<Payload, DecideError> {
    let header = view.header()?;
    if header.result > 0 {
        return match view.get(&Key::Result(header.result))? {
            Some(Record::Payload(result)) => Ok(result.clone()),
            _ => Err(removed(view)),
        };
    }
    let step = last_planned_step(view)?;
    view.require([Key::Step(step.clone()), Key::Output(step.clone(), 1)])?;
    let Some(Record::Step(state)) = view.get(&Key::Step(step.clone()))? else {
        return Err(removed(view));
    };
    let output = match state.status {
        StepStatus::Succeeded { .. } => view.output(step, state.round)?.cloned(),
        _ => None,
    };
    Ok(output.unwrap_or(Payload::Inline(Value::Null)))
}

/// The error for a record that must exist: retention is removing the task.
fn removed(view: &View) -> DecideError {
    CommandRejection::TaskNotFound(view.task().clone()).into()
}

/// Finds the last of the submitted `steps`. The order lists them first, then the `finally` steps;
/// steps that are added later start a new chunk.
fn last_planned_step(view: &View) -> Result<&StepId, DecideError> {
    view.require([Key::Meta, Key::Order(0)])?;
    let mut planned: Vec<&StepId> = Vec::new();
    for chunk in 0..view.header()?.order_chunks {
        let names = view.names(&Key::Order(chunk))?;
        if chunk > 0 && names.len() < LIST_CHUNK {
            let first = view.definition(names.first().ok_or_else(|| removed(view))?)?;
            if first.added_by.is_some() || first.undo_of.is_some() || first.plan.id.is_cleanup() {
                break;
            }
        }
        planned.extend(names);
        if names.len() < LIST_CHUNK {
            break;
        }
    }
    planned.into_iter().nth_back(view.meta()?.finally.len()).ok_or_else(|| removed(view))
}

/// Formats [`Header::failure`] for a task that fails because of a step.
pub(crate) fn step_failure_reason(step: &StepId, message: &str) -> String {
    format!("step `{step}` failed: {message}")
}

/// Extracts the step and its message from [`Header::failure`], if a step caused the failure.
pub fn parse_step_failure(reason: &str) -> Option<(StepId, &str)> {
    let (name, message) = reason.strip_prefix("step `")?.split_once("` failed: ")?;
    Some((StepId::new(name).ok()?, message))
}

fn failure(view: &View) -> Result<Box<TaskError>, DecideError> {
    let reason = view.header()?.failure.as_deref().unwrap_or_default();
    let Some((step, message)) = parse_step_failure(reason) else {
        return Ok(TaskError::new(view, TaskState::Failed.as_str(), reason));
    };
    step_error(view, &step, &*view.step(&step)?, message)
}

fn cancellation(view: &View) -> Result<Box<TaskError>, DecideError> {
    let stop = view.gate()?.stop.ok_or_else(|| removed(view))?;
    let reason = stop.reason.map_or_else(String::new, |reason| format!(": {reason}"));
    let message = format!("stopped by {}{reason}", stop.by);
    Ok(TaskError::new(view, FailureClass::Cancelled.as_str(), &message))
}

/// Describes the failure that holds the task, or the oldest one that holds a step.
fn blocking_error(view: &View) -> Result<Option<Box<TaskError>>, DecideError> {
    if let Some(hold) = view.gate()?.holds.iter().find(|hold| is_failure(hold)) {
        return Ok(Some(TaskError::new(view, hold.reason.as_str(), &hold.message)));
    }
    if view.header()?.blocked == 0 {
        return Ok(None);
    }
    let held = step_states(view)?.into_iter().filter_map(|(step, state)| match &state.status {
        StepStatus::Held { hold } if is_failure(hold) => Some((step, state, hold)),
        _ => None,
    });
    let oldest = held.min_by_key(|(_, _, hold)| hold.since);
    oldest.map(|(step, state, hold)| step_error(view, step, state, &hold.message)).transpose()
}

fn step_error(
    view: &View,
    step: &StepId,
    state: &StepState,
    message: &str,
) -> Result<Box<TaskError>, DecideError> {
    // The last failure may belong to an earlier round, or to an attempt that was retried.
    let attempt = state.failure.as_deref().filter(|failure| match &state.status {
        StepStatus::Held { hold } => hold.since == failure.at,
        status => status.settled_at() == Some(failure.at),
    });
    let reason = match (&state.status, attempt) {
        (StepStatus::Failed { class: Some(class), .. }, _) => class.as_str(),
        (StepStatus::Held { hold }, _) if hold.reason != HoldReason::Failures => {
            hold.reason.as_str()
        }
        (_, Some(attempt)) => attempt.class.as_str(),
        _ if state.ask.as_ref().is_some_and(|request| !request.is_approved()) => {
            FailureClass::Rejected.as_str()
        }
        _ => HoldReason::Failures.as_str(),
    };
    let mut error = TaskError::new(view, reason, message);
    error.step = Some(step.clone());
    error.details = attempt.and_then(|it| it.error.as_deref()).cloned().unwrap_or_default();
    error.failed_child = first_failed_child(view, step, state)?;
    Ok(error)
}

/// Returns the stored states of all steps, in plan order.
pub(crate) fn step_states(view: &View) -> Result<Vec<(&StepId, &StepState)>, DecideError> {
    let steps = view.step_ids()?;
    view.require(steps.iter().map(|step| Key::Step((*step).clone())))?;
    let mut states = Vec::new();
    for step in steps {
        if let Some(Record::Step(state)) = view.get(&Key::Step(step.clone()))? {
            states.push((step, state));
        }
    }
    Ok(states)
}
