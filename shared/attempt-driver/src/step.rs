//! The actions that concern the attempt as a whole.

use standfast_attempt::{Action, ReportedFailure};

use crate::AttemptDriver;

/// An action for the component that runs the handler and reports the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptStep {
    /// Start the handler, and notify the driver when it has ended.
    StartHandler,
    /// Report the outcome: this failure, or else the handler's result.
    Complete(Option<ReportedFailure>),
    /// Hand the attempt back.
    HandBack,
    /// The attempt has ended.
    End {
        /// True if the API knows how the attempt ended, so its delivery can be acknowledged.
        acknowledge: bool,
    },
}

impl AttemptDriver {
    /// Waits for the next step of the attempt. Returns `None` once the attempt has ended.
    pub async fn next_step(&self) -> Option<AttemptStep> {
        let step = |action: &Action| match action {
            Action::StartHandler => Some(AttemptStep::StartHandler),
            Action::Complete { failure } => Some(AttemptStep::Complete(*failure)),
            Action::HandBack => Some(AttemptStep::HandBack),
            Action::End { acknowledge } => Some(AttemptStep::End { acknowledge: *acknowledge }),
            Action::CancelHandler { .. }
            | Action::AbandonHandler
            | Action::SendHeartbeat { .. }
            | Action::RecordIntent { .. }
            | Action::CheckEffect { .. }
            | Action::SendEffect { .. }
            | Action::ReportEffect { .. }
            | Action::EndEffect { .. } => None,
        };
        self.next(step).await
    }

    /// Waits until the running handler must be dropped. Never completes if that does not happen.
    pub async fn handler_abandoned(&self) {
        let abandoned = |action: &Action| matches!(action, Action::AbandonHandler).then_some(());
        if self.next(abandoned).await.is_none() {
            std::future::pending().await
        }
    }
}
