//! The server that a worker connects to during `standfast check`. It has the part of the worker
//! protocol that a replay needs, and rejects everything else.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use serde_json::{Value, json};
use standfast_domain::commit::batch::trial::TIME_MAX;
use standfast_protocol::claims::{Claim, LogAppendQuery, Outcome};
use standfast_protocol::completions::Completion;
use standfast_protocol::functions::{SyncRequest, SyncResponse};
use standfast_protocol::limits::COMPLETE_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::{Problem, ProblemKind};
use standfast_protocol::workers::{Announcement, ClaimPoll};
use tokio::net::TcpListener;

use crate::middleware::version::{add_version, check_version};

/// How long a poll waits if there is nothing to replay. Short, so that the worker can stop.
const POLL_WAIT: Duration = Duration::from_millis(50);

/// A task ID and a step ID.
pub type FunctionId = (String, String);

/// The functions to replay, and the receiver of the worker's requests.
#[async_trait]
pub trait Replays: Send + Sync {
    /// Records the functions that a worker defines.
    fn add_worker(&self, worker: Announcement);
    /// Returns the claim of the next function that a worker defines, if there is one.
    async fn start_next(&self, worker: &str) -> Option<Claim>;
    /// Answers a request of a function.
    async fn sync(&self, id: &FunctionId, request: SyncRequest) -> SyncResponse;
    /// Records that a function has returned, or raised `error`.
    async fn complete(&self, id: &FunctionId, attempt: u32, error: Option<String>);
}

type Shared = State<Arc<dyn Replays>>;

/// Serves the worker until it is aborted.
pub async fn serve(listener: TcpListener, trials: Arc<dyn Replays>, token: String) {
    let alive = json!({ "stop": false, "expires_ms": TIME_MAX.0 });
    let router = Router::new()
        .route(paths::WORKERS, post(announce))
        .route(paths::CLAIMS, post(claim))
        .route(paths::SYNC, post(sync))
        .route(paths::COMPLETE, post(complete))
        .route(paths::HAND_BACK, post(ended()))
        .route(paths::HEARTBEAT, post(Json(alive)))
        .route(paths::CLAIM_LOG, post(discard_log))
        .route(paths::CONTROL, get(wait_for_cancellation))
        .route(paths::SCHEDULE, put(Json(json!({}))))
        .fallback(async || refuse("`standfast check` runs the worker, and sends nothing"))
        .layer(from_fn(check_version))
        .layer(from_fn_with_state(format!("Bearer {token}"), authenticate))
        .layer(map_response(add_version))
        .layer(DefaultBodyLimit::max(COMPLETE_BYTES_MAX))
        .with_state(trials);
    // It retries failed connections, and never returns.
    let _ = axum::serve(listener, router).await;
}

fn refuse(detail: &str) -> Response {
    (StatusCode::FORBIDDEN, Json(Problem::new(ProblemKind::Forbidden, detail))).into_response()
}

async fn authenticate(State(expected): State<String>, request: Request, next: Next) -> Response {
    match request.headers().get(header::AUTHORIZATION).is_some_and(|sent| *sent == *expected) {
        true => next.run(request).await,
        false => refuse("expected the token that `standfast check` has given the worker"),
    }
}

async fn announce(State(trials): Shared, Json(announcement): Json<Announcement>) -> Json<Value> {
    trials.add_worker(announcement);
    Json(json!({ "principal": "worker:check", "again_ms": 10_000, "websocket": false }))
}

async fn claim(State(trials): Shared, Json(poll): Json<ClaimPoll>) -> Response {
    match trials.start_next(&poll.worker).await {
        Some(claim) => Json(claim).into_response(),
        None => {
            tokio::time::sleep(POLL_WAIT).await;
            StatusCode::NO_CONTENT.into_response()
        }
    }
}

async fn sync(
    State(trials): Shared,
    Path(id): Path<FunctionId>,
    Json(request): Json<SyncRequest>,
) -> Response {
    Json(trials.sync(&id, request).await).into_response()
}

async fn complete(
    State(trials): Shared,
    Path(id): Path<FunctionId>,
    Json(request): Json<Completion>,
) -> Json<Value> {
    let error = match request.outcome {
        Outcome::Succeeded { .. } => None,
        Outcome::Failed { message, .. } => Some(message),
    };
    trials.complete(&id, request.attempt, error).await;
    ended()
}

fn ended() -> Json<Value> {
    Json(json!({ "state": "pending" }))
}

async fn discard_log(Query(query): Query<LogAppendQuery>, text: Bytes) -> Json<Value> {
    Json(json!({ "next_offset": query.offset + text.len() as u64 }))
}

/// Nothing cancels a replay. The worker drops the request when the attempt ends.
async fn wait_for_cancellation() -> Json<Value> {
    tokio::time::sleep(Duration::from_secs(20)).await;
    Json(json!({ "stop": false }))
}
