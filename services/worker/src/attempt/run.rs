//! Runs a handler on its executor, and converts panics to failures.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use standfast_engine::ports::crash;
use tokio_util::sync::CancellationToken;

use crate::handlers::{Handler, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport};
use crate::thread_pool::HandlerThreadPool;

/// Where handlers run.
#[derive(Clone)]
pub(crate) enum HandlerExecutor {
    /// Handlers that may block run on the thread pool, so that they delay nothing else.
    OnThreads(Arc<HandlerThreadPool>),
    /// All handlers run on the worker's runtime, for deterministic simulation.
    Inline,
}

/// Runs a handler so that a panic or a hang affects only its own attempt. A handler that may block
/// runs on the thread pool, because heartbeats and all other work share the runtime's few threads.
/// Dropping the future stops the handler at its next await point.
pub(super) async fn run_handler(
    handler: Arc<dyn Handler>,
    job: HandlerJob,
    run: &HandlerExecutor,
) -> HandlerReport {
    crash::point("handler.before");
    let report = run_to_report(handler, job, run).await;
    crash::point("handler.after");
    report
}

/// Returns the handler's report, or a retryable failure if it produced none.
async fn run_to_report(
    handler: Arc<dyn Handler>,
    job: HandlerJob,
    run: &HandlerExecutor,
) -> HandlerReport {
    let ran = match run {
        HandlerExecutor::OnThreads(pool) if handler.may_block() => {
            let dropped = CancellationToken::new();
            let _end = dropped.clone().drop_guard();
            let (sender, report) = tokio::sync::oneshot::channel();
            let running = async move {
                let running = AssertUnwindSafe(handler.run(job)).catch_unwind();
                if let Some(ran) = dropped.run_until_cancelled(running).await {
                    let _ = sender.send(ran); // the receiver is gone if the handler was abandoned
                }
            };
            if let Err(error) = pool.run(running) {
                let text = format!("failed to start a thread: {error}");
                return HandlerFailure::new(HandlerFailureClass::Retryable, text).into();
            }
            let Ok(ran) = report.await else {
                let text = "the handler exited without a result";
                return HandlerFailure::new(HandlerFailureClass::Retryable, text).into();
            };
            ran
        }
        HandlerExecutor::OnThreads(_) | HandlerExecutor::Inline => {
            AssertUnwindSafe(handler.run(job)).catch_unwind().await
        }
    };
    ran.unwrap_or_else(|panic| {
        let text = panic_text(&*panic);
        HandlerFailure::new(HandlerFailureClass::Retryable, format!("the handler panicked: {text}"))
            .into()
    })
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}
