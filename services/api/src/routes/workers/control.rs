//! The long poll that notifies an HTTP worker of a cancellation.
//!
//! A cancel notice only triggers a read of the store. Polling and heartbeats cover lost notices.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use standfast_protocol::claims::{ControlQuery, ControlResponse};
use standfast_protocol::paths;
use tokio::time::{Instant, sleep_until};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::workers::fence::{ClaimHolder, found_or_fenced, named_attempt};

/// Concurrent control requests. Their polls cost less than the heartbeats of their attempts.
pub(crate) const WAITING_MAX: usize = 2_000;
/// The poll interval that covers lost cancel notices.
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
    path: PathParams,
    uri: Uri,
) -> Result<Json<ControlResponse>, ApiError> {
    let query: ControlQuery = extract::query(&uri)?;
    let longest = extract::wait(query.wait_ms)?;
    let holder = ClaimHolder::new(&query.worker, query.attempt, query.epoch);
    let (task, at) = named_attempt(&path, holder)?;
    // It listens before it looks, so that nothing falls in between.
    let listener = api.dispatcher().cancel_listener(&task, &at.step, at.attempt);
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
        let stop = found_or_fenced(&path, looked)?;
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
