//! Builds, the open functions on them, and trial replays.

use reqwest::Method;
use standfast_protocol::builds::{
    BuildList, FunctionPage, FunctionQuery, ReplayRequest, ReplayResponse,
};
use standfast_protocol::paths::{self, fill};

use super::{Client, query_pairs};
use crate::Error;
use crate::http::RetryMode;

impl Client {
    /// Lists the builds, with the number of tasks that each still has.
    pub async fn builds(&self) -> Result<BuildList, Error> {
        self.read(paths::BUILDS).await
    }

    /// Returns all open functions, or those on one build.
    pub async fn open_functions(&self, build: Option<&str>) -> Result<FunctionPage, Error> {
        let (mut all, mut query) = (FunctionPage::default(), FunctionQuery::default());
        query.build = build.map(str::to_owned);
        loop {
            let call = self.http.call(Method::GET, paths::FUNCTIONS).query(query_pairs(&query)?);
            let page: FunctionPage = self.http.fetch(call).await?;
            all.functions.extend(page.functions);
            all.hidden += page.hidden;
            query.cursor = page.next_cursor;
            if query.cursor.is_none() {
                return Ok(all);
            }
        }
    }

    /// Decides whether a build could take a function over. Changes nothing.
    pub async fn try_replay(
        &self,
        task: &str,
        step: &str,
        request: &ReplayRequest,
    ) -> Result<ReplayResponse, Error> {
        let call =
            self.http.call(Method::POST, &fill(paths::REPLAY, &[task, step])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }
}
