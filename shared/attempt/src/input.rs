//! The inputs of the state machine.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::millis;

/// An event that the worker passes to the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Input {
    /// A timer tick, with no other event.
    TimePassed,
    /// The handler's resources are prepared, so it can start.
    HandlerReady,
    /// The handler signalled progress.
    Progress {
        /// True if it reported new details that the next attempt can resume from.
        details: bool,
    },
    /// The handler has ended, or could not start.
    HandlerEnded { result: HandlerResult },
    /// A heartbeat request completed or failed.
    HeartbeatAnswered { answer: HeartbeatAnswer },
    /// A hint that the attempt may be cancelled. It only triggers a heartbeat, whose response
    /// decides.
    CancelNotice,
    /// The handler wants to perform a side effect.
    EffectRequested {
        /// The effect's name within its step.
        effect: String,
        /// True if an intent is recorded before it is sent; false if the claim is the intent.
        intent: bool,
        /// The send window, measured from the first request to record the intent.
        #[serde(rename = "window_ms", with = "millis")]
        window: Duration,
        /// How long its request may take.
        #[serde(rename = "request_timeout_ms", with = "millis")]
        request_timeout: Duration,
    },
    /// The request to record an effect's intent completed or failed.
    IntentAnswered { effect: String, answer: IntentAnswer },
    /// The check of an effect has ended.
    EffectChecked { effect: String, result: CheckResult },
    /// The request of an effect has ended.
    EffectSent { effect: String, result: SendResult },
    /// The request to report an effect's result completed or failed.
    EffectReported { effect: String, answer: ReportAnswer },
    /// Graceful shutdown: an attempt whose handler has not started is handed back.
    Shutdown,
    /// Forced shutdown: running attempts are handed back too.
    ForceShutdown,
    /// The completion or hand-back request completed or failed.
    ReportAnswered { answer: ReportAnswer },
}

/// How a handler ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "status", rename_all = "snake_case", deny_unknown_fields)]
pub enum HandlerResult {
    Succeeded,
    Failed {
        /// The handler's own classification of the failure.
        class: FailureClass,
    },
}

/// The kind of a failure, which determines whether it is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureClass {
    /// A retry may succeed.
    Retryable,
    /// A retry cannot succeed.
    Permanent,
    /// A remote service asked for fewer requests.
    RateLimited,
    /// The attempt timed out.
    Timeout,
    /// The handler stopped because it was cancelled.
    Cancelled,
}

/// The API's response to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "status", rename_all = "snake_case", deny_unknown_fields)]
pub enum HeartbeatAnswer {
    /// The claim is renewed.
    Renewed {
        /// How long the claim is valid, measured from when the heartbeat was sent.
        #[serde(rename = "expires_ms", with = "millis")]
        expires: Duration,
    },
    /// The claim is renewed, but the attempt must stop.
    EndRequested {
        /// How long the claim is valid, measured from when the heartbeat was sent.
        #[serde(rename = "expires_ms", with = "millis")]
        expires: Duration,
    },
    /// The claim is no longer held: 409 `fenced`, or 404.
    Refused,
    /// No response, or one that does not reveal the state of the claim.
    Unreachable,
}

/// The API's response to an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IntentAnswer {
    /// `send`: the intent is recorded.
    Send,
    /// `kept`: the effect has already happened, and the response contains its receipt.
    AlreadyConfirmed,
    /// `check`: an earlier attempt may have sent it.
    Check,
    /// `ended`: the API has ended the attempt.
    Ended,
    /// The claim is no longer held: 409 `fenced`, or 404.
    Fenced,
    /// The API rejected the intent permanently.
    Refused,
    /// No response, or a transient error. The intent may have been recorded.
    Unreachable,
}

/// The result of checking whether an effect has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckResult {
    /// The effect has happened.
    Happened,
    /// The effect has not happened.
    NotHappened,
    /// The check failed.
    Unknown,
}

/// The result of an effect's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SendResult {
    /// The effect has happened.
    Confirmed,
    /// The remote service refused the request and changed nothing.
    Refused,
    /// The request was not sent.
    NotSent,
    /// The request was not sent, because the send window had expired.
    TooLate,
    /// There was no response, or it said that the first request with this key is still running.
    Unknown,
}

/// The API's response to a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReportAnswer {
    /// The report is stored.
    Accepted,
    /// The claim was no longer held: 409 `fenced`, or 404. The API has recorded the late report.
    Fenced,
    /// The report was rejected permanently: 400, 413, 422, or 409 with one of the API's own problem
    /// types.
    Refused,
    /// The caller is not authorized to report: 401 or 403.
    Denied,
    /// No response, or a transient error: 429, 5xx, or 409 while an earlier try is still running.
    Unreachable,
}
