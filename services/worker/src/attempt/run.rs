//! A handler's run: where it runs, and what a panic of it means.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use standfast_engine::runtime::crash;
use tokio_util::sync::CancellationToken;

use crate::handlers::{Handler, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport};
use crate::thread_pool::HandlerThreadPool;

/// Where handlers run.
#[derive(Clone)]
pub(crate) enum HandlerExecutor {
    /// Those that may block, on threads of their own: one that does holds nobody up.
    OnThreads(Arc<HandlerThreadPool>),
    /// All within their attempts, on the worker's runtime: for runs that are the same under one
    /// seed.
    Inline,
}

/// Runs the handler so that a panic and an endless one are only its own. One that may block its
/// thread runs apart: heartbeats, and all else that the worker does, share the runtime's few
/// threads. Dropping the future ends the handler where it next waits.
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

/// Gives what the handler reports, or that it did not come to a report.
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
                    let _ = sender.send(ran); // nobody waits for one that overran its time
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
