//! Deleting finished tasks.

use reqwest::Method;
use standfast_protocol::paths::{self, fill};
use standfast_protocol::purges::{
    CountPurgesRequest, CountPurgesResponse, PurgeManyRequest, PurgeResponse,
};

use super::{Client, SCAN_TIMEOUT};
use crate::Error;
use crate::http::RetryMode;

impl Client {
    /// Permanently deletes a finished task and its child tasks, which frees its idempotency key.
    /// Requires an admin token.
    pub async fn purge(&self, task: &str) -> Result<PurgeResponse, Error> {
        // A repeat could delete a new task that has reused the key.
        let call = self.http.call(Method::DELETE, &fill(paths::TASK, &[task]));
        let call = call.timeout(Some(SCAN_TIMEOUT)).retry_mode(RetryMode::IfNotAccepted);
        self.http.fetch(call).await
    }

    /// Returns one page of a bulk purge preview.
    pub async fn count_purges(
        &self,
        request: &CountPurgesRequest,
    ) -> Result<CountPurgesResponse, Error> {
        self.send_idempotent(Method::POST, paths::PURGES_COUNT, request).await
    }

    /// Deletes one page of matching tasks. Repeat with `next_cursor` until it is `None`.
    pub async fn purge_many(&self, request: &PurgeManyRequest) -> Result<PurgeResponse, Error> {
        let call = self.http.call(Method::POST, paths::PURGES).json(request)?;
        let call = call.timeout(Some(SCAN_TIMEOUT)).retry_mode(RetryMode::IfNotAccepted);
        self.http.fetch(call).await
    }
}
