//! Claims over HTTP, for workers without a WebSocket connection.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::{HandlerName, Queue, StepId, TaskId, WorkerId};
use standfast_domain::plan::definition::HandlerSet;
use standfast_domain::state::record::ClaimRequestId;
use standfast_engine::EngineError;
use standfast_engine::dispatch::Claimant;
use standfast_engine::dispatch::claims::ClaimedAttempt;
use standfast_engine::queries::attempts::is_queue_allowed;
use standfast_protocol::claims::Claim;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::workers::ClaimPoll;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep_until};

use crate::Api;
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::change_listener::wait_permit;
use crate::routes::workers::claims::claim_view;
use crate::routes::workers::registration::{NameValidator, placed};

/// A validated claim request.
struct Criteria {
    claimant: Claimant,
    queues: Vec<Queue>,
    /// The step and attempt of a message, if the request names one.
    named: Option<((TaskId, StepId), u32)>,
    /// Derived from the idempotency key.
    request: Option<ClaimRequestId>,
}

/// Claims an attempt. A retry with the same idempotency key returns the same claim.
#[utoipa::path(post, path = paths::CLAIMS, tag = "claims", request_body = ClaimPoll,
    params(("Idempotency-Key" = Option<String>, Header, description = "Identifies the request")),
    responses(
        (status = 200, body = Claim, description = "The claimed attempt"),
        (status = 204, description = "No step became available in time"),
    ))]
pub(crate) async fn claim(
    State(api): State<Api>,
    mut caller: Authorized<required::Work>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let key = extract::idempotency_key(&headers)?;
    let request: ClaimPoll = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let wait = extract::wait(Some(request.wait_ms))?;
    let criteria = Criteria::read(&api, &caller, request, key).await?;
    let claimed = match criteria.named.clone() {
        Some((ids, attempt)) => match is_queue_allowed(api.engine(), &caller.identity, &ids).await?
        {
            true => {
                let (task, step) = ids;
                criteria.claim(&api, task, step, Some(attempt)).await?
            }
            false => None,
        },
        None => match criteria.claim_again(&api).await? {
            Some(claimed) => Some(claimed),
            None => criteria.claim_next(&api, &mut caller, wait).await?,
        },
    };
    match claimed {
        Some(claimed) => Ok(Json(claim_view(claimed, api.engine().now().await?)).into_response()),
        None => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

impl Criteria {
    async fn read(
        api: &Api,
        caller: &Caller,
        poll: ClaimPoll,
        key: Option<String>,
    ) -> Result<Self, ApiError> {
        if poll.queue.is_some() != poll.queues.is_empty() {
            return Err(bad_parameter("/queue", "expected either `queue` or a non-empty `queues`"));
        }
        let mut names = NameValidator::default();
        let worker = names.one("/worker", WorkerId::new(poll.worker));
        let queue = poll.queue.and_then(|queue| names.one("/queue", Queue::new(queue)));
        let mut queues = names.all("/queues", poll.queues.into_iter().map(Queue::new));
        let handlers = names.all("/handlers", poll.handlers.into_iter().map(HandlerName::new));
        let named = poll.step.and_then(|message| {
            let task = names.one("/step/task", TaskId::parse(&message.task));
            let step = names.one("/step/step", StepId::new(message.step));
            Some((task.zip(step)?, message.attempt))
        });
        let build = names.build(poll.build);
        let Some(worker) = worker else { return Err(names.into_fail()) };
        names.check()?;
        let mut located = placed("/queues", &queues);
        located.extend(queue.iter().map(|queue| ("/queue".to_owned(), queue)));
        caller.require_within_ceiling(&located, &placed("/handlers", &handlers))?;
        queues.extend(queue);
        api.registry().require_own_handlers(&worker, &queues, &handlers).await?;
        // The digest has a fixed length and contains no index separator.
        let id = key.map(|key| digest_hex(&json!([worker.as_str(), key])));
        let request = id.map(|id| ClaimRequestId { id, indexed: named.is_none() });
        let definitions = api.registry().presented(&worker).await?;
        let handlers = HandlerSet::from_iter(handlers).with_definitions(definitions);
        let claimant = Claimant {
            worker,
            principal: caller.principal().clone(),
            handlers: Arc::new(handlers.with_build(build)),
            length: api.settings().claim_length,
        };
        Ok(Self { claimant, queues, named, request })
    }

    /// Claims one step. Returns `None` if it cannot be claimed now, for any reason.
    async fn claim(
        &self,
        api: &Api,
        task: TaskId,
        step: StepId,
        attempt: Option<u32>,
    ) -> Result<Option<ClaimedAttempt>, ApiError> {
        let request = self.claimant.request(task, step, attempt, self.request.clone());
        match api.claims().claim(&request).await {
            Err(EngineError::Refused(_)) => Ok(None),
            claimed => Ok(Some(claimed?)),
        }
    }

    /// Returns the claim of an earlier try of this request, whose response was lost.
    async fn claim_again(&self, api: &Api) -> Result<Option<ClaimedAttempt>, ApiError> {
        let Some(request) = &self.request else { return Ok(None) };
        match api.claims().find_claimed(request).await? {
            Some((task, step)) => self.claim(api, task, step, None).await,
            None => Ok(None),
        }
    }

    /// Waits for a step and claims it. The caller's permissions are rechecked after each wait.
    async fn claim_next(
        &self,
        api: &Api,
        caller: &mut Authorized<required::Work>,
        wait: Duration,
    ) -> Result<Option<ClaimedAttempt>, ApiError> {
        let _permit = (!wait.is_zero()).then(|| wait_permit(api)).transpose()?;
        let (until, mut left_workers) = (Instant::now() + wait, api.left_workers.subscribe());
        let mut poll = api.dispatcher().poll(&self.claimant, &self.queues);
        loop {
            let claimed = poll.claim(self.request.as_ref()).await?;
            if claimed.is_some() || Instant::now() >= until {
                return Ok(claimed);
            }
            tokio::select! {
                () = poll.changed() => {}
                () = sleep_until(until) => {}
                () = has_left(&mut left_workers, &self.claimant.worker) => return Ok(None),
                () = api.shutdown().cancelled() => return Ok(None),
            }
            caller.recheck(api).await?;
            let handlers = Vec::from_iter(self.claimant.handlers.iter().cloned());
            let queues = placed("/queues", &self.queues);
            caller.require_within_ceiling(&queues, &placed("/handlers", &handlers))?;
        }
    }
}

/// Waits until a worker announces that it is shutting down.
async fn has_left(left: &mut broadcast::Receiver<WorkerId>, worker: &WorkerId) {
    loop {
        match left.recv().await {
            Ok(other) if other == *worker => return,
            Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}
