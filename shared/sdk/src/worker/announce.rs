//! Announces the worker's queues, handlers and load over HTTP.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use standfast_protocol::claims::{AnnounceResponse, AnnouncedHandler};
use standfast_protocol::paths;
use standfast_protocol::workers::Announcement;

use super::RunningWorker;
use crate::backoff::Backoff;
use crate::error::Error;
use crate::http::{Retries, retry_after};

/// The lower bound on the announcement interval.
const ANNOUNCE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Debounces load announcements, because short attempts change the load many times a second.
const LOAD_ANNOUNCE_DELAY: Duration = Duration::from_secs(1);
/// The timeout for withdrawing the announcement.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Announces the worker, with retries. Returns `None` if the worker is shutting down.
pub(crate) async fn announce_first(
    worker: &RunningWorker,
) -> Result<Option<AnnounceResponse>, Error> {
    let http = worker.heartbeats.http();
    let announcing = async {
        let (mut backoff, mut wrong_url) = (Backoff::new(), None);
        loop {
            match announce_once(worker, false).await {
                Err(error) if http.may_be_wrong_url(&error) => {
                    wrong_url.get_or_insert_with(|| Retries::new(http)).pause(error).await?;
                }
                Err(error) if error.is_passing() => {
                    tracing::warn!(%error, "the API is unavailable");
                    tokio::time::sleep(backoff.next_pause(retry_after(&error))).await;
                }
                announced => return announced,
            }
        }
    };
    worker.shutdown.drain.run_until_cancelled(announcing).await.transpose()
}

/// Keeps the worker announced while a future runs.
pub(crate) async fn during<T>(
    worker: &RunningWorker,
    announced: &AnnounceResponse,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    tokio::select! {
        output = &mut work => output,
        () = announce_repeatedly(worker, interval(announced)) => work.await,
    }
}

/// Renews the announcement before it expires, and when the worker becomes full or has room again.
async fn announce_repeatedly(worker: &RunningWorker, mut again: Duration) {
    let mut told_full = false;
    loop {
        tokio::select! {
            () = tokio::time::sleep(again) => {}
            () = wait_for_load_change(worker, told_full) => {}
            () = worker.shutdown.drain.cancelled() => return,
        }
        told_full = worker.is_full();
        match announce_once(worker, false).await {
            Ok(announced) => again = interval(&announced),
            Err(error) if error.is_passing() => {
                tracing::warn!(%error, "the API is unavailable");
                again = ANNOUNCE_INTERVAL_MIN;
            }
            Err(error) => return worker.fail(error),
        }
    }
}

/// Waits until the worker has become full or has room again, and a little longer.
async fn wait_for_load_change(worker: &RunningWorker, told_full: bool) {
    while worker.is_full() == told_full {
        worker.load_changed.notified().await;
    }
    tokio::time::sleep(LOAD_ANNOUNCE_DELAY).await;
}

/// Withdraws the announcement, which also ends the worker's long polls.
pub(crate) async fn announce_leaving(worker: Arc<RunningWorker>) {
    let farewell = tokio::time::timeout(LEAVE_TIMEOUT, announce_once(&worker, true)).await;
    if !matches!(farewell, Ok(Ok(_))) {
        tracing::debug!("failed to withdraw the announcement; it will expire");
    }
}

pub(super) fn announcement(worker: &RunningWorker) -> Announcement {
    let handlers = worker.handler_names().into_iter();
    let mut body = Announcement::default();
    body.worker = worker.id.clone();
    body.build.clone_from(&worker.build);
    body.queues = worker.queues.clone();
    body.handlers = handlers.map(|name| AnnouncedHandler { name }).collect();
    let functions = worker.functions.definitions.values();
    body.functions = functions.map(|it| (it.name.clone(), it.fields.clone())).collect();
    body.steps.clone_from(&worker.functions.step_defaults);
    body.concurrency = Some(u32::try_from(worker.concurrency).unwrap_or(u32::MAX));
    body.running = Some(worker.running());
    (body.host, body.pid) = (host_name(), Some(std::process::id()));
    body
}

#[cfg(unix)]
fn host_name() -> Option<String> {
    rustix::system::uname().nodename().to_str().ok().map(str::to_owned)
}

#[cfg(not(unix))]
fn host_name() -> Option<String> {
    std::env::var("COMPUTERNAME").ok()
}

async fn announce_once(worker: &RunningWorker, leaving: bool) -> Result<AnnounceResponse, Error> {
    let (http, mut body) = (worker.heartbeats.http(), announcement(worker));
    body.leaving = leaving;
    http.fetch(http.call(Method::POST, paths::WORKERS).json(&body)?).await
}

fn interval(announced: &AnnounceResponse) -> Duration {
    Duration::from_millis(announced.again_ms).max(ANNOUNCE_INTERVAL_MIN)
}
