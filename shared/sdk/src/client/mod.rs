//! The HTTP client, with one method per route.

mod agents;
mod background;
mod batches;
mod builds;
mod flow;
mod handle;
mod journal;
mod messages;
mod purges;
mod recovery;
mod result_streams;
mod start;

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde::Serialize;
use standfast_protocol::artifacts::{ArtifactPage, ArtifactView};
use standfast_protocol::bulk_rewinds::{
    CountRewindsRequest, CountRewindsResponse, RewindManyRequest, RewindManyResponse,
};
use standfast_protocol::bulk_stops::{
    CountStopsRequest, CountStopsResponse, StopAttemptRequest, StopAttemptResponse,
    StopManyRequest, StopManyResponse,
};
use standfast_protocol::checkpoints::{CheckpointPage, CheckpointQuery};
use standfast_protocol::children::{ChildPage, ChildQuery};
use standfast_protocol::events::{EventPage, EventQuery};
use standfast_protocol::explain::TaskExplanation;
use standfast_protocol::forks::{ForkPlan, ForkRequest};
use standfast_protocol::headers::IDEMPOTENCY_KEY;
use standfast_protocol::headers::{ACT_AS, REVEAL, TENANT};
use standfast_protocol::holds::{AnswerRequest, AnswerResponse};
use standfast_protocol::leases::{ChangeLeaseRequest, LeaseView};
use standfast_protocol::logs::{LogPage, LogQuery};
use standfast_protocol::paths::{self, fill};
use standfast_protocol::questions::{AnswerBody, InboxPage, InboxQuery, Question};
use standfast_protocol::queues::QueueList;
use standfast_protocol::reports::{ReportPage, ReportTotals};
use standfast_protocol::results::TaskResult;
use standfast_protocol::rewinds::{RewindPlan, RewindQuery, RewindRequest, RewindResponse};
use standfast_protocol::signals::{SignalRequest, SignalResponse, SignalTaskResponse};
use standfast_protocol::steps::{StepPage, StepQuery, StepView};
use standfast_protocol::stops::{Settlement, StopPlan, StopPlanQuery};
use standfast_protocol::taking::{EscalateRequest, StepChangeResponse, TakeRequest};
use standfast_protocol::task_effects::{EffectPage, EffectQuery};
use standfast_protocol::tasks::{AmendRequest, AmendResponse};
use standfast_protocol::tasks::{HandOverRequest, HandOverResponse};
use standfast_protocol::tasks::{PauseRequest, PauseResponse, StopRequest, StopResponse};
use standfast_protocol::tasks::{SubmitRequest, SubmitResponse};
use standfast_protocol::tasks::{TaskPage, TaskQuery, TaskSearch, TaskView};
use standfast_protocol::verify::{RepairReport, VerifyReport};
use standfast_protocol::webhooks::{
    AddWebhookRequest, AddWebhookResponse, RemoveWebhookResponse, RotateWebhookRequest,
    WebhookList, WebhookView,
};
use standfast_protocol::workers::WorkerList;

use self::background::Background;
pub use self::handle::TaskHandle;
pub use self::start::Start;
pub(crate) use self::start::merge;
use crate::checked_bytes::checked;
use crate::error::Error;
use crate::events::EventStream;
use crate::http::{ANSWER_TIMEOUT, HttpClient, RetryMode};

/// The timeout of requests that read many records: repairs and report totals.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// A client of the HTTP API. Clones are cheap and share their connections.
///
/// Idempotent calls, including submissions, are retried while the API is unavailable, up to
/// [`Client::retry_timeout`].
#[derive(Clone, Debug)]
pub struct Client {
    http: HttpClient,
    submissions: Background<batches::Submission>,
    waits: Background<result_streams::Wait>,
}

impl Client {
    /// Creates a client without connecting.
    pub fn new(url: &str, token: impl AsRef<str>) -> Result<Self, Error> {
        HttpClient::new(url, token.as_ref()).map(Self::with_http)
    }

    /// Clients with different settings must not share batches.
    fn with_http(http: HttpClient) -> Self {
        Self { http, submissions: Background::new(), waits: Background::new() }
    }

    /// Sets how long a call or a broken stream is retried. The default is two minutes.
    pub fn retry_timeout(mut self, timeout: Duration) -> Self {
        self.http.set_retry_timeout(timeout);
        Self::with_http(self.http)
    }

    /// Acts as another principal. Only the local token of an embedded installation may do this.
    pub fn acting_as(mut self, principal: &str) -> Result<Self, Error> {
        self.http.set_header(ACT_AS, principal)?;
        Ok(Self::with_http(self.http))
    }

    /// Acts in a tenant. The token needs the role `delegate`.
    pub fn in_tenant(mut self, tenant: &str) -> Result<Self, Error> {
        self.http.set_header(TENANT, tenant)?;
        Ok(Self::with_http(self.http))
    }

    /// Chooses between sensitive values and their masks. By default, only results have the values.
    /// To read them, the token needs the role `auditor`.
    pub fn reveal(mut self, reveals: bool) -> Result<Self, Error> {
        self.http.set_header(REVEAL, &reveals.to_string())?;
        Ok(Self::with_http(self.http))
    }

    /// Submits a plan. Each call creates one task, unless the plan has an `idempotency_key`.
    pub async fn submit(&self, plan: serde_json::Value) -> Result<SubmitResponse, Error> {
        let key = key_for(&plan);
        self.submit_keyed(&SubmitRequest { plan, plan_dir: None }, &key).await
    }

    /// Submits a plan with an idempotency key. The same key and plan return the same task.
    pub async fn submit_keyed(
        &self,
        request: &SubmitRequest,
        key: &str,
    ) -> Result<SubmitResponse, Error> {
        let call = self.http.call(Method::POST, paths::TASKS).json(request)?;
        self.http.fetch(call.header(IDEMPOTENCY_KEY, key)?.retry_mode(RetryMode::Always)).await
    }

    /// Lists tasks.
    pub async fn list(&self, query: &TaskQuery) -> Result<TaskPage, Error> {
        self.http.fetch(self.http.call(Method::GET, paths::TASKS).query(query.to_pairs())).await
    }

    /// Searches tasks by ID, kind, goal and label values.
    pub async fn search(&self, search: &TaskSearch) -> Result<TaskPage, Error> {
        self.http.fetch(self.http.call(Method::GET, paths::TASKS).query(search.to_pairs())).await
    }

    /// Lists the queues with their backlog and recent throughput.
    pub async fn queues(&self) -> Result<QueueList, Error> {
        self.read(paths::QUEUES).await
    }

    /// Lists the workers that are online.
    pub async fn workers(&self) -> Result<WorkerList, Error> {
        self.read(paths::WORKERS).await
    }

    /// Returns one page of outcomes and costs by task kind.
    pub async fn report(&self, query: &TaskQuery) -> Result<ReportPage, Error> {
        self.http.fetch(self.http.call(Method::GET, paths::REPORT).query(query.to_pairs())).await
    }

    /// Returns outcomes and costs for all matching tasks, by kind and in total.
    pub async fn report_totals(&self, query: &TaskQuery) -> Result<ReportTotals, Error> {
        let call = self.http.call(Method::GET, paths::REPORT_TOTALS).query(query.to_pairs());
        self.http.fetch(call.timeout(Some(SCAN_TIMEOUT))).await
    }

    /// Returns a task's budget, permissions and spending.
    pub async fn lease(&self, task: &str) -> Result<LeaseView, Error> {
        self.read(&fill(paths::LEASE, &[task])).await
    }

    /// Returns a task's input, including corrections.
    pub async fn input(&self, task: &str) -> Result<serde_json::Value, Error> {
        self.read(&fill(paths::TASK_INPUT, &[task])).await
    }

    /// Renews, narrows or revokes a task's lease.
    pub async fn change_lease(
        &self,
        task: &str,
        request: &ChangeLeaseRequest,
    ) -> Result<LeaseView, Error> {
        let call = self.http.call(Method::POST, &fill(paths::LEASE, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Returns a task's current state.
    pub async fn get(&self, task: &str) -> Result<TaskView, Error> {
        self.read(&fill(paths::TASK, &[task])).await
    }

    /// Returns a task's result without waiting, so it may be pending. [`TaskHandle::result`] waits.
    pub async fn result(&self, task: &str) -> Result<TaskResult, Error> {
        self.read(&fill(paths::RESULT, &[task])).await
    }

    /// Waits without a timeout for a task to reach a terminal state, then returns it.
    pub async fn wait(&self, task: &str) -> Result<TaskView, Error> {
        let view = self.get(task).await?;
        if view.state.is_ended() {
            return Ok(view);
        }
        let mut events = self.events(task, None);
        while events.next().await?.is_some() {}
        self.get(task).await
    }

    /// Explains a task's status, blockers, next steps and side effects.
    pub async fn explain(&self, task: &str) -> Result<TaskExplanation, Error> {
        self.read(&fill(paths::EXPLAIN, &[task])).await
    }

    /// Lists a task's steps.
    pub async fn steps(&self, task: &str, query: &StepQuery) -> Result<StepPage, Error> {
        let call = self.http.call(Method::GET, &fill(paths::STEPS, &[task]));
        self.http.fetch(call.query(query_pairs(query)?)).await
    }

    /// Returns a step, including its input and output.
    pub async fn step(&self, task: &str, step: &str) -> Result<StepView, Error> {
        self.read(&fill(paths::STEP, &[task, step])).await
    }

    /// Lists a step's child tasks and their results.
    pub async fn children(
        &self,
        task: &str,
        step: &str,
        query: &ChildQuery,
    ) -> Result<ChildPage, Error> {
        let call = self.http.call(Method::GET, &fill(paths::CHILDREN, &[task, step]));
        self.http.fetch(call.query(query_pairs(query)?)).await
    }

    /// Lists a task's checkpoints. One is recorded whenever a step finishes.
    pub async fn checkpoints(
        &self,
        task: &str,
        query: &CheckpointQuery,
    ) -> Result<CheckpointPage, Error> {
        let call = self.http.call(Method::GET, &fill(paths::CHECKPOINTS, &[task]));
        self.http.fetch(call.query(query_pairs(query)?)).await
    }

    /// Lists a task's side effects, including uncertain ones.
    pub async fn effects(&self, task: &str, query: &EffectQuery) -> Result<EffectPage, Error> {
        let call = self.http.call(Method::GET, &fill(paths::TASK_EFFECTS, &[task]));
        self.http.fetch(call.query(query_pairs(query)?)).await
    }

    /// Returns a page of an attempt's log.
    pub async fn log(&self, task: &str, step: &str, query: &LogQuery) -> Result<LogPage, Error> {
        let call = self.http.call(Method::GET, &fill(paths::STEP_LOG, &[task, step]));
        let call = call.timeout(Some(waiting(query.wait_ms)));
        self.http.fetch(call.query(query_pairs(query)?)).await
    }

    /// Returns the whole stored log of a step's latest attempt.
    pub async fn logs(&self, task: &str, step: &str) -> Result<String, Error> {
        let (mut text, mut query) = (String::new(), LogQuery::default());
        loop {
            let page = self.log(task, step, &query).await?;
            text.push_str(&page.text);
            if page.ended || page.text.is_empty() {
                return Ok(text);
            }
            (query.attempt, query.offset) = (Some(page.attempt), Some(page.next_offset));
        }
    }

    /// Returns a page of a task's events.
    pub async fn event_page(&self, task: &str, query: &EventQuery) -> Result<EventPage, Error> {
        let call = self.http.call(Method::GET, &fill(paths::EVENTS, &[task]));
        let call = call.timeout(Some(waiting(query.wait_ms)));
        self.http.fetch(call.query(query_pairs(query)?)).await
    }

    /// Streams a task's events until it finishes, from the start or after a cursor. The stream
    /// resumes automatically after a disconnect.
    pub fn events(&self, task: &str, after: Option<String>) -> EventStream {
        EventStream::new(self.http.clone(), task.to_owned(), after)
    }

    /// Answers a step's hold, or the task's hold if `step` is `None`.
    pub async fn answer(
        &self,
        task: &str,
        step: Option<&str>,
        answer: &AnswerRequest,
    ) -> Result<AnswerResponse, Error> {
        let path = match step {
            Some(step) => fill(paths::STEP_ANSWERS, &[task, step]),
            None => fill(paths::TASK_ANSWERS, &[task]),
        };
        let call = self.http.call(Method::POST, &path).json(answer)?;
        self.http.fetch(call.retry_mode(RetryMode::IfNotAccepted)).await
    }

    /// Like [`Client::answer`], with the digest and value needed for approval and input requests.
    pub async fn respond(
        &self,
        task: &str,
        step: Option<&str>,
        answer: &AnswerBody,
    ) -> Result<AnswerResponse, Error> {
        let path = match step {
            Some(step) => fill(paths::STEP_ANSWERS, &[task, step]),
            None => fill(paths::TASK_ANSWERS, &[task]),
        };
        let call = self.http.call(Method::POST, &path).json(answer)?;
        self.http.fetch(call.retry_mode(RetryMode::IfNotAccepted)).await
    }

    /// Changes a task's goal, deadline or pending step inputs.
    pub async fn amend(&self, task: &str, request: &AmendRequest) -> Result<AmendResponse, Error> {
        let call = self.http.call(Method::POST, &fill(paths::AMEND, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Previews a rewind to a step or checkpoint, or to the failed steps if `to` is `None`.
    pub async fn rewind_plan(&self, task: &str, to: Option<&str>) -> Result<RewindPlan, Error> {
        let query = RewindQuery { to: to.map(str::to_owned) };
        let call = self.http.call(Method::GET, &fill(paths::REWIND, &[task]));
        self.http.fetch(call.query(query_pairs(&query)?).retry_mode(RetryMode::Always)).await
    }

    /// Previews a rewind request. The request's digest is ignored.
    pub async fn rewind_preview(
        &self,
        task: &str,
        request: &RewindRequest,
    ) -> Result<RewindPlan, Error> {
        let call =
            self.http.call(Method::POST, &fill(paths::REWIND_PLAN, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Rewinds a task, rerunning the selected steps and their dependents. Idempotent.
    pub async fn rewind(
        &self,
        task: &str,
        request: &RewindRequest,
    ) -> Result<RewindResponse, Error> {
        let call = self.http.call(Method::POST, &fill(paths::REWIND, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Returns one page of a bulk rewind preview.
    pub async fn count_rewinds(
        &self,
        request: &CountRewindsRequest,
    ) -> Result<CountRewindsResponse, Error> {
        let call = self.http.call(Method::POST, paths::REWINDS_COUNT).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Rewinds one page of matching tasks with failed steps. Repeat with `next_cursor` until it is
    /// `None`.
    pub async fn rewind_many(
        &self,
        request: &RewindManyRequest,
    ) -> Result<RewindManyResponse, Error> {
        let call = self.http.call(Method::POST, paths::REWINDS).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Previews a fork.
    pub async fn fork_plan(&self, task: &str, request: &ForkRequest) -> Result<ForkPlan, Error> {
        let call = self.http.call(Method::POST, &fill(paths::FORK_PLAN, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Creates a new task that continues from a checkpoint of an existing one.
    pub async fn fork(&self, task: &str, request: &ForkRequest) -> Result<SubmitResponse, Error> {
        self.fork_keyed(task, request, &new_key()).await
    }

    /// Forks a task with an idempotency key. The same key and request return the same fork.
    pub async fn fork_keyed(
        &self,
        task: &str,
        request: &ForkRequest,
        key: &str,
    ) -> Result<SubmitResponse, Error> {
        let call = self.http.call(Method::POST, &fill(paths::FORKS, &[task])).json(request)?;
        self.http.fetch(call.header(IDEMPOTENCY_KEY, key)?.retry_mode(RetryMode::Always)).await
    }

    /// Takes over a step to perform it manually. Idempotent.
    pub async fn take(
        &self,
        task: &str,
        step: &str,
        request: &TakeRequest,
    ) -> Result<StepChangeResponse, Error> {
        let path = fill(paths::TAKE, &[task, step]);
        let call = self.http.call(Method::POST, &path).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Adds an approver to a step. Idempotent.
    pub async fn escalate(
        &self,
        task: &str,
        step: &str,
        request: &EscalateRequest,
    ) -> Result<StepChangeResponse, Error> {
        let path = fill(paths::ESCALATE, &[task, step]);
        let call = self.http.call(Method::POST, &path).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Returns a step's approval or input request.
    pub async fn question(&self, task: &str, step: &str) -> Result<Question, Error> {
        self.read(&fill(paths::QUESTION, &[task, step])).await
    }

    /// Lists the holds that the caller can answer, oldest first.
    pub async fn inbox(&self, query: &InboxQuery) -> Result<InboxPage, Error> {
        let call = self.http.call(Method::GET, paths::INBOX).query(query_pairs(query)?);
        self.http.fetch(call).await
    }

    /// Sends a signal to one task, which keeps it until a step waits for it. Idempotent if the
    /// signal has an ID.
    pub async fn signal(
        &self,
        task: &str,
        signal: &SignalRequest,
    ) -> Result<SignalTaskResponse, Error> {
        let path = fill(paths::TASK_SIGNALS, &[task]);
        let call = self.http.call(Method::POST, &path).json(signal)?;
        let retry = if signal.id.is_some() { RetryMode::Always } else { RetryMode::IfNotAccepted };
        self.http.fetch(call.retry_mode(retry)).await
    }

    /// Sends a signal to all tasks currently waiting for it.
    pub async fn signal_all(&self, signal: &SignalRequest) -> Result<SignalResponse, Error> {
        let call = self.http.call(Method::POST, paths::SIGNALS).json(signal)?;
        self.http.fetch(call.retry_mode(RetryMode::IfNotAccepted)).await
    }

    /// Cancels a task. Idempotent.
    pub async fn stop(&self, task: &str, request: &StopRequest) -> Result<StopResponse, Error> {
        let call = self.http.call(Method::POST, &fill(paths::STOP, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Previews a cancellation.
    pub async fn stop_plan(&self, task: &str, query: &StopPlanQuery) -> Result<StopPlan, Error> {
        let call = self.http.call(Method::GET, &fill(paths::STOP_PLAN, &[task]));
        self.http.fetch(call.query(query_pairs(query)?)).await
    }

    /// Returns the report of a finished or ongoing cancellation.
    pub async fn settlement(&self, task: &str) -> Result<Settlement, Error> {
        self.read(&fill(paths::SETTLEMENT, &[task])).await
    }

    /// Returns one page of a bulk cancellation preview.
    pub async fn count_stops(
        &self,
        request: &CountStopsRequest,
    ) -> Result<CountStopsResponse, Error> {
        let call = self.http.call(Method::POST, paths::STOPS_COUNT).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Cancels one page of matching tasks. Repeat with `next_cursor` until it is `None`.
    pub async fn stop_many(&self, request: &StopManyRequest) -> Result<StopManyResponse, Error> {
        let call = self.http.call(Method::POST, paths::STOPS).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Cancels one attempt so that another starts, without using up a retry. Idempotent.
    pub async fn stop_attempt(
        &self,
        task: &str,
        step: &str,
        attempt: u32,
        request: &StopAttemptRequest,
    ) -> Result<StopAttemptResponse, Error> {
        let path = fill(paths::ATTEMPT_STOP, &[task, step, &attempt.to_string()]);
        let call = self.http.call(Method::POST, &path).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Pauses a task. Idempotent.
    pub async fn pause(&self, task: &str, request: &PauseRequest) -> Result<PauseResponse, Error> {
        let call = self.http.call(Method::POST, &fill(paths::PAUSE, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Resumes a paused task. Idempotent.
    pub async fn resume(&self, task: &str, request: &PauseRequest) -> Result<PauseResponse, Error> {
        let call = self.http.call(Method::POST, &fill(paths::RESUME, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Transfers a task to another owner. Idempotent.
    pub async fn hand_over(
        &self,
        task: &str,
        request: &HandOverRequest,
    ) -> Result<HandOverResponse, Error> {
        let call = self.http.call(Method::POST, &fill(paths::HAND_OVER, &[task])).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Lists the webhooks.
    pub async fn webhooks(&self) -> Result<WebhookList, Error> {
        self.read(paths::WEBHOOKS).await
    }

    /// Creates a webhook. The signing secret is returned only in this response.
    pub async fn add_webhook(
        &self,
        request: &AddWebhookRequest,
    ) -> Result<AddWebhookResponse, Error> {
        let call = self.http.call(Method::POST, paths::WEBHOOKS).json(request)?;
        self.http.fetch(call.retry_mode(RetryMode::IfNotAccepted)).await
    }

    /// Enables a disabled webhook.
    pub async fn enable_webhook(&self, name: &str) -> Result<WebhookView, Error> {
        let call = self.http.call(Method::POST, &fill(paths::WEBHOOK_ENABLE, &[name]));
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }

    /// Replaces a webhook's signing secret. The new one is returned only in this response.
    pub async fn rotate_webhook(
        &self,
        name: &str,
        request: &RotateWebhookRequest,
    ) -> Result<AddWebhookResponse, Error> {
        let call = self.http.call(Method::POST, &fill(paths::WEBHOOK_ROTATE, &[name]));
        self.http.fetch(call.json(request)?.retry_mode(RetryMode::IfNotAccepted)).await
    }

    /// Removes a webhook.
    pub async fn remove_webhook(&self, name: &str) -> Result<RemoveWebhookResponse, Error> {
        let call = self.http.call(Method::DELETE, &fill(paths::WEBHOOK, &[name]));
        self.http.fetch(call.retry_mode(RetryMode::IfNotAccepted)).await
    }

    /// Lists a task's artifacts.
    pub async fn artifacts(&self, task: &str) -> Result<ArtifactPage, Error> {
        self.read(&fill(paths::ARTIFACTS, &[task])).await
    }

    /// Downloads an artifact and verifies its digest.
    pub async fn artifact(&self, task: &str, artifact: &ArtifactView) -> Result<Bytes, Error> {
        let path = fill(paths::ARTIFACT, &[task, &artifact.step, &artifact.name]);
        checked(&self.http, &path, &artifact.sha256).await
    }

    /// Checks a task's history against its records.
    pub async fn verify(&self, task: &str) -> Result<VerifyReport, Error> {
        self.read(&fill(paths::VERIFY, &[task])).await
    }

    /// Rebuilds a task's corrupt records from its history. Idempotent.
    pub async fn repair(&self, task: &str) -> Result<RepairReport, Error> {
        let call = self.http.call(Method::POST, &fill(paths::REPAIR, &[task]));
        let call = call.timeout(Some(SCAN_TIMEOUT)).retry_mode(RetryMode::IfNotAccepted);
        self.http.fetch(call).await
    }

    async fn read<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.http.fetch(self.http.call(Method::GET, path)).await
    }
}

/// Returns the plan's own idempotency key, which a request must not contradict, or a new one.
pub(crate) fn key_for(plan: &serde_json::Value) -> String {
    plan["idempotency_key"].as_str().map_or_else(new_key, str::to_owned)
}

/// Returns a unique key.
pub(crate) fn new_key() -> String {
    uuid::Uuid::now_v7().to_string()
}

/// Returns the request timeout for a long poll.
pub(crate) fn waiting(wait_ms: Option<u64>) -> Duration {
    ANSWER_TIMEOUT + Duration::from_millis(wait_ms.unwrap_or(0))
}

/// Converts a flat struct to query parameters.
pub(crate) fn query_pairs(query: &impl Serialize) -> Result<Vec<(String, String)>, Error> {
    let fields: std::collections::BTreeMap<String, serde_json::Value> =
        serde_json::from_value(serde_json::to_value(query)?)?;
    let text = |value| match value {
        serde_json::Value::String(text) => text,
        other => other.to_string(),
    };
    Ok(fields.into_iter().map(|(name, value)| (name, text(value))).collect())
}
