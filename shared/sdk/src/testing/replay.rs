//! Replays a recorded task against the current code.

use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use standfast_protocol::claims::Claim;
use standfast_protocol::functions::{JournalPage, SyncRequest, SyncResponse};

use super::TestAttempt;
use super::functions::{TestError, decode};
use crate::functions::runtime::{Execution, Exit, Host, StoredOutput, drive, ended};
use crate::functions::{Definition, Task, continuation};
use crate::handler::{ErasedHandler, HandlerError};
use crate::lock;

/// Checks that a task's code still makes the calls in a journal, without running any step.
///
/// The journal comes from [`Client::journal`](crate::Client::journal) with the same `step`, and can
/// be saved as JSON. Returns the result, or `None` if the task continues beyond the journal. Open
/// calls are compared by ID only.
pub async fn replay<I, O: DeserializeOwned>(
    task: &Task<I, O>,
    step: &str,
    journal: &JournalPage,
) -> Result<Option<O>, TestError> {
    let (exit, execution, request) = Recording::replay(&task.definition, step, journal).await;
    let is_resent = |id: &&String| request.calls.iter().any(|call| call.step["id"] == **id);
    let changed = journal.entries.iter().map(|entry| &entry.step).find(is_resent).cloned();
    let unmade = lock(&execution.journal).expected.first().cloned();
    match (exit, changed.or(request.missing).or(unmade)) {
        (Exit::Returned(Err(error)), _) => Err(TestError::Failed(error)),
        (_, Some(step)) => Err(TestError::Mismatch(step)),
        (Exit::Returned(Ok(output)), _) if continuation(&output).is_none() => {
            decode(output).map(Some)
        }
        _ => Ok(None),
    }
}

/// Serves a journal, and ends the attempt at the first request that would add to it.
pub(crate) struct Recording<'a> {
    journal: &'a JournalPage,
    last_request: Mutex<SyncRequest>,
}

impl<'a> Recording<'a> {
    pub async fn replay(
        definition: &Definition,
        step: &str,
        journal: &'a JournalPage,
    ) -> (Exit, Execution, SyncRequest) {
        let host = Self { journal, last_request: Mutex::default() };
        // Only a later attempt reads the journal.
        let context = TestAttempt::of("test", step, 2, journal.input.clone()).context();
        let (exit, execution) = drive(&host, definition, &context, None).await;
        (exit, execution, lock(&host.last_request).clone())
    }
}

impl Host for Recording<'_> {
    /// Every step counts as registered. None is ever claimed.
    fn handler(&self, _: &str) -> Option<ErasedHandler> {
        Some(Arc::new(|_, _| Box::pin(std::future::pending())))
    }

    fn sync(&self, request: SyncRequest) -> BoxFuture<'_, Result<SyncResponse, HandlerError>> {
        let is_read = request.calls.is_empty() && request.missing.is_none() && !request.suspend;
        let mut response = if is_read { SyncResponse::default() } else { ended() };
        response.entries = self.journal.entries[request.from as usize..].to_vec();
        (response.open, response.is_root) = (self.journal.open.clone(), true);
        response.runtime = self.journal.runtime.max(1);
        *lock(&self.last_request) = request;
        Box::pin(async { Ok(response) })
    }

    fn run_call(&self, _: Claim, _: ErasedHandler) -> BoxFuture<'_, Option<StoredOutput>> {
        Box::pin(async { None })
    }
}
