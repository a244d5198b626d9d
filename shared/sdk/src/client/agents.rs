//! Data sources and standing approvals.

use reqwest::Method;
use standfast_protocol::paths::{self, fill};
use standfast_protocol::sources::{AnnouncedSource, SourceVersion};
use standfast_protocol::standing::StandingApprovalList;

use super::Client;
use crate::Error;
use crate::http::RetryMode;

impl Client {
    /// Announces a data source's current version. Tasks that have read another one are blocked
    /// before their next side effect.
    pub async fn announce_source(
        &self,
        name: &str,
        version: &str,
    ) -> Result<AnnouncedSource, Error> {
        self.send_idempotent(Method::POST, paths::SOURCES, &SourceVersion::new(name, version)).await
    }

    /// Lists the tools that approvers have allowed for the rest of a task.
    pub async fn standing_approvals(&self, task: &str) -> Result<StandingApprovalList, Error> {
        self.read(&fill(paths::STANDING_APPROVALS, &[task])).await
    }

    /// Makes a tool need approval again, and returns the task's remaining standing approvals.
    pub async fn revoke_standing_approval(
        &self,
        task: &str,
        tool: &str,
    ) -> Result<StandingApprovalList, Error> {
        let call = self.http.call(Method::DELETE, &fill(paths::STANDING_APPROVAL, &[task, tool]));
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }
}
