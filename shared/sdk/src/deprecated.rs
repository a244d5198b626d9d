//! Deprecated names, kept so that existing programs compile.

use std::time::Duration;

use serde_json::Value;

use crate::client::Client;
use crate::testing::TestAttempt;
use crate::worker::Effect;

impl Client {
    /// The former name of [`Client::retry_timeout`].
    #[deprecated(note = "renamed to `retry_timeout`")]
    pub fn patience(self, timeout: Duration) -> Self {
        self.retry_timeout(timeout)
    }
}

impl<Q, R, S> Effect<'_, Q, R, S> {
    /// The former name of [`Effect::description`].
    #[deprecated(note = "renamed to `description`")]
    pub fn says(self, description: impl Into<String>) -> Self {
        self.description(description)
    }
}

impl TestAttempt {
    /// The former name of [`TestAttempt::confirmed_effect`].
    #[deprecated(note = "renamed to `confirmed_effect`")]
    pub fn kept(self, effect: &str, receipt: Value) -> Self {
        self.confirmed_effect(effect, receipt)
    }
}

pub(crate) mod testing {
    use crate::testing::{TestAttempt, TestRun};

    /// The former name of [`TestAttempt`].
    #[deprecated(note = "renamed to `TestAttempt`")]
    pub type Attempt = TestAttempt;

    /// The former name of [`TestRun`].
    #[deprecated(note = "renamed to `TestRun`")]
    pub type Ended = TestRun;
}
