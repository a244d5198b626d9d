//! Reads the journal of a durable function.

use reqwest::Method;
use standfast_protocol::functions::JournalPage;
use standfast_protocol::paths::{self, fill};

use super::Client;
use crate::error::Error;

impl Client {
    /// Returns a function's whole journal, for [`replay`](crate::testing::replay()). Its step is
    /// `main`, unless it is part of a larger plan.
    pub async fn journal(&self, task: &str, step: &str) -> Result<JournalPage, Error> {
        let mut entries = Vec::new();
        loop {
            let call = self.http.call(Method::GET, &fill(paths::JOURNAL, &[task, step]));
            let query = vec![("from".to_owned(), entries.len().to_string())];
            let mut page: JournalPage = self.http.fetch(call.query(query)).await?;
            let is_empty = page.entries.is_empty();
            entries.append(&mut page.entries);
            if is_empty || entries.len() >= page.length as usize {
                page.entries = entries;
                return Ok(page);
            }
        }
    }
}
