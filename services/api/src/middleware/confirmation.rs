//! Withholds the response to a write until a failover cannot lose it. This covers every route that
//! is not listed here, including new ones.

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::problems::ApiError;

/// These store nothing, or only what their sender repeats anyway.
const UNCONFIRMED: [&str; 11] = [
    paths::RESULTS,
    paths::REWIND_PLAN,
    paths::FORK_PLAN,
    paths::REPLAY,
    paths::STOPS_COUNT,
    paths::REWINDS_COUNT,
    paths::PURGES_COUNT,
    paths::SCHEDULE_PREVIEW,
    paths::SESSION,
    paths::SCOPED_TOKENS,
    paths::WORKERS,
];
/// An operator can give up confirmation of these, for throughput.
const SUBMISSIONS: [&str; 8] = [
    paths::TASKS,
    paths::TASK_BATCH,
    paths::TASK_SIGNALS,
    paths::SIGNALS,
    paths::CONVERSATION_MESSAGES,
    paths::SCOPE_MESSAGES,
    paths::TRIGGER_EVENTS,
    paths::HOOK,
];

pub(crate) async fn confirm(
    State(api): State<Api>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let (engine, is_submission) = (api.engine(), SUBMISSIONS.contains(&route));
    if route.starts_with("/v1/") && engine.store_status().is_data_lost {
        engine.require_data().await?;
    }
    // The engine confirms a worker's intents and receipts, on any transport.
    if request.method().is_safe()
        || route.starts_with(paths::CLAIMS)
        || UNCONFIRMED.contains(&route)
        || (is_submission && !engine.confirms_submissions())
    {
        return Ok(next.run(request).await);
    }
    // During an outage, each retry of a request without a key would add another task.
    if is_submission && engine.store_status().unreplicated.is_some() {
        engine.check_replicas().await?;
    }
    let timeline = engine.timeline().await?;
    let response = next.run(request).await;
    // "Already answered" and "not found" can acknowledge an earlier request that is unconfirmed.
    if matches!(response.status().as_u16(), 200..300 | 404 | 409 | 410) {
        engine.confirm(timeline).await?;
    }
    Ok(response)
}
