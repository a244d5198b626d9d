//! Tracks the handler's lifecycle and timeouts, and maps its result to a report.

use std::time::Duration;

use crate::action::{Action, CancelReason, FailureCause};
use crate::input::{FailureClass, HandlerResult};
use crate::report::Report;
use crate::settings::{AttemptSettings, ClaimTerms};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandlerState {
    /// Its resources are being prepared.
    Preparing,
    /// It starts as soon as the claim is certainly valid.
    Ready,
    Running,
    /// It was cancelled, and is dropped at `give_up_at`.
    Cancelled {
        reason: CancelReason,
        give_up_at: Duration,
    },
    Ended,
}

/// The handler of one attempt.
#[derive(Clone, Debug)]
pub(crate) struct HandlerWatch {
    pub(crate) state: HandlerState,
    deadline_at: Option<Duration>,
    silence_max: Option<Duration>,
    last_signal_at: Duration,
}

impl HandlerWatch {
    pub(crate) fn new(terms: &ClaimTerms, now: Duration) -> Self {
        Self {
            state: HandlerState::Preparing,
            deadline_at: terms.attempt_deadline.map(|left| now + left),
            silence_max: terms.heartbeat_timeout,
            last_signal_at: now,
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.state == HandlerState::Ended
    }

    /// Returns true while the handler may start side effects.
    pub(crate) fn may_start_effects(&self) -> bool {
        self.state == HandlerState::Running
    }

    pub(crate) fn ready(&mut self) {
        if self.state == HandlerState::Preparing {
            self.state = HandlerState::Ready;
        }
    }

    /// Starts the handler, which counts as a progress signal.
    pub(crate) fn start(&mut self, now: Duration) -> Action {
        self.state = HandlerState::Running;
        self.last_signal_at = now;
        Action::StartHandler
    }

    pub(crate) fn signal(&mut self, now: Duration) {
        self.last_signal_at = now;
    }

    /// Returns the next timeout and its reason: the attempt's deadline or, while the handler runs,
    /// the heartbeat timeout.
    pub(crate) fn next_timeout(&self) -> Option<(Duration, CancelReason)> {
        let deadline = self.deadline_at.map(|at| (at, CancelReason::Deadline));
        let silence = self.silence_max.map(|most| self.last_signal_at + most);
        let silence = silence.map(|at| (at, CancelReason::Silence));
        match self.state {
            HandlerState::Preparing | HandlerState::Ready => deadline,
            HandlerState::Running => deadline.into_iter().chain(silence).min_by_key(|(at, _)| *at),
            HandlerState::Cancelled { .. } | HandlerState::Ended => None,
        }
    }

    /// Cancels a running handler. The first reason is kept, and a later one can only shorten the
    /// grace period.
    pub(crate) fn cancel(
        &mut self,
        now: Duration,
        reason: CancelReason,
        settings: &AttemptSettings,
    ) -> Option<Action> {
        let grace = match reason {
            CancelReason::Deadline | CancelReason::Silence | CancelReason::EndRequested => {
                settings.cancel_grace
            }
            CancelReason::ClaimLost | CancelReason::AttemptEnded | CancelReason::Shutdown => {
                settings.forced_grace.min(settings.cancel_grace)
            }
        };
        match &mut self.state {
            HandlerState::Running => {
                self.state = HandlerState::Cancelled { reason, give_up_at: now + grace };
                Some(Action::CancelHandler { reason })
            }
            HandlerState::Cancelled { give_up_at, .. } => {
                *give_up_at = (*give_up_at).min(now + grace);
                None
            }
            HandlerState::Preparing | HandlerState::Ready | HandlerState::Ended => None,
        }
    }

    /// Extends a cancelled handler's grace period, so that it can process an effect's result.
    pub(crate) fn grant(&mut self, now: Duration, settings: &AttemptSettings) {
        if let HandlerState::Cancelled { give_up_at, .. } = &mut self.state {
            *give_up_at = (*give_up_at).max(now + settings.forced_grace);
        }
    }

    /// Marks the handler as ended and returns the report. A retryable or cancelled failure after a
    /// cancellation is attributed to the cancellation's reason.
    pub(crate) fn end(&mut self, result: HandlerResult) -> Report {
        let reason = match std::mem::replace(&mut self.state, HandlerState::Ended) {
            HandlerState::Cancelled { reason, .. } => Some(reason),
            HandlerState::Preparing
            | HandlerState::Ready
            | HandlerState::Running
            | HandlerState::Ended => None,
        };
        match (result, reason) {
            (
                HandlerResult::Failed { class: FailureClass::Retryable | FailureClass::Cancelled },
                Some(reason),
            ) => cancelled(reason),
            (HandlerResult::Failed { .. } | HandlerResult::Succeeded, _) => Report::HandlerResult,
        }
    }

    /// Ends a handler that never started or was abandoned.
    pub(crate) fn end_for(&mut self, reason: CancelReason) -> Report {
        self.state = HandlerState::Ended;
        cancelled(reason)
    }
}

/// Returns the report of an attempt that was cancelled for this reason.
fn cancelled(reason: CancelReason) -> Report {
    Report::Failure(match reason {
        CancelReason::Deadline => FailureCause::Deadline,
        CancelReason::Silence => FailureCause::Silence,
        CancelReason::EndRequested | CancelReason::ClaimLost | CancelReason::AttemptEnded => {
            FailureCause::Cancelled
        }
        CancelReason::Shutdown => return Report::HandBack,
    })
}
