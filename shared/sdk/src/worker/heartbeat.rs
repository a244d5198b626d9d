//! Renews claims and uploads logs on a dedicated thread.
//!
//! A handler may block its runtime, so heartbeats and attempt timeouts use their own thread,
//! runtime and connection pool.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use standfast_attempt::{Action, HeartbeatAnswer, Input, ProgressNews};
use standfast_protocol::claims::{
    Claim, HeartbeatBody, HeartbeatResponse, LogAppendQuery, LogAppendResponse,
};
use standfast_protocol::headers::PLAIN_TEXT;
use standfast_protocol::limits::DETAILS_BYTES_MAX;
use standfast_protocol::paths::{self, fill};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::answers::is_fenced;
use super::cancel_poll;
use super::context::Context;
use super::requests::{HEARTBEAT, Transport};
use crate::client::query_pairs;
use crate::error::Error;
use crate::http::HttpClient;

/// The response timeout for one part of a log.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);
/// How long lines are gathered before they are sent.
const LOG_GATHER: Duration = Duration::from_millis(300);

/// The thread. Ends when this is dropped.
pub(crate) struct HeartbeatThread {
    runtime: Handle,
    transport: Transport,
    /// Cancelled on a forced shutdown.
    force_shutdown: CancellationToken,
    _alive: oneshot::Sender<()>,
}

impl HeartbeatThread {
    pub(super) fn start(
        transport: &Transport,
        force_shutdown: CancellationToken,
    ) -> Result<Self, Error> {
        let setup = |error: std::io::Error| Error::Setup(format!("start a thread: {error}"));
        let runtime = Builder::new_current_thread().enable_all().build().map_err(setup)?;
        let handle = runtime.handle().clone();
        let (alive, gone) = oneshot::channel::<()>();
        std::thread::Builder::new()
            .name("standfast-heartbeat".to_owned())
            .spawn(move || drop(runtime.block_on(gone)))
            .map_err(setup)?;
        let http = transport.http.with_own_connections()?;
        let transport = Transport { http, link: Arc::clone(&transport.link) };
        Ok(Self { runtime: handle, transport, force_shutdown, _alive: alive })
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns the connection pool for requests that are made on this thread.
    pub(crate) fn http(&self) -> &HttpClient {
        &self.transport.http
    }

    /// Renews a claim and uploads its log until the guard is dropped. A cancellation notice
    /// triggers an immediate heartbeat.
    pub(crate) fn keep(&self, context: &Context, cancel_notice: Arc<Notify>) -> DropGuard {
        let end = CancellationToken::new();
        let renewer = ClaimRenewer {
            transport: self.transport.clone(),
            context: context.clone(),
            cancel_notice,
            force_shutdown: self.force_shutdown.clone(),
        };
        let kept = end.clone().run_until_cancelled_owned(async move { renewer.run().await });
        self.runtime.spawn(kept);
        let log = send_log_continuously(self.http().clone(), context.clone());
        self.runtime.spawn(end.clone().run_until_cancelled_owned(log));
        end.drop_guard()
    }

    /// Polls for cancellation until the guard is dropped.
    pub(crate) fn listen_for_cancel(
        &self,
        worker: &str,
        claim: &Claim,
        cancel_notice: &Arc<Notify>,
    ) -> DropGuard {
        let end = CancellationToken::new();
        let notice = Arc::clone(cancel_notice);
        let listening = cancel_poll::wait_for_cancel(self.http().clone(), worker, claim, notice);
        self.runtime.spawn(end.clone().run_until_cancelled_owned(listening));
        end.drop_guard()
    }
}

/// Sends one attempt's heartbeats and forwards external events to its state machine. An unavailable
/// API does not end the attempt.
struct ClaimRenewer {
    transport: Transport,
    context: Context,
    cancel_notice: Arc<Notify>,
    force_shutdown: CancellationToken,
}

impl ClaimRenewer {
    async fn run(&self) -> Infallible {
        let attempt = self.context.driver();
        tokio::select! {
            never = attempt.pass_on(&self.cancel_notice, &self.force_shutdown) => never,
            never = self.send_heartbeats() => never,
        }
    }

    async fn send_heartbeats(&self) -> Infallible {
        let heartbeat = |action: &Action| match action {
            Action::SendHeartbeat { progress } => Some(*progress),
            _ => None,
        };
        let mut is_silent = false;
        while let Some(progress) = self.context.driver().next(heartbeat).await {
            let answer = self.renew(progress, &mut is_silent).await;
            self.context.driver().handle(Input::HeartbeatAnswered { answer });
        }
        std::future::pending().await
    }

    async fn renew(&self, progress: ProgressNews, is_silent: &mut bool) -> HeartbeatAnswer {
        let (task, step) = (self.context.task(), self.context.step());
        match send_heartbeat(&self.transport, &self.context, progress).await {
            Ok(HeartbeatResponse { stop, expires_ms }) => {
                *is_silent = false;
                let expires = Duration::from_millis(expires_ms);
                match stop {
                    true => HeartbeatAnswer::EndRequested { expires },
                    false => HeartbeatAnswer::Renewed { expires },
                }
            }
            Err(error) if is_fenced(&error) => {
                tracing::warn!(%error, task, step, "the claim is lost");
                HeartbeatAnswer::Refused
            }
            Err(error) => {
                if !std::mem::replace(is_silent, true) {
                    tracing::warn!(%error, task, step, "failed to send a heartbeat");
                }
                HeartbeatAnswer::Unreachable
            }
        }
    }
}

async fn send_heartbeat(
    transport: &Transport,
    context: &Context,
    progress: ProgressNews,
) -> Result<HeartbeatResponse, Error> {
    let holder = context.holder();
    let mut details = (progress == ProgressNews::Details).then(|| context.details()).flatten();
    // The API keeps no more than this, and would reject a heartbeat that is much larger.
    if let Some(text) = &mut details {
        text.truncate(text.floor_char_boundary(DETAILS_BYTES_MAX));
    }
    let body = HeartbeatBody {
        worker: holder.worker.clone(),
        attempt: holder.attempt,
        epoch: holder.epoch,
        details,
        cost: context.cost_so_far(),
    };
    transport.request(&HEARTBEAT, context, &body, None).await
}

async fn send_log_continuously(http: HttpClient, context: Context) {
    loop {
        context.log_buffer().wait_for_text().await;
        tokio::time::sleep(LOG_GATHER).await;
        if let Err(error) = send_log(&http, &context).await {
            tracing::debug!(%error, "the log will be sent with the next lines");
        }
    }
}

/// Sends all of the log that is not sent yet.
pub(crate) async fn send_log(http: &HttpClient, context: &Context) -> Result<(), Error> {
    let path = fill(paths::CLAIM_LOG, &[context.task(), context.step()]);
    let holder = context.holder();
    let _sender = context.log_buffer().lock_sending().await;
    while let Some((offset, text)) = context.log_buffer().next() {
        let query = LogAppendQuery {
            worker: holder.worker.clone(),
            attempt: holder.attempt,
            epoch: holder.epoch,
            offset,
        };
        let bytes = text.len();
        let call = http.call(Method::POST, &path).query(query_pairs(&query)?);
        let call = call.timeout(Some(LOG_TIMEOUT)).body(PLAIN_TEXT, text);
        http.fetch::<LogAppendResponse>(call).await?;
        context.log_buffer().mark_sent(bytes);
    }
    Ok(())
}
