//! A typed handle to one task.

use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use standfast_protocol::results::TaskResult;
use standfast_protocol::signals::{SignalRequest, SignalTaskResponse};
use standfast_protocol::tasks::{
    PauseRequest, PauseResponse, StopMode, StopRequest, StopResponse, TaskView,
};

use super::{Client, new_key};
use crate::error::Error;
use crate::result::{ResultError, decode};

/// A task whose result has the type `O`. Dropping the handle does not affect the task.
pub struct TaskHandle<O = Value> {
    client: Client,
    id: String,
    output: PhantomData<fn() -> O>,
}

impl Client {
    /// Returns a handle to an existing task, without sending a request.
    pub fn task<O>(&self, id: impl Into<String>) -> TaskHandle<O> {
        TaskHandle { client: self.clone(), id: id.into(), output: PhantomData }
    }
}

impl<O> TaskHandle<O> {
    /// Returns the task's ID.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Waits for the task's result. `None` waits indefinitely, and a zero timeout checks once.
    ///
    /// The wait continues through approvals, signals, pauses and restarts of the API. A timeout
    /// does not cancel the task. Concurrent waits share a few connections.
    pub async fn result(&self, timeout: impl Into<Option<Duration>>) -> Result<O, ResultError>
    where
        O: DeserializeOwned,
    {
        decode(match timeout.into() {
            None => self.wait().await?,
            Some(Duration::ZERO) => self.client.result(&self.id).await?,
            Some(timeout) => tokio::time::timeout(timeout, self.wait())
                .await
                .map_err(|_| ResultError::Timeout { task: self.id.clone() })??,
        })
    }

    /// Waits like [`TaskHandle::result`], but returns the API's description of any outcome.
    pub async fn wait(&self) -> Result<TaskResult, Error> {
        self.client.wait_for_result(&self.id).await
    }

    /// Returns the task's current state, holds and cost.
    pub async fn status(&self) -> Result<TaskView, Error> {
        self.client.get(&self.id).await
    }

    /// Cancels the task and its running attempts. [`Client::stop`] has other modes.
    pub async fn cancel(&self) -> Result<StopResponse, Error> {
        let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
        self.client.stop(&self.id, &request).await
    }

    /// Sends a signal, which is stored until a step waits for it.
    pub async fn signal(
        &self,
        name: &str,
        payload: impl Serialize,
    ) -> Result<SignalTaskResponse, Error> {
        let (id, payload) = (Some(new_key()), Some(serde_json::to_value(payload)?));
        let signal = SignalRequest { name: name.to_owned(), key: None, id, payload };
        self.client.signal(&self.id, &signal).await
    }

    /// Pauses the task: no new attempt starts.
    pub async fn pause(&self) -> Result<PauseResponse, Error> {
        self.client.pause(&self.id, &PauseRequest::default()).await
    }

    /// Resumes the task.
    pub async fn resume(&self) -> Result<PauseResponse, Error> {
        self.client.resume(&self.id, &PauseRequest::default()).await
    }
}

impl<O> Clone for TaskHandle<O> {
    fn clone(&self) -> Self {
        self.client.task(&self.id)
    }
}

impl<O> std::fmt::Debug for TaskHandle<O> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TaskHandle").field(&self.id).finish()
    }
}
