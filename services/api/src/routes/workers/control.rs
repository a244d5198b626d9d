//! Word for workers outside that an attempt is to end, as soon as it is known.
//!
//! ```text
//! whoever commits a stop ── control message ──▶ this process ──▶ requests that wait for it
//!                                                                  │ look at the store
//!                                                                  ▼
//!                                        worker: a heartbeat now, and its answer counts
//! ```
//!
//! A message is never believed: it makes a request look. What is lost is found by a look every
//! few seconds, and by the heartbeats at the latest.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::WorkerId;
use standfast_domain::state::view::Attempt;
use standfast_protocol::claims::{ControlQuery, ControlResponse};
use standfast_protocol::paths;
use tokio::time::{Instant, sleep_until};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::workers::fence::found_or_fenced;

/// Requests that may wait for word at once. Each costs a look at the store every few seconds, so
/// that this many cost less than their attempts' heartbeats. Those beyond are told to come back.
pub(crate) const WAITING_MAX: usize = 2_000;
/// The time between two looks while nothing is heard: for messages that were lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until an attempt is cancelled. Returns 409 `fenced` if the claim is lost.
#[utoipa::path(get, path = paths::CONTROL, tag = "claims",
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ControlQuery,
    ),
    responses(
        (status = 200, body = ControlResponse, description = "Whether the attempt should end"),
    ))]
pub(crate) async fn control(
    State(api): State<Api>,
    mut caller: Authorized<required::Work>,
    place: PathParams,
    uri: Uri,
) -> Result<Json<ControlResponse>, ApiError> {
    let query: ControlQuery = extract::query(&uri)?;
    let longest = extract::wait(query.wait_ms)?;
    let (task, step) = (place.task()?, place.step()?);
    let (attempt, epoch) = (query.attempt, query.epoch);
    let worker = WorkerId::new(query.worker)
        .map_err(|_| ApiError::from(CommandRejection::Fenced { step: step.clone(), attempt }))?;
    let at = Attempt { step, attempt, epoch, worker };
    // It listens before it looks, so that nothing falls in between.
    let listener = api.dispatcher().cancel_listener(&task, &at.step, attempt);
    let _permit = match longest.is_zero() {
        true => None,
        false => Some(api.control_waits.try_acquire().map_err(|_| {
            ApiError::too_many("too many control requests are waiting; rely on heartbeats instead")
        })?),
    };
    let until = Instant::now() + longest;
    loop {
        let principal = (!caller.is_admin()).then(|| caller.principal().clone());
        let looked = api.claims().should_stop(&task, &at, principal.as_ref()).await;
        let stop = found_or_fenced(&place, looked)?;
        if stop || Instant::now() >= until {
            return Ok(Json(ControlResponse { stop }));
        }
        tokio::select! {
            () = api.shutdown().cancelled() => return Ok(Json(ControlResponse { stop })),
            () = listener.notify.notified() => {}
            () = sleep_until(until.min(Instant::now() + POLL_INTERVAL)) => {}
        }
        caller.recheck(&api).await?;
    }
}
