//! The final report of an attempt, and its retries.

use std::time::Duration;

use crate::action::{Action, FailureCause};
use crate::input::ReportAnswer;
use crate::settings::{AttemptSettings, RetryPause};

/// The minimum time allowed for the first try of a report, even during a forced shutdown.
const FIRST_TRY_MIN: Duration = Duration::from_secs(1);

/// The content of the final report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The handler's own result.
    HandlerResult,
    /// A failure that replaces the handler's result.
    Failure(FailureCause),
    HandBack,
    /// No report is needed: the API has ended the attempt itself, or nothing ran.
    Nothing,
}

/// The report of an attempt whose handler has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReportState {
    report: Report,
    retry: RetryPause,
    /// When to send the report next. `None` while a request is in flight.
    send_at: Option<Duration>,
    /// When it was first sent.
    first_at: Option<Duration>,
}

impl ReportState {
    pub(crate) fn new(report: Report) -> Self {
        let (retry, send_at) = (RetryPause::default(), Some(Duration::ZERO));
        Self { report, retry, send_at, first_at: None }
    }

    /// Replaces an unsent hand-back with a failure. A lost claim cannot be handed back, but the end
    /// of its attempt and its cost are still recorded.
    pub(crate) fn lost_claim(&mut self) {
        if self.report == Report::HandBack && self.first_at.is_none() {
            self.report = Report::Failure(FailureCause::Cancelled);
        }
    }

    /// Returns when the report is due, unless a request is in flight.
    pub(crate) fn send_at(&self) -> Option<Duration> {
        self.send_at
    }

    /// Returns when to stop waiting for a response during a forced shutdown.
    pub(crate) fn gives_up_at(&self, forced_until: Option<Duration>) -> Option<Duration> {
        let first = self.first_at? + FIRST_TRY_MIN;
        forced_until.map(|until| until.max(first))
    }

    /// Marks the report as sent and returns its action, if there is anything to report.
    pub(crate) fn send(&mut self, now: Duration) -> Option<Action> {
        self.first_at.get_or_insert(now);
        self.send_at = None;
        match self.report {
            Report::HandlerResult => Some(Action::Complete { failure: None }),
            Report::Failure(cause) => Some(Action::Complete { failure: Some(cause.into()) }),
            Report::HandBack => Some(Action::HandBack),
            Report::Nothing => None,
        }
    }

    /// Handles a response. Returns `Some` once reporting is finished, with true if the API knows
    /// how the attempt ended.
    pub(crate) fn answered(
        &mut self,
        now: Duration,
        answer: ReportAnswer,
        settings: &AttemptSettings,
    ) -> Option<bool> {
        if self.send_at.is_some() {
            return None; // no request is in flight
        }
        match answer {
            ReportAnswer::Accepted | ReportAnswer::Fenced => return Some(true),
            ReportAnswer::Denied => return Some(false),
            ReportAnswer::Refused if self.report == Report::HandlerResult => {
                // The API refused the outcome's content, so report a failure to end the attempt.
                self.report = Report::Failure(FailureCause::OutcomeRefused);
                self.send_at = Some(now);
            }
            ReportAnswer::Refused => return Some(true),
            ReportAnswer::Unreachable => self.send_at = Some(self.retry.next(now, settings)),
        }
        None
    }
}
