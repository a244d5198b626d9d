//! Requests about attempts that arrive on a worker's connection.

use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_domain::rules::EffectReporter;
use standfast_domain::state::record::Claim;
use standfast_domain::state::view::Attempt;
use standfast_engine::dispatch::claims::ClaimedAttempt;
use standfast_protocol::claims::{HandBackRequest, HeartbeatBody, ReserveRequest};
use standfast_protocol::completions::Completion;
use standfast_protocol::connection::{AttemptId, AttemptRequest};
use standfast_protocol::effects::{IntentRequest, NotAppliedRequest, ReceiptRequest};
use standfast_protocol::functions::{FunctionStatus, SyncRequest};
use standfast_protocol::problem::ProblemKind;
use tokio::sync::Semaphore;

use super::messages::Action;
use super::session::Session;
use crate::middleware::auth::Caller;
use crate::middleware::extract::{PathParams, read_request};
use crate::middleware::problems::ApiError;
use crate::routes::workers::fence::ClaimHolder;
use crate::routes::workers::{claims, effects, fence, functions};

/// Requests of one connection that run concurrently. Beyond that, the connection is not read.
const CONCURRENT_MAX: u32 = 1_024;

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
        let AttemptRequest { id, task, step, name, body, release, .. } = request;
        let number = body["attempt"].as_u64().and_then(|number| number.try_into().ok());
        let request = Request {
            session: self.session.clone(),
            caller: self.caller.clone(),
            path: PathParams::of_step(&task, &step, name),
            attempt: AttemptId::new(task, step, number.unwrap_or(0)),
            id,
            release,
        };
        tokio::spawn(Box::pin(async move {
            request.run(action, body).await;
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
    id: u64,
    release: bool,
}

/// The state of an attempt after a request.
enum Progress {
    Running,
    /// It has ended, and its completion may have claimed another.
    Ended(Option<Box<ClaimedAttempt>>),
}

impl Request {
    async fn run(self, action: Action, body: Value) {
        let progress = match action {
            Action::Complete => self.complete(body).await,
            Action::Sync => Box::pin(self.sync(body)).await,
            Action::Heartbeat => Box::pin(self.heartbeat(body)).await,
            Action::HandBack => Box::pin(self.hand_back(body)).await,
            Action::Intent => Box::pin(self.intend(body)).await,
            Action::Receipt => Box::pin(self.confirm(body)).await,
            Action::NotLanded => Box::pin(self.retract(body)).await,
            Action::Reserve | Action::Headroom => Box::pin(self.reserve(action, body)).await,
        };
        let progress = progress.unwrap_or_else(|error| {
            let is_fenced = error.is(ProblemKind::Fenced);
            self.session.writer.reject(self.id, error);
            if is_fenced { Progress::Ended(None) } else { Progress::Running }
        });
        let continues = match progress {
            Progress::Running => false,
            Progress::Ended(next) => self.session.end(&self.attempt, next).await,
        };
        if self.release && !continues {
            self.session.add_credit(1);
        }
    }

    fn respond(&self, body: impl Serialize, progress: Progress) -> Result<Progress, ApiError> {
        self.session.writer.respond(self.id, body);
        Ok(progress)
    }

    async fn heartbeat(&self, body: Value) -> Result<Progress, ApiError> {
        let beat: HeartbeatBody = read_request(body)?;
        let holder = ClaimHolder::new(&beat.worker, beat.attempt, beat.epoch);
        let (task, at) = self.fence(holder).await?;
        let api = &self.session.api;
        let renewed = claims::renew(api, &self.caller, &self.path, task, at, beat).await?;
        self.respond(renewed, Progress::Running)
    }

    async fn complete(&self, body: Value) -> Result<Progress, ApiError> {
        let completion: Completion = read_request(body)?;
        let holder = ClaimHolder::new(&completion.worker, completion.attempt, completion.epoch);
        let (task, at) = self.fence(holder).await?;
        let (api, caller, path) = (&self.session.api, &self.caller, &self.path);
        match self.session.take_pushed(&self.attempt, self.release) {
            Some(call) if call.is_call => {
                let entry = claims::store_call(api, caller, path, task, at, completion, call);
                self.respond(entry.await?, Progress::Ended(None))
            }
            pushed => {
                let next = claims::store_outcome(api, caller, path, task, at, completion, pushed);
                let next = next.await?.map(Box::new);
                self.respond(json!({}), Progress::Ended(next))
            }
        }
    }

    async fn sync(&self, body: Value) -> Result<Progress, ApiError> {
        let request: SyncRequest = read_request(body)?;
        let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
        let (task, at) = self.fence(holder).await?;
        let (api, context) = (&self.session.api, self.session.function_context(&self.attempt));
        let worker =
            functions::Worker { context: &context, handlers: self.session.call_handlers() };
        let synced =
            functions::execute(api, &self.caller, &self.path, task, at, request, worker).await?;
        for claim in &synced.claims {
            let expects_artifact = claim.artifact.is_some();
            let pushed = claims::PushedClaim { chain: None, expects_artifact, is_call: true };
            self.session
                .adopt(AttemptId::new(&claim.task, &claim.step, claim.attempt), Some(pushed));
        }
        let is_running = synced.status == FunctionStatus::Running;
        self.respond(synced, if is_running { Progress::Running } else { Progress::Ended(None) })
    }

    async fn hand_back(&self, body: Value) -> Result<Progress, ApiError> {
        let request: HandBackRequest = read_request(body)?;
        let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
        let (task, at) = self.fence(holder).await?;
        claims::release(&self.session.api, &self.caller, &self.path, task, at, request.reason)
            .await?;
        self.respond(json!({}), Progress::Ended(None))
    }

    async fn intend(&self, body: Value) -> Result<Progress, ApiError> {
        let request: IntentRequest = read_request(body)?;
        let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
        let (task, at) = self.fence(holder).await?;
        let api = &self.session.api;
        let intended = effects::store_intent(api, &self.caller, &self.path, task, at, request);
        self.respond(intended.await?, Progress::Running)
    }

    async fn confirm(&self, body: Value) -> Result<Progress, ApiError> {
        let request: ReceiptRequest = read_request(body)?;
        let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
        let (task, by) = self.reporter(holder).await?;
        let api = &self.session.api;
        effects::store_receipt(api, &self.caller, &self.path, &task, by, request.receipt).await?;
        self.respond(json!({}), Progress::Running)
    }

    async fn retract(&self, body: Value) -> Result<Progress, ApiError> {
        let request: NotAppliedRequest = read_request(body)?;
        let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
        let (task, by) = self.reporter(holder).await?;
        let api = &self.session.api;
        effects::store_retraction(api, &self.caller, &self.path, &task, by, request.how).await?;
        self.respond(json!({}), Progress::Running)
    }

    async fn reserve(&self, action: Action, body: Value) -> Result<Progress, ApiError> {
        let request: ReserveRequest = read_request(body)?;
        let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
        let (task, at) = self.fence(holder).await?;
        let (api, caller, path) = (&self.session.api, &self.caller, &self.path);
        if action == Action::Headroom {
            let room = claims::reserve_headroom(api, caller, path, task, at, request).await?;
            return self.respond(room, Progress::Running);
        }
        let renewed = claims::reserve_cost(api, caller, path, task, at, request).await?;
        self.respond(renewed, Progress::Running)
    }

    /// Returns true if this session has claimed the attempt, so that no read has to prove it.
    fn is_own(&self, holder: ClaimHolder<'_>) -> bool {
        self.session.touch(&self.attempt)
            && holder.worker == self.session.registration.worker.as_str()
    }

    /// Checks that the caller holds the attempt.
    async fn fence(&self, holder: ClaimHolder<'_>) -> Result<(TaskId, Attempt), ApiError> {
        if self.is_own(holder) {
            return fence::named_attempt(&self.path, holder);
        }
        let (api, attempt) = (&self.session.api, holder.attempt);
        let applies = |claim: &Claim| claim.attempt == attempt;
        Box::pin(fence::fence_by(api, &self.caller, &self.path, holder, applies)).await
    }

    /// Checks that the caller may report the outcome of an effect.
    async fn reporter(
        &self,
        holder: ClaimHolder<'_>,
    ) -> Result<(TaskId, EffectReporter), ApiError> {
        if !self.is_own(holder) {
            return effects::reporter(&self.session.api, &self.caller, &self.path, holder).await;
        }
        let (task, Attempt { step, attempt, epoch, worker }) =
            fence::named_attempt(&self.path, holder)?;
        let name = self.path.name().to_owned();
        Ok((task, EffectReporter { step, name, attempt, epoch, worker }))
    }
}
