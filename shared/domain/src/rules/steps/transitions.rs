//! The transitions of a step that several rules make, and the facts that they depend on.

use serde_json::Value;

use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::OnFailure;
use crate::rules::decision::{Decision, digest};
use crate::state::event::Change;
use crate::state::hold::Hold;
use crate::state::outcome::{FailureClass, Payload};
use crate::state::record::{Definition, Key, Phase, Record, StepState};
use crate::state::view::View;
use crate::time::{Span, Time};

/// The total time allowed for the undos of a cancellation, regardless of the task's deadline. It
/// restarts when an operator answers an undo's hold.
pub const UNDO_ALLOWANCE: Span = Span::from_secs(10 * 60);

/// The result of evaluating a step's `if` and templates, which happens outside the domain.
#[derive(Clone, Debug, PartialEq)]
pub enum Resolution {
    /// The step runs. `with` is `None` if it contains no templates.
    Run {
        /// The resolved input.
        with: Option<Value>,
        /// The resolved input of the effect's check.
        check: Option<Value>,
        /// The approval request's description and the effect's labels, if they contain templates.
        description: Option<Value>,
        /// Whether the step's approval has conditions, and all of them are false.
        is_exempt: bool,
    },
    /// The step is a timer.
    Timer { due: Time },
    /// The step starts child tasks. `with` is `None` if it contains no templates.
    Children {
        /// The resolved input.
        with: Option<Value>,
        /// The number of child tasks.
        count: usize,
    },
    /// Its `if` is false.
    Skip,
    /// An expression could not be evaluated.
    Fault {
        /// The location and cause of the error.
        message: String,
    },
}

impl Resolution {
    /// The resolution of a step without expressions.
    pub const PLAIN: Self =
        Self::Run { with: None, check: None, description: None, is_exempt: false };
}

/// Returns true if a step may progress in this phase of its task.
pub(crate) fn may_progress(phase: &Phase, definition: &Definition) -> bool {
    phase.allows(definition.step_group())
}

/// Rejects a manual change to a step whose task is ending or has ended.
pub(crate) fn require_open(view: &View, definition: &Definition) -> Result<(), DecideError> {
    let header = view.header()?;
    if matches!(header.phase, Phase::Ended { .. }) {
        return Err(CommandRejection::TaskEnded(header.state).into());
    }
    if may_progress(&header.phase, definition) {
        return Ok(());
    }
    let (step, why) = (definition.plan.id.clone(), "the task is ending");
    Err(CommandRejection::StepNotSteerable { step, why: why.to_owned() }.into())
}

/// Returns true if a step needs approval before it can run again.
pub(crate) fn is_unapproved(definition: &Definition, state: &StepState) -> bool {
    match &state.ask {
        Some(request) => !request.is_approved(),
        None => definition.plan.approval_request().is_some() && !state.is_exempt,
    }
}

/// Returns the input with which the step would run.
pub(crate) fn current_input(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<Value, DecideError> {
    let Some(key) = state.input_key(&definition.plan.id) else {
        return Ok(definition.plan.with.clone());
    };
    Ok(match view.get(&key)? {
        Some(Record::Value(input)) => input.clone(),
        _ => definition.plan.with.clone(),
    })
}

/// Why a step becomes ready.
pub(crate) enum ReadyReason {
    /// The step was released. Holds the digest of its resolved input, if that has templates.
    Resolved(Option<String>),
    /// Like `Resolved`, for a step whose input meets no condition of its approval.
    Exempt(Option<String>),
    /// The step is retried.
    NextAttempt,
    /// An answer or approval restarts the step.
    Restarted,
}

/// Makes a step ready for its next attempt. Its total timeout counts from when it was first ready
/// or last restarted. For an undo step, it is also capped by the undo allowance.
pub(crate) fn ready(
    view: &View,
    definition: &Definition,
    state: &StepState,
    now: Time,
    start: ReadyReason,
) -> Result<Change, DecideError> {
    let afresh = matches!(start, ReadyReason::Restarted);
    let is_exempt = matches!(start, ReadyReason::Exempt(_));
    let (mut give_up_at, mut paused_ms) = (state.give_up_at, state.paused_ms);
    if afresh || state.first_ready_at.is_none() {
        paused_ms = view.gate()?.total_paused_ms(now);
        give_up_at = definition.plan.timeout.total.map(|span| now.after(span));
        if let Phase::Undoing { until } = view.header()?.phase {
            let until = if afresh { now.after(UNDO_ALLOWANCE) } else { until };
            give_up_at = Some(give_up_at.map_or(until, |at| at.min(until)));
        }
    }
    Ok(Change::StepReady {
        step: definition.plan.id.clone(),
        attempt: state.attempt,
        round: state.round,
        queue: definition.plan.queue.clone(),
        with_sha256: match start {
            ReadyReason::Resolved(sha256) | ReadyReason::Exempt(sha256) => sha256,
            ReadyReason::NextAttempt | ReadyReason::Restarted => None,
        },
        give_up_at,
        paused_ms,
        start_by: definition.plan.timeout.queue.map(|span| now.after(span)),
        afresh,
        is_exempt,
    })
}

/// Makes a step ready, and stores its resolved templates.
pub(crate) fn resolved(
    view: &View,
    definition: &Definition,
    state: &StepState,
    [with, check, description]: [&Option<Value>; 3],
    is_exempt: bool,
    now: Time,
) -> Result<Decision, DecideError> {
    let (step, round) = (&definition.plan.id, state.round);
    let reason = if is_exempt { ReadyReason::Exempt } else { ReadyReason::Resolved };
    let reason = reason(with.as_ref().map(digest));
    let with = with.iter().map(|with| (Key::Resolution(step.clone(), round), with));
    let check = check.iter().map(|check| (Key::Check(step.clone(), round), check));
    let description = description.iter().map(|it| (Key::Description(step.clone(), round), it));
    let records = with.chain(check).chain(description);
    Ok(Decision {
        changes: vec![ready(view, definition, state, now, reason)?],
        payloads: records.map(|(key, value)| (key, Record::Value(value.clone()))).collect(),
    })
}

/// Completes a step with an output that was supplied instead of produced by an attempt.
pub(crate) fn succeeded(definition: &Definition, state: &StepState, output: Payload) -> Decision {
    let (step, round) = (definition.plan.id.clone(), state.round);
    let answered = Change::StepAnswered {
        step: step.clone(),
        round,
        output_sha256: digest(&output),
        checkpoint: definition.plan.checkpoint.clone(),
    };
    let payloads = vec![(Key::Output(step, round), Record::Payload(output))];
    Decision { changes: vec![answered], payloads }
}

/// Ends the pause that a step's failure caused, once that step is answered. Pauses with other
/// causes, such as the deadline or another step, remain.
pub(crate) fn unpause(view: &View, step: &StepId) -> Result<Option<Change>, DecideError> {
    let holds = view.gate()?.holds;
    Ok(holds.into_iter().find(|hold| hold.by.as_ref() == Some(step)).map(released))
}

pub(crate) fn released(hold: Hold) -> Change {
    Change::TaskReleased { reason: hold.reason, by: hold.by }
}

/// Returns true for a call whose function has already ended. It is not retried.
pub(crate) fn is_abandoned(view: &View, step: &Definition) -> Result<bool, DecideError> {
    step.called_by().map_or(Ok(false), |function| Ok(view.step(function)?.is_settled()))
}

/// Returns the default policy for a failure that is raised in the calling code.
pub(crate) fn raised(step: &Definition, class: FailureClass) -> Option<OnFailure> {
    let is_final = matches!(class, FailureClass::Permanent | FailureClass::Rejected);
    (step.call.is_some() && is_final).then_some(OnFailure::Continue)
}

/// Returns the default `on_failure`. A child task fails, so that its parent is notified.
pub(crate) fn usual_failure_policy(header: &crate::state::record::Header) -> Option<OnFailure> {
    header.is_child.then_some(OnFailure::Fail)
}
