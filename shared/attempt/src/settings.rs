//! The configuration of an attempt: the terms of its claim and the worker's settings.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::millis;

/// The timing of a claim. Field names follow the API's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClaimTerms {
    /// When the claim was requested. Expiry counts from then, because the age of the response is
    /// unknown.
    #[serde(rename = "requested_at_ms", with = "millis")]
    pub requested_at: Duration,
    /// How long the claim holds without a heartbeat.
    #[serde(rename = "expires_ms", with = "millis")]
    pub expires: Duration,
    /// How often to send a heartbeat.
    #[serde(rename = "heartbeat_ms", with = "millis")]
    pub heartbeat: Duration,
    /// The time remaining for the attempt, if it is limited.
    #[serde(
        rename = "attempt_deadline_ms",
        with = "millis::optional",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub attempt_deadline: Option<Duration>,
    /// The maximum time between two progress signals of the handler, if it is limited.
    #[serde(
        rename = "heartbeat_timeout_ms",
        with = "millis::optional",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub heartbeat_timeout: Option<Duration>,
}

/// A worker's settings for all its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AttemptSettings {
    /// The delay before the first retry of a request that got no response. It doubles with each
    /// retry.
    #[serde(rename = "retry_min_ms", with = "millis")]
    pub retry_min: Duration,
    /// The maximum delay between retries.
    #[serde(rename = "retry_max_ms", with = "millis")]
    pub retry_max: Duration,
    /// Shortens retry delays by this many thousandths, at most 1000. Choose it at random for each
    /// attempt, so that attempts do not all retry at once.
    pub retry_jitter_permille: u16,
    /// How long a cancelled handler may take to stop.
    #[serde(rename = "cancel_grace_ms", with = "millis")]
    pub cancel_grace: Duration,
    /// The grace period after a lost claim or a forced shutdown. It is shorter, because another
    /// worker may already be running the step.
    #[serde(rename = "forced_grace_ms", with = "millis")]
    pub forced_grace: Duration,
    /// How long to keep reporting a result to an unreachable API after a forced shutdown.
    #[serde(rename = "report_limit_ms", with = "millis")]
    pub report_limit: Duration,
}

impl Default for AttemptSettings {
    fn default() -> Self {
        Self {
            retry_min: Duration::from_millis(100),
            retry_max: Duration::from_secs(10),
            retry_jitter_permille: 0,
            cancel_grace: Duration::from_secs(5),
            forced_grace: Duration::from_secs(1),
            report_limit: Duration::from_secs(3),
        }
    }
}

/// Exponential backoff for the retries of one request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RetryPause {
    tries: u32,
}

impl RetryPause {
    /// Returns the time of the next retry after a failure at `now`.
    pub(crate) fn next(&mut self, now: Duration, settings: &AttemptSettings) -> Duration {
        let doubled = settings.retry_min.saturating_mul(1_u32 << self.tries.min(16));
        self.tries += 1;
        let pause = doubled.min(settings.retry_max);
        let shorter = u32::from(settings.retry_jitter_permille.min(1000));
        // A zero delay would cause a busy loop.
        now + (pause - pause * shorter / 1000).max(Duration::from_millis(1))
    }
}
