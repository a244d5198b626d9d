//! The context passed to handlers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use reqwest::Method;
use serde::Serialize;
use serde_json::Value;
use standfast_attempt::Input;
use standfast_attempt_driver::AttemptDriver;
use standfast_protocol::artifacts::ArtifactView;
use standfast_protocol::claims::{AttemptQuery, Claim, HeartbeatResponse, Outcome, ReserveRequest};
use standfast_protocol::headers::OCTETS;
use standfast_protocol::leases::COUNTED_METERS;
use standfast_protocol::paths::{self, fill};
use tokio_util::sync::CancellationToken;

use super::attempt::start_driver;
use super::handler_intent::HandlerIntent;
use super::log_buffer::LogBuffer;
use crate::checked_bytes::{checked, sha256};
use crate::client::query_pairs;
use crate::error::Error;
use crate::handler::{HandlerError, encode};
use crate::http::{HttpClient, RetryMode};
use crate::testing::MockApi;

/// The upload timeout: enough for the largest artifact on a slow connection.
const ARTIFACT_TIMEOUT: Duration = Duration::from_secs(300);

/// A handler's access to its attempt: metadata, logs, artifacts and side effects. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    inner: Arc<ContextInner>,
}

struct ContextInner {
    claim: Claim,
    holder: AttemptQuery,
    backend: ContextBackend,
    attempt: AttemptDriver,
    handler_intent: HandlerIntent,
    log: LogBuffer,
    cost_usd_micros: AtomicU64,
    progress: Mutex<HandlerProgress>,
    is_report_skipped: AtomicBool,
}

/// Where artifacts come from and go to.
pub(crate) enum ContextBackend {
    /// The API that issued the claim.
    Api(HttpClient),
    /// A test without a server.
    Mock(MockApi),
}

#[derive(Default)]
struct HandlerProgress {
    details: Option<String>,
    checkpoint: Option<String>,
    result: Option<Value>,
    artifacts: Vec<String>,
    added_steps: Vec<Value>,
    usage: BTreeMap<String, u64>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context")
            .field("task", &self.inner.claim.task)
            .field("step", &self.inner.claim.step)
            .field("attempt", &self.inner.claim.attempt)
            .finish_non_exhaustive()
    }
}

impl Context {
    /// Creates the context for a claim.
    pub(crate) fn new(
        claim: Claim,
        requested_at: Instant,
        worker: String,
        backend: ContextBackend,
    ) -> Self {
        let inner = ContextInner {
            holder: AttemptQuery { worker, attempt: claim.attempt, epoch: claim.epoch },
            attempt: start_driver(&claim, requested_at),
            claim,
            backend,
            handler_intent: HandlerIntent::default(),
            log: LogBuffer::default(),
            cost_usd_micros: AtomicU64::new(0),
            progress: Mutex::default(),
            is_report_skipped: AtomicBool::new(false),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the task's ID.
    pub fn task(&self) -> &str {
        &self.inner.claim.task
    }

    /// Returns the step's ID.
    pub fn step(&self) -> &str {
        &self.inner.claim.step
    }

    /// Returns the attempt's number.
    pub fn attempt(&self) -> u32 {
        self.inner.claim.attempt
    }

    /// Returns the step's round, starting at 1.
    pub fn round(&self) -> u32 {
        self.inner.claim.round
    }

    /// Returns the failure that triggered this round, or `None` in the first round.
    pub fn failure(&self) -> Option<&Value> {
        self.inner.claim.failure.as_ref()
    }

    /// Returns the trace context to continue.
    pub fn traceparent(&self) -> Option<&str> {
        self.inner.claim.traceparent.as_deref()
    }

    /// Returns an idempotency key shared by all attempts of this step in the current round.
    ///
    /// For an operation that must not be repeated in a later round either, use [`Context::effect`].
    pub fn idempotency_key(&self) -> String {
        format!("{}/{}/{}", self.task(), self.step(), self.round())
    }

    /// Returns a token that is cancelled when the task is cancelled, the attempt times out, the
    /// claim is lost, or the worker shuts down.
    pub fn cancellation(&self) -> &CancellationToken {
        self.inner.attempt.cancellation()
    }

    /// Returns whether the attempt should end.
    pub fn is_cancelled(&self) -> bool {
        self.cancellation().is_cancelled()
    }

    /// Returns whether the claim is known to be valid, so that no other attempt can be running.
    ///
    /// Check this immediately before a side effect that does not use [`Context::effect`], such as
    /// one that the step declares as `idempotent`.
    pub fn holds_claim(&self) -> bool {
        self.inner.attempt.holds_claim()
    }

    /// Appends a line to the attempt's log. Logs are uploaded in the background, and an upload
    /// failure does not fail the attempt.
    pub fn log(&self, line: impl AsRef<str>) {
        self.inner.log.push_line(line.as_ref());
    }

    /// Reports progress and resets the step's `timeout.heartbeat`.
    ///
    /// The details, up to 4 KiB, are shown with the step. If the attempt fails, the next one can
    /// resume from them with [`Context::last_details`]. They are sent with the worker's regular
    /// heartbeats, so this method is cheap to call.
    pub fn heartbeat(&self, details: impl Into<String>) {
        self.progress().details = Some(details.into());
        self.inner.attempt.handle(Input::Progress { details: true });
    }

    /// Returns the last progress reported by the previous attempt in this round, if any.
    pub fn last_details(&self) -> Option<&str> {
        self.inner.claim.last_details.as_deref()
    }

    /// Adds to the attempt's cost, in micro-dollars.
    pub fn add_cost(&self, usd_micros: u64) {
        self.inner.cost_usd_micros.fetch_add(usd_micros, Ordering::Relaxed);
    }

    /// Adds to a usage meter, such as `tokens`. Usage is reported with each heartbeat, and an
    /// attempt that exceeds a lease limit is cancelled.
    ///
    /// # Panics
    ///
    /// Panics if the meter name is invalid, or is one that Standfast tracks, such as `seconds`.
    pub fn add_usage(&self, meter: impl Into<String>, amount: u64) {
        let meter = meter.into();
        let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        assert!(
            meter.starts_with(|first: char| first.is_ascii_alphanumeric())
                && meter.bytes().all(is_part)
                && meter.len() <= 64,
            "invalid meter name {meter:?}: expected a name such as `tokens`"
        );
        assert!(!COUNTED_METERS.contains(&meter.as_str()), "`{meter}` is tracked automatically");
        *self.progress().usage.entry(meter).or_default() += amount;
    }

    /// Reserves budget for an upcoming call, in micro-dollars. Report the actual cost afterwards
    /// with [`Context::add_cost`].
    ///
    /// # Errors
    ///
    /// Fails if the reservation would exceed the task's budget. Do not make the call in that case:
    /// return the error, and the step is retried when budget is available.
    pub async fn reserve_cost(&self, usd_micros: u64) -> Result<(), Error> {
        let cost = dollars(self.cost_usd_micros() + usd_micros);
        self.reserve(BTreeMap::from([("usd".to_owned(), cost)])).await
    }

    /// Like [`Context::reserve_cost`], for a usage meter such as `tokens`.
    pub async fn reserve_usage(&self, meter: &str, amount: u64) -> Result<(), Error> {
        let so_far = self.progress().usage.get(meter).copied().unwrap_or(0);
        self.reserve(BTreeMap::from([(meter.to_owned(), (so_far + amount).into())])).await
    }

    async fn reserve(&self, cost: BTreeMap<String, Value>) -> Result<(), Error> {
        let ContextBackend::Api(http) = &self.inner.backend else { return Ok(()) };
        let AttemptQuery { worker, attempt, epoch } = self.holder().clone();
        let path = fill(paths::RESERVE, &[self.task(), self.step()]);
        let call = http.call(Method::POST, &path);
        let call = call.json(&ReserveRequest { worker, attempt, epoch, cost })?;
        http.fetch::<HeartbeatResponse>(call.retry_mode(RetryMode::Always)).await.map(drop)
    }

    /// Names the checkpoint that is recorded when the attempt succeeds.
    pub fn checkpoint(&self, name: impl Into<String>) {
        self.progress().checkpoint = Some(name.into());
    }

    /// Sets the task's result when the attempt succeeds. A plan's `output` takes precedence.
    #[track_caller]
    pub fn set_result(&self, result: impl Serialize) -> Result<(), HandlerError> {
        self.progress().result = Some(encode("result", result)?);
        Ok(())
    }

    pub(crate) fn result(&self) -> Option<Value> {
        self.progress().result.clone()
    }

    /// Adds a step when the attempt succeeds, if the task's lease allows it. Pass data in the
    /// step's `args`, because templates in `with` are evaluated.
    pub fn add_step(&self, step: Value) {
        self.progress().added_steps.push(step);
    }

    /// Uploads an artifact, replacing any earlier upload with the same name.
    pub async fn artifact(
        &self,
        name: &str,
        bytes: impl Into<Bytes>,
    ) -> Result<ArtifactView, Error> {
        let bytes = bytes.into();
        let view = match &self.inner.backend {
            ContextBackend::Api(http) => {
                let claim = &self.inner.claim;
                let path = fill(paths::CLAIM_ARTIFACT, &[&claim.task, &claim.step, name]);
                let call = http.call(Method::PUT, &path).body(OCTETS, bytes);
                let call = call.query(query_pairs(self.holder())?).retry_mode(RetryMode::Always);
                let call = call.timeout(Some(ARTIFACT_TIMEOUT));
                http.fetch(call).await?
            }
            ContextBackend::Mock(bench) => {
                let view = ArtifactView {
                    step: self.step().to_owned(),
                    name: name.to_owned(),
                    bytes: bytes.len() as u64,
                    sha256: sha256(&bytes),
                    url: String::new(),
                };
                bench.save_artifact(name, bytes);
                view
            }
        };
        let mut notes = self.progress();
        if !notes.artifacts.iter().any(|known| known == name) {
            notes.artifacts.push(name.to_owned());
        }
        Ok(view)
    }

    /// Uploads a file as an artifact.
    pub async fn artifact_file(
        &self,
        name: &str,
        path: impl AsRef<Path>,
    ) -> Result<ArtifactView, Error> {
        let path = path.as_ref();
        let bytes = tokio::fs::read(path)
            .await
            .map_err(|source| Error::File { path: path.display().to_string(), source })?;
        self.artifact(name, bytes).await
    }

    /// Downloads an artifact from one of the step's dependencies and verifies its digest.
    pub async fn input_artifact(&self, step: &str, name: &str) -> Result<Bytes, Error> {
        let mut inputs = self.inner.claim.inputs.iter();
        let input = inputs.find(|input| input.step == step && input.name == name);
        let missing =
            || Error::Setup(format!("read artifact {step}/{name}: no step in `needs` produced it"));
        match &self.inner.backend {
            ContextBackend::Api(http) => {
                let input = input.ok_or_else(missing)?;
                checked(http, &input.url, &input.sha256).await
            }
            ContextBackend::Mock(bench) => bench.input(step, name).ok_or_else(missing),
        }
    }

    /// Returns the attempt's state machine.
    pub(crate) fn driver(&self) -> &AttemptDriver {
        &self.inner.attempt
    }

    /// Notes that the server has already ended the attempt, as when a function is suspended.
    pub(super) fn skip_report(&self) {
        self.inner.is_report_skipped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_report_skipped(&self) -> bool {
        self.inner.is_report_skipped.load(Ordering::Relaxed)
    }

    pub(super) fn handler_intent(&self) -> &HandlerIntent {
        &self.inner.handler_intent
    }

    pub(crate) fn backend(&self) -> &ContextBackend {
        &self.inner.backend
    }

    pub(crate) fn claim(&self) -> &Claim {
        &self.inner.claim
    }

    pub(crate) fn holder(&self) -> &AttemptQuery {
        &self.inner.holder
    }

    pub(crate) fn log_buffer(&self) -> &LogBuffer {
        &self.inner.log
    }

    /// Returns the latest progress, whether or not it has been sent.
    pub(crate) fn details(&self) -> Option<String> {
        self.progress().details.clone()
    }

    /// Returns the usage meters, excluding money.
    pub(crate) fn usage(&self) -> BTreeMap<String, Value> {
        let progress = self.progress();
        progress.usage.iter().map(|(meter, amount)| (meter.clone(), (*amount).into())).collect()
    }

    /// Returns the cumulative cost by meter, or `None` if there is none.
    pub(crate) fn cost_so_far(&self) -> Option<BTreeMap<String, Value>> {
        let (mut cost, usd_micros) = (self.usage(), self.cost_usd_micros());
        if usd_micros > 0 {
            cost.insert("usd".to_owned(), dollars(usd_micros));
        }
        (!cost.is_empty()).then_some(cost)
    }

    pub(crate) fn cost_usd_micros(&self) -> u64 {
        self.inner.cost_usd_micros.load(Ordering::Relaxed)
    }

    /// Builds a successful outcome.
    pub(crate) fn succeeded(&self, output: Value) -> Outcome {
        let notes = self.progress();
        Outcome::Succeeded {
            output,
            artifacts: notes.artifacts.clone(),
            cost_usd_micros: self.cost_usd_micros(),
            checkpoint: notes.checkpoint.clone(),
            then: notes.added_steps.clone(),
        }
    }

    fn progress(&self) -> MutexGuard<'_, HandlerProgress> {
        self.inner.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Formats micro-dollars as an exact decimal amount of dollars.
fn dollars(usd_micros: u64) -> Value {
    format!("{}.{:06}", usd_micros / 1_000_000, usd_micros % 1_000_000).into()
}
