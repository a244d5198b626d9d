//! Converts API responses to inputs for the attempt state machine.

use standfast_attempt::{IntentAnswer, ReportAnswer};
use standfast_protocol::effects::IntentResponse;
use standfast_protocol::problem::ProblemKind;

use crate::error::Error;
use crate::http::retry_after;

/// Returns whether the claim is lost, including because its task was deleted.
pub(crate) fn is_fenced(error: &Error) -> bool {
    matches!(error.problem(), Some(ProblemKind::Fenced | ProblemKind::NotFound))
}

/// Classifies the response to a report. An unrelated error, such as an expired token, does not
/// count as a rejection of its content.
pub(super) fn report_answer<T>(answer: &Result<T, Error>) -> ReportAnswer {
    match answer {
        Ok(_) => ReportAnswer::Accepted,
        Err(error) if is_fenced(error) => ReportAnswer::Fenced,
        Err(error) if error.is_passing() || error.is_in_progress() => ReportAnswer::Unreachable,
        Err(Error::Problem(problem)) if matches!(problem.status, 400 | 409 | 413 | 422) => {
            ReportAnswer::Refused
        }
        Err(_) => ReportAnswer::Denied,
    }
}

/// Classifies the response to an intent.
pub(super) fn intent_answer(answer: &Result<IntentResponse, Error>) -> IntentAnswer {
    match answer {
        Ok(IntentResponse::Send { .. }) => IntentAnswer::Send,
        Ok(IntentResponse::Kept { .. }) => IntentAnswer::AlreadyConfirmed,
        Ok(IntentResponse::Check { .. }) => IntentAnswer::Check,
        Ok(IntentResponse::Ended) => IntentAnswer::Ended,
        Err(_) => match report_answer(answer) {
            ReportAnswer::Accepted | ReportAnswer::Unreachable => IntentAnswer::Unreachable,
            ReportAnswer::Fenced => IntentAnswer::Fenced,
            ReportAnswer::Refused | ReportAnswer::Denied => IntentAnswer::Refused,
        },
    }
}

/// Waits for the response's retry delay, if any.
pub(super) async fn wait_as_asked<T>(answer: &Result<T, Error>) {
    if let Err(error) = answer
        && let Some(pause) = retry_after(error)
    {
        tokio::time::sleep(pause).await;
    }
}
