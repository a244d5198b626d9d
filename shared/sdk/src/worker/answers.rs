//! What an answer of the api means for an attempt.

use standfast_attempt::{IntentAnswer, ReportAnswer};
use standfast_protocol::effects::IntentResponse;
use standfast_protocol::problem::ProblemKind;

use crate::error::Error;
use crate::http::retry_after;

/// Returns whether the server has said that the claim is not held. A task that is not there is one
/// whose records are gone, and the claim with them.
pub(crate) fn is_fenced(error: &Error) -> bool {
    matches!(error.problem(), Some(ProblemKind::Fenced | ProblemKind::NotFound))
}

/// Reads the answer to a report. What says nothing of the report itself, such as that the token is
/// no longer valid, is no refusal of it.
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

/// Reads the answer to an intent.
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

/// Waits for as long as an api that did not take a request asks for.
pub(super) async fn wait_as_asked<T>(answer: &Result<T, Error>) {
    if let Err(error) = answer
        && let Some(pause) = retry_after(error)
    {
        tokio::time::sleep(pause).await;
    }
}
