//! Converts a handler's report, or its absence, to the engine's `OutcomeReport`.

use std::time::Duration;

use serde_json::Value;
use standfast_attempt::{
    FailureCause, FailureClass as ReportedClass, HandlerResult, ReportedFailure,
};
use standfast_domain::amounts::Amounts;
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::NotAppliedReason;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::OutcomeReport;
use standfast_engine::effects::ReportedEffect;

use crate::files::FilesError;
use crate::handlers::{HandlerFailure, HandlerFailureClass, HandlerReport, SendOutcome};

/// Converts a handler's report to the state machine's input.
pub(super) fn handler_result(report: &HandlerReport) -> HandlerResult {
    let class = match report {
        HandlerReport::Succeeded(_) => return HandlerResult::Succeeded,
        HandlerReport::Failed(failure) => failure.class,
    };
    let class = match class {
        HandlerFailureClass::Retryable | HandlerFailureClass::Lost => ReportedClass::Retryable,
        HandlerFailureClass::Permanent => ReportedClass::Permanent,
        HandlerFailureClass::RateLimited => ReportedClass::RateLimited,
        HandlerFailureClass::Timeout => ReportedClass::Timeout,
        HandlerFailureClass::Cancelled => ReportedClass::Cancelled,
    };
    HandlerResult::Failed { class }
}

/// Returns the report of an attempt whose effect an earlier attempt has already sent.
pub(super) fn already_confirmed(receipt: Value) -> OutcomeReport {
    OutcomeReport::Succeeded {
        output: receipt,
        artifacts: Vec::new(),
        cost: Amounts::default(),
        checkpoint: None,
        then: Value::Null,
        result: None,
    }
}

/// Returns the report of a failed handler. `sent` is true if its effect may have been sent.
pub(super) fn failed(failure: HandlerFailure, sent: bool) -> OutcomeReport {
    let effect = match failure.send_outcome {
        SendOutcome::Unknown if sent => ReportedEffect::Unknown,
        SendOutcome::Unknown | SendOutcome::NotSent => {
            ReportedEffect::NotApplied(NotAppliedReason::NotSent)
        }
        SendOutcome::Refused => ReportedEffect::NotApplied(NotAppliedReason::Refused),
        SendOutcome::Confirmed(receipt) => ReportedEffect::Confirmed(receipt),
    };
    let class = match failure.class {
        HandlerFailureClass::Retryable => FailureClass::Retryable,
        HandlerFailureClass::Permanent => FailureClass::Permanent,
        HandlerFailureClass::RateLimited => FailureClass::RateLimited,
        HandlerFailureClass::Timeout => FailureClass::Timeout,
        HandlerFailureClass::Cancelled => FailureClass::Cancelled,
        HandlerFailureClass::Lost => FailureClass::Lost,
    };
    let millis = |span: Duration| Span(u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
    OutcomeReport::Failed {
        class,
        message: failure.message,
        retry_after: failure.retry_after.map(millis),
        output: failure.output.unwrap_or_default(),
        cost: failure.cost,
        effect,
        error: None,
    }
}

/// Returns the report of an attempt whose files could not be prepared or stored.
pub(super) fn files_failed(error: &FilesError, effect: ReportedEffect) -> OutcomeReport {
    let class = match error {
        FilesError::Blobs(_) | FilesError::Io(_) => FailureClass::Retryable,
        FilesError::Artifact { .. } => FailureClass::Permanent,
    };
    with_effect(class, error.to_string(), effect)
}

/// Returns the report for a failure that the state machine determined. `own` is the handler's
/// outcome, if it started, and a success is kept. `silence` is the heartbeat timeout.
pub(super) fn ended_for(
    failure: ReportedFailure,
    own: Option<OutcomeReport>,
    silence: Option<Span>,
) -> OutcomeReport {
    let class = match failure.class {
        ReportedClass::Retryable => FailureClass::Retryable,
        ReportedClass::Permanent => FailureClass::Permanent,
        ReportedClass::RateLimited => FailureClass::RateLimited,
        ReportedClass::Timeout => FailureClass::Timeout,
        ReportedClass::Cancelled => FailureClass::Cancelled,
    };
    let Some(own) = own else {
        let why = match failure.cause {
            FailureCause::Deadline => "the attempt timed out before it started",
            FailureCause::Silence | FailureCause::Cancelled | FailureCause::OutcomeRefused => {
                "the attempt was cancelled before it started"
            }
        };
        let effect = ReportedEffect::NotApplied(NotAppliedReason::NotSent);
        return with_effect(class, why.to_owned(), effect);
    };
    let OutcomeReport::Failed { message, retry_after, output, cost, effect, error, .. } = own
    else {
        return own;
    };
    let message = match (failure.cause, silence) {
        (FailureCause::Silence, Some(most)) => {
            format!("the handler reported no progress for {most}")
        }
        (FailureCause::Deadline, _) => format!("the attempt timed out: {message}"),
        (FailureCause::Silence | FailureCause::Cancelled | FailureCause::OutcomeRefused, _) => {
            message
        }
    };
    OutcomeReport::Failed { class, message, retry_after, output, cost, effect, error }
}

/// Returns an outcome's label for logging.
pub(super) fn label(outcome: &OutcomeReport) -> &'static str {
    match outcome {
        OutcomeReport::Succeeded { .. } => "succeeded",
        OutcomeReport::Failed { .. } => "failed",
    }
}

/// Returns the result of the step's effect that an outcome implies.
pub(super) fn effect_of(outcome: &OutcomeReport) -> ReportedEffect {
    match outcome {
        OutcomeReport::Succeeded { output, .. } => ReportedEffect::Confirmed(output.clone()),
        OutcomeReport::Failed { effect, .. } => effect.clone(),
    }
}

fn with_effect(class: FailureClass, message: String, effect: ReportedEffect) -> OutcomeReport {
    let (retry_after, output, cost) = (None, Value::Null, Amounts::default());
    OutcomeReport::Failed { class, message, retry_after, output, cost, effect, error: None }
}
