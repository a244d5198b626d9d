//! Runs the handler for a claim and reports its outcome, driven by the attempt state machine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;
use standfast_attempt::{
    AttemptSettings, ClaimTerms, FailureClass as HandlerFailureClass, HandlerResult, Input,
};
use standfast_attempt_driver::{AttemptDriver, AttemptStep};
use standfast_protocol::claims::{Claim, FailureClass, Outcome};
use standfast_protocol::connection::AttemptId;
use standfast_protocol::results::ErrorDetails;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::DropGuard;

use super::RunningWorker;
use super::context::{Context, ContextBackend};
use super::link::{HeldAttempt, Slot};
use super::report::AttemptReporter;
use super::{declared_effect, functions};
use crate::functions::runtime::StoredOutput;
use crate::handler::{ErasedHandler, HandlerError};

/// A claim and the time at which it was requested.
pub(crate) struct ReceivedClaim {
    pub(crate) claim: Claim,
    pub(crate) requested_at: Instant,
}

/// The maximum retry jitter in thousandths, which keeps attempts from retrying in lockstep.
const JITTER_PERMILLE_MAX: u16 = 250;
/// How long an aborted handler may keep running before that is logged.
const ABORT_WARNING_DELAY: Duration = Duration::from_secs(1);

/// Creates the state machine for a claimed attempt.
pub(super) fn start_driver(claim: &Claim, requested_at: Instant) -> AttemptDriver {
    let terms = ClaimTerms {
        requested_at: Duration::ZERO,
        expires: Duration::from_millis(claim.expires_ms),
        heartbeat: Duration::from_millis(claim.heartbeat_ms),
        attempt_deadline: claim.attempt_deadline_ms.map(Duration::from_millis),
        heartbeat_timeout: claim.heartbeat_timeout_ms.map(Duration::from_millis),
    };
    let random = u16::from(uuid::Uuid::now_v7().as_bytes()[15]);
    let retry_jitter_permille = random.min(JITTER_PERMILLE_MAX);
    let settings = AttemptSettings { retry_jitter_permille, ..AttemptSettings::default() };
    AttemptDriver::new(&terms, settings, Arc::new(move || requested_at.elapsed()))
}

/// Starts renewing a claim immediately, and returns the future that runs and reports its attempt.
/// Without a slot, the attempt is handed back.
///
/// The future returns whether the API knows the outcome, so that a message may be acknowledged.
pub(super) fn start(
    worker: &Arc<RunningWorker>,
    received: ReceivedClaim,
    slot: Option<Slot>,
    cancel_notice: Arc<Notify>,
) -> impl Future<Output = bool> + Send + use<> {
    let held = hold(worker, received, cancel_notice);
    let worker = Arc::clone(worker);
    async move {
        let Some((context, guards)) = held else { return true };
        let _guards = (guards, worker.track_attempt());
        let name = &context.claim().handler;
        let handler =
            worker.handlers.get(name).cloned().or_else(|| functions::handler(&worker, name));
        if handler.is_none() {
            tracing::error!(handler = name, "received a claim for an unregistered handler");
        }
        if handler.is_none() || slot.is_none() || worker.shutdown.drain.is_cancelled() {
            context.driver().handle(Input::Shutdown); // hands the attempt back
        }
        run(&worker, &context, handler.as_ref(), slot).await.is_reported
    }
}

/// Like [`start`], for a call that runs in the slot of its function.
pub(super) fn start_call(
    worker: &Arc<RunningWorker>,
    received: ReceivedClaim,
    handler: ErasedHandler,
    cancel_notice: Arc<Notify>,
) -> impl Future<Output = Option<StoredOutput>> + Send + use<> {
    let held = hold(worker, received, cancel_notice);
    let worker = Arc::clone(worker);
    async move {
        let (context, _guards) = held?;
        run(&worker, &context, Some(&handler), None).await.stored
    }
}

/// Renews a claim until the guards are dropped. Returns `None` if the attempt is already running
/// here, which happens when a store failover has lost its first claim.
fn hold(
    worker: &RunningWorker,
    ReceivedClaim { claim, requested_at }: ReceivedClaim,
    cancel_notice: Arc<Notify>,
) -> Option<(Context, (HeldAttempt, DropGuard))> {
    let id = AttemptId::new(&claim.task, &claim.step, claim.attempt);
    if worker.transport.link.holds(&id) {
        return None;
    }
    let held = worker.transport.link.hold(id, Arc::clone(&cancel_notice));
    let backend = ContextBackend::Api(worker.transport.http.clone());
    let context = Context::new(claim, requested_at, worker.id.clone(), backend);
    let renewed = worker.heartbeats.keep(&context, cancel_notice);
    Some((context, (held, renewed)))
}

struct AttemptEnd {
    is_reported: bool,
    stored: Option<StoredOutput>,
}

async fn run(
    worker: &RunningWorker,
    context: &Context,
    handler: Option<&ErasedHandler>,
    mut slot: Option<Slot>,
) -> AttemptEnd {
    let attempt = context.driver();
    attempt.handle(Input::HandlerReady);
    let mut reporter = AttemptReporter::new(&worker.transport, context);
    let mut is_reported = false;
    while let Some(step) = attempt.next_step().await {
        match step {
            AttemptStep::StartHandler => {
                if let Some(handler) = handler {
                    let handler = worker.wrapped(context, handler);
                    let result = run_or_abandon(context, &handler, &mut slot).await;
                    if context.is_report_skipped() {
                        return AttemptEnd { is_reported: true, stored: None };
                    }
                    attempt.handle(Input::HandlerEnded { result: classify(&result) });
                    if let Err(error) = &result {
                        reporter.error = error_details(error.clone()).await;
                    }
                    reporter.outcome = Some(to_outcome(context, result));
                }
            }
            AttemptStep::Complete(failure) => reporter.complete(failure, slot.as_mut()).await,
            AttemptStep::HandBack => reporter.hand_back(slot.as_mut()).await,
            AttemptStep::End { acknowledge } => is_reported = acknowledge,
        }
    }
    AttemptEnd { is_reported, stored: reporter.stored }
}

async fn error_details(error: HandlerError) -> Option<ErrorDetails> {
    if error.class() == FailureClass::Cancelled {
        return None;
    }
    // Resolving a backtrace reads the program's debug information.
    tokio::task::spawn_blocking(move || error.details()).await.ok()
}

/// Runs the handler until it returns or is abandoned. An abandoned handler takes the slot with it.
async fn run_or_abandon(
    context: &Context,
    handler: &ErasedHandler,
    slot: &mut Option<Slot>,
) -> Result<Value, HandlerError> {
    let input = context.claim().input.clone();
    let call = handler(context.clone(), input);
    let mut running = tokio::spawn(declared_effect::run(context.clone(), call));
    tokio::select! {
        biased;
        ended = &mut running => flatten_result(ended),
        () = context.driver().handler_abandoned() => {
            running.abort();
            tokio::spawn(keep_slot(running, context.clone(), slot.take()));
            let why = "the handler ignored cancellation and was aborted";
            Err(HandlerError::new(FailureClass::Cancelled, why))
        }
    }
}

fn classify(result: &Result<Value, HandlerError>) -> HandlerResult {
    match result {
        Ok(_) => HandlerResult::Succeeded,
        Err(error) => HandlerResult::Failed {
            class: match error.class() {
                FailureClass::Retryable => HandlerFailureClass::Retryable,
                FailureClass::Permanent => HandlerFailureClass::Permanent,
                FailureClass::RateLimited => HandlerFailureClass::RateLimited,
                FailureClass::Timeout => HandlerFailureClass::Timeout,
                FailureClass::Cancelled => HandlerFailureClass::Cancelled,
            },
        },
    }
}

/// An abort takes effect at the handler's next await. Until then it counts against the concurrency.
async fn keep_slot<T>(mut handler: JoinHandle<T>, context: Context, _slot: Option<Slot>) {
    if tokio::time::timeout(ABORT_WARNING_DELAY, &mut handler).await.is_err() {
        let (task, step) = (context.task(), context.step());
        tracing::warn!(task, step, "a cancelled handler is blocking its thread and keeps its slot");
        let _ = handler.await;
    }
}

/// Converts a handler's result to an outcome.
pub(crate) fn to_outcome(context: &Context, ended: Result<Value, HandlerError>) -> Outcome {
    match ended {
        Ok(output) => context.succeeded(output),
        Err(error) => error.into_outcome(context.cost_usd_micros()),
    }
}

/// Converts a failure of the handler's Tokio task to a retryable error.
pub(crate) fn flatten_result(
    ended: Result<Result<Value, HandlerError>, JoinError>,
) -> Result<Value, HandlerError> {
    ended.unwrap_or_else(|error| Err(error.into()))
}
