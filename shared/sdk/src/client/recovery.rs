//! Recovery mode.

use reqwest::Method;
use standfast_protocol::paths;
use standfast_protocol::recovery::{RecoveryRequest, RecoveryView};

use super::Client;
use crate::Error;

impl Client {
    /// Returns the latest recovery, and the effects that the store has no record of.
    pub async fn recovery(&self) -> Result<RecoveryView, Error> {
        self.read(paths::RECOVERY).await
    }

    /// Ends recovery mode, or dismisses effects.
    pub async fn change_recovery(&self, request: &RecoveryRequest) -> Result<RecoveryView, Error> {
        self.send_idempotent(Method::POST, paths::RECOVERY, request).await
    }
}
