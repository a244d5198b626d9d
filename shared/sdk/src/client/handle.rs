//! A typed handle to one task.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use standfast_protocol::results::{ResultStatus, TaskResult};
use standfast_protocol::signals::{SignalRequest, SignalTaskResponse};
use standfast_protocol::tasks::{
    PauseRequest, PauseResponse, StopMode, StopRequest, StopResponse, TaskState, TaskView,
};

use super::{Client, new_key};
use crate::error::Error;
use crate::functions::continuation;
use crate::lock;
use crate::result::{ResultError, decode};

/// A task whose result has the type `O`. Dropping the handle does not affect the task.
///
/// After [`continue_as_new`](crate::functions::continue_as_new), it acts on the new task.
pub struct TaskHandle<O = Value> {
    client: Client,
    id: String,
    /// The ID of the last known continuation, or else `id`.
    latest: Arc<Mutex<String>>,
    output: PhantomData<fn() -> O>,
}

impl Client {
    /// Returns a handle to an existing task, without sending a request.
    pub fn task<O>(&self, id: impl Into<String>) -> TaskHandle<O> {
        let id: String = id.into();
        let latest = Arc::new(Mutex::new(id.clone()));
        TaskHandle { client: self.clone(), id, latest, output: PhantomData }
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
            Some(Duration::ZERO) => self.last_result(false).await?,
            Some(timeout) => tokio::time::timeout(timeout, self.wait())
                .await
                .map_err(|_| ResultError::Timeout { task: self.id.clone() })??,
        })
    }

    /// Waits like [`TaskHandle::result`], but returns the API's description of any outcome.
    pub async fn wait(&self) -> Result<TaskResult, Error> {
        self.last_result(true).await
    }

    /// Returns the task's current state, holds and cost.
    pub async fn status(&self) -> Result<TaskView, Error> {
        loop {
            let view = self.client.get(&self.latest()).await?;
            if view.state != TaskState::Completed || !self.follow_task(&view.id).await? {
                return Ok(view);
            }
        }
    }

    /// Cancels the task and its running attempts. [`Client::stop`] has other modes.
    pub async fn cancel(&self) -> Result<StopResponse, Error> {
        let request = &StopRequest { mode: StopMode::Halt, reason: None, digest: None };
        self.command(|id| async move { self.client.stop(&id, request).await }).await
    }

    /// Sends a signal, which is stored until a step waits for it.
    pub async fn signal(
        &self,
        name: &str,
        payload: impl Serialize,
    ) -> Result<SignalTaskResponse, Error> {
        let (id, payload) = (Some(new_key()), Some(serde_json::to_value(payload)?));
        let signal = &SignalRequest { name: name.to_owned(), key: None, id, payload };
        self.command(|id| async move { self.client.signal(&id, signal).await }).await
    }

    /// Pauses the task: no new attempt starts.
    pub async fn pause(&self) -> Result<PauseResponse, Error> {
        let request = &PauseRequest::default();
        self.command(|id| async move { self.client.pause(&id, request).await }).await
    }

    /// Resumes the task.
    pub async fn resume(&self) -> Result<PauseResponse, Error> {
        let request = &PauseRequest::default();
        self.command(|id| async move { self.client.resume(&id, request).await }).await
    }

    fn latest(&self) -> String {
        lock(&self.latest).clone()
    }

    async fn last_result(&self, should_wait: bool) -> Result<TaskResult, Error> {
        loop {
            let result = match should_wait {
                true => self.client.wait_for_result(&self.latest()).await?,
                false => self.client.result(&self.latest()).await?,
            };
            if !self.follow(&result).await {
                return Ok(result);
            }
        }
    }

    /// Sends a command, and repeats it for the continuation of a task that has ended.
    async fn command<T, Fut>(&self, send: impl Fn(String) -> Fut) -> Result<T, Error>
    where
        Fut: Future<Output = Result<T, Error>>,
    {
        loop {
            let id = self.latest();
            let response = send(id.clone()).await;
            let is_conflict = matches!(&response, Err(Error::Problem(it)) if it.status == 409);
            if !is_conflict || !self.follow_task(&id).await? {
                return response;
            }
        }
    }

    async fn follow_task(&self, id: &str) -> Result<bool, Error> {
        match self.client.result(id).await {
            Ok(result) => Ok(self.follow(&result).await),
            Err(error) if error.is_passing() => Err(error),
            // The caller may be allowed to send signals, but not to read results.
            Err(_) => Ok(false),
        }
    }

    /// Moves the handle to the latest generation, and returns whether that is another task. The
    /// generations in between may be many, or deleted.
    async fn follow(&self, result: &TaskResult) -> bool {
        let next = continuation(&result.output).map(str::to_owned);
        let may_be_replaced = result.status == ResultStatus::Cancelled && result.task != self.id;
        if next.is_none() && !may_be_replaced {
            return false;
        }
        let lineage = self.client.get(&result.task).await.ok().and_then(|view| view.lineage);
        let latest = lineage.and_then(|it| it.latest).filter(|latest| *latest != result.task);
        let Some(next) = latest.or(next) else { return false };
        *lock(&self.latest) = next;
        true
    }
}

impl<O> Clone for TaskHandle<O> {
    fn clone(&self) -> Self {
        Self { latest: Arc::clone(&self.latest), ..self.client.task(&self.id) }
    }
}

impl<O> std::fmt::Debug for TaskHandle<O> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TaskHandle").field(&self.id).finish()
    }
}
