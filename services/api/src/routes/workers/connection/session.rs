//! The state of one worker connection: its credit, its liveness and the attempts pushed on it.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::plan::definition::HandlerSet;
use standfast_domain::state::record::ClaimRequestId;
use standfast_domain::state::view::Attempt;
use standfast_engine::dispatch::claims::ClaimedAttempt;
use standfast_engine::dispatch::claims::functions::FunctionContext;
use standfast_engine::dispatch::registry::WorkerLoad;
use standfast_engine::dispatch::{
    Assignment, Claimant, ConnectionClaims, FeedSettings, Finished, Worker,
};
use standfast_protocol::connection::{AttemptId, Hello, ServerMessage};
use tokio::sync::{Notify, OnceCell, Semaphore, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::Api;
use crate::middleware::auth::Caller;
use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::ApiError;
use crate::routes::frames::Writer;
use crate::routes::workers::claims::{PushedClaim, claim_view};
use crate::routes::workers::registration::Registration;

/// Steps of one task that a slot runs in a row before other tasks get their turn.
const CHAINED_STEPS_MAX: u32 = 16;
/// The longest interval between pings, well below the idle timeouts of proxies.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Nothing is claimed for a worker that has been silent for this long.
const RESPONSIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The attempt that a completion has claimed, if any.
type Next = Option<Box<ClaimedAttempt>>;

pub(super) struct Session {
    pub api: Api,
    pub writer: Writer,
    pub registration: Registration,
    pub claims: ConnectionClaims,
    /// The attempts that the worker held when it connected.
    pub earlier_attempts: HashSet<AttemptId>,
    pub liveness: watch::Sender<Liveness>,
    claimant: Claimant,
    call_handlers: Arc<HandlerSet>,
    concurrency: u16,
    /// The part of `concurrency` that the worker uses now.
    limit: AtomicU32,
    credit: Arc<Semaphore>,
    has_had_credit: AtomicBool,
    /// Cancelled, with `attempts` locked, once no more claims may be pushed.
    draining: CancellationToken,
    attempts: Mutex<HashMap<AttemptId, OpenAttempt>>,
}

/// What was last received from the worker.
#[derive(Clone, Copy)]
pub(super) struct Liveness {
    pub active_at: Instant,
    pub pongs: u64,
    clock_ms: u64,
}

/// An attempt that the worker is running. Dropping it acknowledges the step's message.
struct OpenAttempt {
    /// Set from when this session claims the attempt until its first completion request.
    pushed: Option<PushedClaim>,
    renewed_at: Instant,
    function: Option<Arc<OnceCell<FunctionContext>>>,
    ended: oneshot::Sender<Next>,
}

impl Session {
    /// Validates and announces a worker, and welcomes it.
    pub async fn open(
        api: Api,
        caller: &Caller,
        hello: Hello,
        writer: Writer,
    ) -> Result<Arc<Self>, ApiError> {
        let concurrency = hello.body.concurrency.filter(|slots| *slots > 0);
        let concurrency =
            concurrency.ok_or_else(|| bad_parameter("/concurrency", "expected at least 1"))?;
        let mut registration = Registration::read(caller, hello.body)?;
        let key_apps = registration.define_functions(&api).await?;
        let claimant = Claimant {
            worker: registration.worker.clone(),
            principal: caller.principal().clone(),
            handlers: Arc::new(registration.handler_set(&key_apps)),
            length: api.settings().claim_length,
        };
        let claims = ConnectionClaims::new(api.engine(), &claimant);
        registration.process.receives_referrals = true;
        registration.process.connection = Some(claims.connection().to_owned());
        let liveness = Liveness { active_at: Instant::now(), pongs: 0, clock_ms: hello.clock_ms };
        let session = Arc::new(Self {
            api,
            writer,
            registration,
            claims,
            earlier_attempts: hello.attempts.into_iter().collect(),
            liveness: watch::Sender::new(liveness),
            call_handlers: Arc::new(HandlerSet::for_calls(claimant.handlers.definitions().clone())),
            claimant,
            concurrency: u16::try_from(concurrency).unwrap_or(u16::MAX),
            limit: concurrency.min(u16::MAX.into()).into(),
            credit: Arc::new(Semaphore::new(0)),
            has_had_credit: AtomicBool::new(false),
            draining: CancellationToken::new(),
            attempts: Mutex::default(),
        });
        session.registration.announce(&session.api, Some(session.load())).await?;
        session.registration.reconcile_schedules(&session.api).await?;
        let ping_ms = session.ping_interval().as_millis() as u64;
        let principal = caller.principal().to_string();
        session.writer.send(&ServerMessage::Welcome { principal, ping_ms });
        session.earlier_attempts.iter().for_each(|id| session.adopt(id.clone(), None));
        Ok(session)
    }

    pub fn feed_settings(&self) -> FeedSettings {
        FeedSettings {
            claimant: self.claimant.clone(),
            concurrency: self.concurrency,
            slots: self.credit.clone(),
            chained_steps_max: CHAINED_STEPS_MAX,
            gauges: Arc::default(),
            stop: self.draining.clone(),
        }
    }

    /// A claim counts from the worker's last pong, so pongs must be much fresher than its length.
    pub fn ping_interval(&self) -> Duration {
        (self.claimant.length.to_std() / 6).min(PING_INTERVAL_MAX)
    }

    /// Returns the occupied slots, including those of handlers that have outlived their attempt.
    pub fn load(&self) -> WorkerLoad {
        let concurrency = self.limit.load(Ordering::Relaxed);
        let running = match self.has_had_credit.load(Ordering::Relaxed) {
            true => (concurrency as usize).saturating_sub(self.credit.available_permits()),
            false => self.earlier_attempts.len(),
        };
        WorkerLoad { concurrency, running: running as u32 }
    }

    pub fn set_limit(&self, slots: u32) {
        self.limit.store(slots.clamp(1, self.concurrency.into()), Ordering::Relaxed);
    }

    pub fn add_credit(&self, slots: u32) {
        let room = usize::from(self.concurrency).saturating_sub(self.credit.available_permits());
        self.credit.add_permits(room.min(slots as usize));
        self.has_had_credit.store(true, Ordering::Relaxed);
    }

    pub fn note_activity(&self) {
        self.liveness.send_modify(|liveness| liveness.active_at = Instant::now());
    }

    pub fn note_pong(&self, clock_ms: u64) {
        self.liveness.send_modify(|it| (it.pongs, it.clock_ms) = (it.pongs + 1, clock_ms));
    }

    /// Returns whether the worker is taking steps on this connection.
    pub fn is_serving(&self) -> bool {
        !self.draining.is_cancelled() && self.liveness.borrow().is_responsive()
    }

    /// Stops pushing claims. None is queued after this returns.
    pub fn drain(&self) {
        let _attempts = self.attempts();
        self.draining.cancel();
    }

    pub fn open_attempts(&self) -> Vec<(TaskId, StepId, u32)> {
        let parse = |id: &AttemptId| {
            Some((TaskId::parse(&id.task).ok()?, StepId::new(&id.step).ok()?, id.attempt))
        };
        self.attempts().keys().filter_map(parse).collect()
    }

    /// Closes the connection. The worker keeps its claims and can report them on any other.
    pub fn close(&self, error: Option<ApiError>) {
        self.attempts().clear();
        self.writer.close(error);
    }

    pub async fn withdraw(&self) {
        let (worker, connection) = (&self.claimant.worker, self.claims.connection());
        if let Err(error) = self.api.registry().disconnect(worker, connection).await {
            tracing::debug!(%worker, %error, "failed to withdraw an announcement; it will expire");
        }
    }

    /// Returns whether this session claimed an attempt, and keeps the attempt from expiring.
    pub fn touch(&self, id: &AttemptId) -> bool {
        self.attempts().get_mut(id).is_some_and(|open| {
            open.renewed_at = Instant::now();
            open.pushed.is_some()
        })
    }

    /// Takes what is known of a pushed claim. It chains only if its slot is released.
    pub fn take_pushed(&self, id: &AttemptId, release: bool) -> Option<PushedClaim> {
        let mut pushed = self.attempts().get_mut(id)?.pushed.take()?;
        pushed.chain.take_if(|_| !release || self.draining.is_cancelled());
        Some(pushed)
    }

    /// Forgets an attempt that has ended. Returns whether its slot continues with `next`.
    pub async fn end(&self, id: &AttemptId, next: Next) -> bool {
        let (open, continues) = (self.attempts().remove(id), next.is_some());
        let unused = match open {
            Some(open) => open.ended.send(next).err().flatten(),
            None => next,
        };
        let Some(unused) = unused else { return continues };
        self.hand_back(&unused.task, unused.at(&self.claimant.worker)).await;
        false
    }

    /// Forgets the attempts that the worker has abandoned or reported over HTTP.
    pub fn expire_attempts(&self) {
        let length = self.claimant.length.to_std();
        self.attempts().retain(|_, open| open.renewed_at.elapsed() < length);
    }

    /// Ends an attempt that the worker never received, without counting it.
    pub async fn hand_back(&self, task: &TaskId, at: Attempt) {
        let reason = "the claim did not reach its worker".to_owned();
        let actor = self.claimant.principal.clone();
        if let Err(error) = self.api.claims().hand_back(task, at, reason, actor).await {
            tracing::debug!(%task, %error, "failed to hand back a claim; it will expire");
        }
    }

    /// Returns the definitions that the worker announced when it connected.
    pub fn call_handlers(&self) -> Arc<HandlerSet> {
        self.call_handlers.clone()
    }

    /// Returns the cache for the context of a function's attempt.
    pub fn function_context(&self, id: &AttemptId) -> Arc<OnceCell<FunctionContext>> {
        let cached = |open: &mut OpenAttempt| open.function.get_or_insert_default().clone();
        self.attempts().get_mut(id).map(cached).unwrap_or_default()
    }

    /// Forwards cancellations for an attempt that a function or an earlier connection claimed.
    pub fn adopt(self: &Arc<Self>, id: AttemptId, pushed: Option<PushedClaim>) {
        let was_disconnected = pushed.is_none();
        let (Ok(task), Ok(step)) = (TaskId::parse(&id.task), StepId::new(&id.step)) else { return };
        let ((ended, end), session) = (oneshot::channel(), self.clone());
        let open = OpenAttempt { pushed, function: None, renewed_at: Instant::now(), ended };
        self.attempts().insert(id.clone(), open);
        tokio::spawn(async move {
            let listener = session.api.dispatcher().cancel_listener(&task, &step, id.attempt);
            if was_disconnected {
                listener.notify.notify_one(); // a notice may have been missed
            }
            session.forward_cancellations(id, &listener.notify, end).await;
        });
    }

    async fn forward_cancellations(
        &self,
        id: AttemptId,
        notice: &Notify,
        mut end: oneshot::Receiver<Next>,
    ) -> Next {
        loop {
            tokio::select! {
                next = &mut end => return next.ok().flatten(),
                () = notice.notified() => self.writer.send(&ServerMessage::Cancel(id.clone())),
            };
        }
    }

    fn push(&self, id: &AttemptId, claim: &ServerMessage, open: OpenAttempt) -> bool {
        let mut attempts = self.attempts();
        let is_sent = !self.draining.is_cancelled() && self.writer.send(claim);
        if is_sent {
            attempts.insert(id.clone(), open);
        }
        is_sent
    }

    fn attempts(&self) -> MutexGuard<'_, HashMap<AttemptId, OpenAttempt>> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Liveness {
    fn is_responsive(&self) -> bool {
        self.active_at.elapsed() < RESPONSIVE_TIMEOUT
    }
}

impl Worker for Session {
    const IS_REMOTE: bool = true;

    fn claim_request(&self) -> ClaimRequestId {
        self.claims.next_request()
    }

    async fn available(&self) {
        let _ = self.liveness.subscribe().wait_for(Liveness::is_responsive).await;
    }

    async fn run(&self, assignment: Assignment<'_>) -> Finished {
        let Assignment { claimed, requested_at, cancel_notice, chain, .. } = assignment;
        let (task, at) = (claimed.task.clone(), claimed.at(&self.claimant.worker));
        let id = AttemptId::new(task.as_str(), at.step.as_str(), at.attempt);
        let pushed = Some(PushedClaim {
            chain,
            is_call: false,
            expects_artifact: claimed.artifact.is_some(),
        });
        // Read the worker's clock first, so that the claim's durations are lower bounds.
        let clock_ms = self.liveness.borrow().clock_ms;
        let now = self.api.engine().now().await.unwrap_or(claimed.started_at);
        let claim = ServerMessage::Claim { claim: Box::new(claim_view(*claimed, now)), clock_ms };
        let (ended, end) = oneshot::channel();
        let open = OpenAttempt { pushed, function: None, renewed_at: Instant::now(), ended };
        if !self.push(&id, &claim, open) {
            Box::pin(self.hand_back(&task, at)).await;
        }
        drop(claim);
        let next = self.forward_cancellations(id, &cancel_notice, end).await;
        // Without a result, the stored claim covers the step: its expiry sends a new message.
        Finished { ack: true, next: next.map(|next| (next, requested_at)) }
    }
}
