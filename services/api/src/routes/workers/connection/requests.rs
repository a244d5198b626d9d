//! Requests about attempts that arrive on a worker's connection.

use std::sync::Arc;

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_domain::state::view::Attempt;
use standfast_engine::dispatch::claims::ClaimedAttempt;
use standfast_protocol::claims::{HandBackRequest, HeartbeatBody};
use standfast_protocol::completions::Completion;
use standfast_protocol::connection::{AttemptId, AttemptRequest};
use standfast_protocol::functions::SyncRequest;
use standfast_protocol::problem::ProblemKind;
use tokio::sync::Semaphore;

use super::session::Session;
use crate::middleware::auth::Caller;
use crate::middleware::extract::{PathParams, read_request};
use crate::middleware::problems::ApiError;
use crate::routes::workers::fence::ClaimHolder;
use crate::routes::workers::{claims, fence, functions};

/// Requests of one connection that run concurrently. Beyond that, the connection is not read.
const CONCURRENT_MAX: u32 = 1_024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Heartbeat,
    Complete,
    HandBack,
    Sync,
}

/// Runs the requests of one connection.
pub(super) struct Requests {
    session: Arc<Session>,
    caller: Arc<Caller>,
    running: Arc<Semaphore>,
}

impl Requests {
    pub fn new(session: Arc<Session>, caller: Caller) -> Self {
        let running = Arc::new(Semaphore::new(CONCURRENT_MAX as usize));
        Self { session, caller: Arc::new(caller), running }
    }

    /// Starts a request in a task of its own, so that the requests of a frame share commits.
    pub async fn start(&self, action: Action, request: AttemptRequest) {
        let permit = self.running.clone().acquire_owned().await;
        let AttemptRequest { id, task, step, body, release, .. } = request;
        let number = body["attempt"].as_u64().and_then(|number| number.try_into().ok());
        let request = Request {
            session: self.session.clone(),
            caller: self.caller.clone(),
            path: PathParams::of_step(&task, &step),
            attempt: AttemptId::new(task, step, number.unwrap_or(0)),
            action,
            release,
        };
        tokio::spawn(Box::pin(async move {
            request.run(id, body).await;
            drop(permit);
        }));
    }

    /// Waits for all running requests.
    pub async fn finish(self) {
        let _ = self.running.acquire_many(CONCURRENT_MAX).await;
    }
}

struct Request {
    session: Arc<Session>,
    caller: Arc<Caller>,
    path: PathParams,
    attempt: AttemptId,
    action: Action,
    release: bool,
}

impl Request {
    async fn run(self, id: u64, body: Value) {
        let mut next = None;
        let response = match self.action {
            Action::Heartbeat => Box::pin(self.heartbeat(body)).await,
            Action::HandBack => Box::pin(self.hand_back(body)).await,
            Action::Complete => self.complete(body).await.map(|(response, claimed)| {
                next = claimed.map(Box::new);
                response
            }),
            Action::Sync => Box::pin(self.sync(body)).await,
        };
        let has_ended = match &response {
            Ok(synced) if self.action == Action::Sync => synced["status"] != "running",
            Ok(_) => self.action != Action::Heartbeat,
            Err(error) => error.is(ProblemKind::Fenced),
        };
        self.session.writer.respond(id, response);
        let continues = has_ended && self.session.end(&self.attempt, next).await;
        if self.release && !continues {
            self.session.add_credit(1);
        }
    }

    async fn heartbeat(&self, body: Value) -> Result<Value, ApiError> {
        let beat: HeartbeatBody = read_request(body)?;
        let holder = ClaimHolder::new(&beat.worker, beat.attempt, beat.epoch);
        let (task, at) = self.fence(holder).await?;
        Ok(json!(claims::renew(&self.session.api, &self.caller, &self.path, task, at, beat).await?))
    }

    async fn complete(&self, body: Value) -> Result<(Value, Option<ClaimedAttempt>), ApiError> {
        let completion: Completion = read_request(body)?;
        let holder = ClaimHolder::new(&completion.worker, completion.attempt, completion.epoch);
        let (task, at) = self.fence(holder).await?;
        let pushed = self.session.take_pushed(&self.attempt, self.release);
        let (api, caller, path) = (&self.session.api, &self.caller, &self.path);
        Ok(match pushed {
            Some(call) if call.is_call => {
                (claims::store_call(api, caller, path, task, at, completion, call).await?, None)
            }
            _ => (
                json!({}),
                claims::store_outcome(api, caller, path, task, at, completion, pushed).await?,
            ),
        })
    }

    async fn sync(&self, body: Value) -> Result<Value, ApiError> {
        let request: SyncRequest = read_request(body)?;
        let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
        let (task, at) = self.fence(holder).await?;
        let (api, context) = (&self.session.api, self.session.function_context(&self.attempt));
        let worker =
            functions::Worker { context: &context, definitions: self.session.definitions() };
        let synced =
            functions::execute(api, &self.caller, &self.path, task, at, request, worker).await?;
        for claim in &synced.claims {
            let expects_artifact = claim.artifact.is_some();
            let pushed = claims::PushedClaim { chain: None, expects_artifact, is_call: true };
            self.session
                .adopt(AttemptId::new(&claim.task, &claim.step, claim.attempt), Some(pushed));
        }
        Ok(json!(synced))
    }

    async fn hand_back(&self, body: Value) -> Result<Value, ApiError> {
        let request: HandBackRequest = read_request(body)?;
        let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
        let (task, at) = self.fence(holder).await?;
        claims::release(&self.session.api, &self.caller, &self.path, task, at, request.reason)
            .await?;
        Ok(json!({}))
    }

    /// Checks that the caller holds the attempt. For this session's own claims that needs no read.
    async fn fence(&self, holder: ClaimHolder<'_>) -> Result<(TaskId, Attempt), ApiError> {
        let ClaimHolder { worker, attempt, .. } = holder;
        if self.session.touch(&self.attempt) && worker == self.session.registration.worker.as_str()
        {
            return fence::named_attempt(&self.path, holder);
        }
        let api = &self.session.api;
        fence::fence_by(api, &self.caller, &self.path, holder, |it| it.attempt == attempt).await
    }
}
