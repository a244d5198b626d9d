//! Limits, queue settings, schedules and event triggers.

use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use standfast_protocol::flow::{LimitChange, LimitList};
use standfast_protocol::headers::IDEMPOTENCY_KEY;
use standfast_protocol::paths::{self, fill};
use standfast_protocol::queues::{QueueChange, QueueView};
use standfast_protocol::schedules::{
    BackfillRequest, BackfillResponse, DeleteResponse, ScheduleList, ScheduleView, ScheduledRun,
};
use standfast_protocol::tenants::{TenantBudgetRequest, TenantBudgetView};
use standfast_protocol::triggers::{TriggerEvent, TriggerEventResponse, TriggerList, TriggerView};

use super::Client;
use crate::Error;
use crate::http::RetryMode;

impl Client {
    /// Lists the concurrency and rate limits that are in use or overridden.
    pub async fn limits(&self) -> Result<LimitList, Error> {
        self.read(paths::LIMITS).await
    }

    /// Returns a tenant's budget and its usage.
    pub async fn tenant_budget(&self, tenant: &str) -> Result<TenantBudgetView, Error> {
        self.read(&fill(paths::TENANT_BUDGET, &[tenant])).await
    }

    /// Sets or removes a tenant's budget.
    pub async fn set_tenant_budget(
        &self,
        tenant: &str,
        budget: &TenantBudgetRequest,
    ) -> Result<TenantBudgetView, Error> {
        self.send_idempotent(Method::PUT, &fill(paths::TENANT_BUDGET, &[tenant]), budget).await
    }

    /// Overrides or resets the limits of a key.
    pub async fn change_limit(&self, change: &LimitChange) -> Result<LimitList, Error> {
        self.send_idempotent(Method::POST, paths::LIMITS, change).await
    }

    /// Pauses or resumes a queue, or sets its maximum depth.
    pub async fn change_queue(
        &self,
        queue: &str,
        change: &QueueChange,
    ) -> Result<QueueView, Error> {
        self.send_idempotent(Method::POST, &fill(paths::QUEUE, &[queue]), change).await
    }

    /// Lists the caller's schedules.
    pub async fn schedules(&self) -> Result<ScheduleList, Error> {
        self.read(paths::SCHEDULES).await
    }

    /// Creates or replaces a schedule. `definition` is a
    /// [`ScheduleRequest`](standfast_protocol::schedules::ScheduleRequest) or its JSON.
    pub async fn apply_schedule(
        &self,
        name: &str,
        definition: &impl Serialize,
    ) -> Result<ScheduleView, Error> {
        self.send_idempotent(Method::PUT, &fill(paths::SCHEDULE, &[name]), definition).await
    }

    /// Validates a schedule and returns its next run times, without saving it.
    pub async fn preview_schedule(
        &self,
        name: &str,
        definition: &impl Serialize,
    ) -> Result<ScheduleView, Error> {
        self.send_idempotent(Method::POST, &fill(paths::SCHEDULE_PREVIEW, &[name]), definition)
            .await
    }

    /// Pauses or resumes a schedule.
    pub async fn set_schedule_paused(
        &self,
        name: &str,
        paused: bool,
    ) -> Result<ScheduleView, Error> {
        let path = if paused { paths::SCHEDULE_PAUSE } else { paths::SCHEDULE_RESUME };
        let call = self.http.call(Method::POST, &fill(path, &[name]));
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Starts a run of a schedule now.
    pub async fn trigger_schedule(&self, name: &str) -> Result<ScheduledRun, Error> {
        let call = self.http.call(Method::POST, &fill(paths::SCHEDULE_TRIGGER, &[name]));
        let call = call.header(IDEMPOTENCY_KEY, &uuid::Uuid::new_v4().to_string())?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Starts the runs of a past range.
    pub async fn backfill_schedule(
        &self,
        name: &str,
        range: &BackfillRequest,
    ) -> Result<BackfillResponse, Error> {
        self.send_idempotent(Method::POST, &fill(paths::SCHEDULE_BACKFILL, &[name]), range).await
    }

    /// Deletes a schedule, and returns whether it existed.
    pub async fn delete_schedule(&self, name: &str) -> Result<bool, Error> {
        self.delete_named(paths::SCHEDULE, name).await
    }

    /// Lists the event triggers.
    pub async fn triggers(&self) -> Result<TriggerList, Error> {
        self.read(paths::TRIGGERS).await
    }

    /// Creates or replaces an event trigger. `definition` is a
    /// [`TriggerRequest`](standfast_protocol::triggers::TriggerRequest) or its JSON.
    pub async fn apply_trigger(
        &self,
        name: &str,
        definition: &impl Serialize,
    ) -> Result<TriggerView, Error> {
        self.send_idempotent(Method::PUT, &fill(paths::TRIGGER, &[name]), definition).await
    }

    /// Sends a message to a trigger.
    pub async fn send_event(
        &self,
        trigger: &str,
        event: &TriggerEvent,
    ) -> Result<TriggerEventResponse, Error> {
        self.send_idempotent(Method::POST, &fill(paths::TRIGGER_EVENTS, &[trigger]), event).await
    }

    /// Deletes a trigger, and returns whether it existed.
    pub async fn delete_trigger(&self, name: &str) -> Result<bool, Error> {
        self.delete_named(paths::TRIGGER, name).await
    }

    pub(super) async fn send_idempotent<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.http
            .fetch(self.http.call(method, path).json(body)?.retry_mode(RetryMode::Always))
            .await
    }

    /// Releases the names of an app that has no workers, and deletes its declared schedules.
    /// Returns false if it did not exist.
    pub async fn forget_app(&self, name: &str) -> Result<bool, Error> {
        self.delete_named(paths::APP, name).await
    }

    async fn delete_named(&self, path: &str, name: &str) -> Result<bool, Error> {
        let call = self.http.call(Method::DELETE, &fill(path, &[name]));
        let response: DeleteResponse =
            self.http.fetch(call.retry_mode(RetryMode::IfNotAccepted)).await?;
        Ok(response.deleted)
    }
}
