//! The outputs of the state machine.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::input::FailureClass;
use crate::millis;

/// An action for the worker to perform now. Each is emitted once, and a retry is a new action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// Start the handler.
    StartHandler,
    /// Cancel the handler.
    CancelHandler { reason: CancelReason },
    /// Drop the handler, which did not stop within its grace period.
    AbandonHandler,
    /// Send a heartbeat.
    SendHeartbeat { progress: ProgressNews },
    /// Record the intent of an effect.
    RecordIntent { effect: String },
    /// Check whether an effect has happened.
    CheckEffect { effect: String },
    /// Send an effect, if the request can start before `before`. Check the clock immediately before
    /// sending.
    SendEffect {
        effect: String,
        /// The claim's expiry or the end of the intent's send window, whichever is earlier.
        #[serde(rename = "before_ms", with = "millis")]
        before: Duration,
    },
    /// Report the result of an effect.
    ReportEffect { effect: String, fact: EffectFact },
    /// Return control to the handler, because the effect is finished.
    EndEffect { effect: String, end: EffectEnd },
    /// Report the attempt's outcome.
    Complete {
        /// A failure to report instead of the handler's own result.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failure: Option<ReportedFailure>,
    },
    /// Hand the attempt back: it is not charged, and the step is ready again.
    HandBack,
    /// The attempt has ended. Send nothing more.
    End {
        /// True if the API knows how the attempt ended, so its delivery can be acknowledged.
        acknowledge: bool,
    },
}

/// Why a handler is cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CancelReason {
    /// The attempt's deadline has passed.
    Deadline,
    /// The handler signalled no progress within the heartbeat timeout.
    Silence,
    /// The API requested it because the task is ending.
    EndRequested,
    /// The claim has expired or belongs to another worker.
    ClaimLost,
    /// The API ended the attempt in response to an intent.
    AttemptEnded,
    /// The worker is shutting down.
    Shutdown,
}

/// The handler's progress since the last successful heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProgressNews {
    /// No progress signal.
    None,
    /// A progress signal without new details.
    Alive,
    /// New progress details.
    Details,
}

/// The known result of an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EffectFact {
    /// It has happened; the worker has the receipt.
    Confirmed,
    /// It was not sent.
    NotSent,
    /// The remote service refused it.
    Refused,
    /// Its check found that it has not happened.
    NotHappened,
}

/// How an effect ends for its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EffectEnd {
    /// The result of its request or check was reported.
    Reported,
    /// The API rejected the report of its request or check.
    ReportRefused,
    /// It had already happened, and the response to the intent contains the receipt.
    AlreadyConfirmed,
    /// Its request or check failed, so it may or may not have happened.
    Unknown,
    /// It was not sent, because the attempt is ending.
    Cancelled,
    /// It was not sent, because the API rejected its intent permanently.
    IntentRefused,
    /// It was not sent, because responses repeatedly arrived after the send window.
    TooLate,
}

/// Why a failure is reported instead of the handler's own result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureCause {
    /// The attempt's deadline passed.
    Deadline,
    /// The handler signalled no progress within the heartbeat timeout.
    Silence,
    /// The attempt was cancelled.
    Cancelled,
    /// The API rejected the content of the outcome.
    OutcomeRefused,
}

/// A failure that the machine reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedFailure {
    pub class: FailureClass,
    pub cause: FailureCause,
}

impl From<FailureCause> for ReportedFailure {
    fn from(cause: FailureCause) -> Self {
        let class = match cause {
            FailureCause::Deadline | FailureCause::Silence => FailureClass::Timeout,
            FailureCause::Cancelled => FailureClass::Cancelled,
            FailureCause::OutcomeRefused => FailureClass::Permanent,
        };
        Self { class, cause }
    }
}
