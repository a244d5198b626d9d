//! Attempts for workers outside: claim, heartbeat, complete, hand back.

use std::collections::BTreeSet;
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
use standfast_domain::plan::Uses;
use standfast_domain::record::{Claim as StoredClaim, ClaimRequestId, Key, Record};
use standfast_domain::time::Time;
use standfast_engine::EngineError;
use standfast_engine::claims::{ClaimRenewal, ClaimedAttempt, ProgressUpdate, StepClaimRequest};
use standfast_protocol::claims::{
    Claim, ClaimRequest, EndAttemptResponse, HandBackRequest, HeartbeatBody, HeartbeatResponse,
    InputArtifact, ReserveRequest,
};
use standfast_protocol::completions::Completion;
use standfast_protocol::limits::{COMPLETE_BYTES_MAX, REQUEST_BYTES_MAX};
use standfast_protocol::paths::{self, fill};
use standfast_protocol::problem::ProblemKind;
use tokio::sync::broadcast;

use crate::auth::{Authorized, Caller, required};
use crate::change_listener::ChangeListener;
use crate::extract::{self, PathParams};
use crate::fence::{fence, fence_by, found_or_fenced, step_status};
use crate::outcomes::{amounts, report};
use crate::problems::ApiError;
use crate::tasks::check_note;
use crate::workers::{NameValidator, placed};
use crate::{Api, effects, task_records};

/// Ready steps that are read at a time.
const READY_MAX: usize = 500;
/// How often a look reads on where none of them fits: ten thousand steps are some hundred
/// milliseconds of the store's time. What lies beyond comes in the next look at the queue,
/// whoever's it is.
const READY_PAGES_MAX: usize = 20;
/// Claims that one look tries: others may be faster, or a task may be paused.
const CLAIM_ATTEMPTS_MAX: usize = 32;

/// What a worker asks with, checked.
struct ClaimCriteria {
    worker: WorkerId,
    queue: Queue,
    handlers: Arc<BTreeSet<HandlerName>>,
    /// Names the request, if it came with a key.
    request: Option<ClaimRequestId>,
}

/// Claims an attempt; 204 when there is none within the wait. Repeated under the same key, it
/// gives the claim whose answer was lost.
#[utoipa::path(post, path = paths::CLAIMS, tag = "claims", request_body = ClaimRequest,
    params(("Idempotency-Key" = Option<String>, Header, description = "the worker's key")),
    responses((status = 200, body = Claim), (status = 204, description = "nothing to claim")))]
pub(crate) async fn claim(
    State(api): State<Api>,
    mut caller: Authorized<required::Work>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let key = extract::idempotency_key(&headers)?;
    let request: ClaimRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let longest = extract::wait(Some(request.wait_ms))?;
    let mut names = NameValidator::default();
    let worker = names.one("/worker", WorkerId::new(request.worker));
    let queue = names.one("/queue", Queue::new(request.queue));
    let handlers = names.all("/handlers", request.handlers.into_iter().map(HandlerName::new));
    let named = request.step.map(|message| {
        let task = names.one("/step/task", TaskId::parse(&message.task));
        let step = names.one("/step/step", StepId::new(message.step));
        (task, step, message.attempt)
    });
    let (Some(worker), Some(queue)) = (worker, queue) else { return Err(names.into_fail()) };
    names.check()?;
    caller.require_within_ceiling(
        &[("/queue".to_owned(), &queue)],
        &placed("/handlers", &handlers),
    )?;
    let request = key.map(|key| request_id(&worker, &key, named.is_none()));
    let handlers = Arc::new(handlers.into_iter().collect());
    let asking = ClaimCriteria { worker, queue, handlers, request };
    let claimed = match named {
        Some((Some(task), Some(step), attempt)) => {
            claim_named_step(&api, &caller, &asking, (task, step), attempt).await?
        }
        Some(_) => return Err(names.into_fail()),
        None => match claim_again(&api, &caller, &asking).await? {
            Some(claimed) => Some(claimed),
            None => claim_next_step(&api, &mut caller, &asking, longest).await?,
        },
    };
    match claimed {
        Some(claimed) => Ok(Json(claim_view(claimed, api.engine().now().await?)).into_response()),
        None => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

/// Names a request of a worker by its key. The id is of one length and holds no separator.
fn request_id(worker: &WorkerId, key: &str, indexed: bool) -> ClaimRequestId {
    ClaimRequestId { id: digest_hex(&json!([worker.as_str(), key])), indexed }
}

/// Gives the claim that an earlier try of the request has made, if its answer was lost.
async fn claim_again(
    api: &Api,
    caller: &Caller,
    asking: &ClaimCriteria,
) -> Result<Option<ClaimedAttempt>, ApiError> {
    let Some(request) = &asking.request else { return Ok(None) };
    match api.claims().find_claimed(request).await? {
        Some(place) => claim_step(api, caller, asking, place, None).await,
        None => Ok(None),
    }
}

/// Claims the step that a message named, if its queue is one that the worker may take from.
async fn claim_named_step(
    api: &Api,
    caller: &Caller,
    asking: &ClaimCriteria,
    (task, step): (TaskId, StepId),
    attempt: u32,
) -> Result<Option<ClaimedAttempt>, ApiError> {
    if let Some(allowed) = &caller.identity.ceiling.queues {
        let key = Key::Definition(step.clone());
        match task_records::read_task_records(api.engine(), &task, vec![key.clone()])
            .await?
            .remove(&key)
        {
            Some(Record::Definition(found)) if allowed.contains(&found.plan.queue) => {}
            Some(_) | None => return Ok(None),
        }
    }
    claim_step(api, caller, asking, (task, step), Some(attempt)).await
}

/// Claims one step; nothing if it cannot be claimed now, whatever the reason.
async fn claim_step(
    api: &Api,
    caller: &Caller,
    asking: &ClaimCriteria,
    (task, step): (TaskId, StepId),
    attempt: Option<u32>,
) -> Result<Option<ClaimedAttempt>, ApiError> {
    let ask = StepClaimRequest {
        task,
        step,
        attempt,
        worker: asking.worker.clone(),
        principal: caller.principal().clone(),
        length: api.settings().claim_length,
        handlers: Some(asking.handlers.clone()),
        request: asking.request.clone(),
    };
    match api.claims().claim(&ask).await {
        Ok(claimed) => Ok(Some(claimed)),
        Err(EngineError::Refused(refusal)) => {
            tracing::debug!(task = %ask.task, step = %ask.step, %refusal, "not claimed");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Claims the first of some steps that can be claimed.
async fn claim_first(
    api: &Api,
    caller: &Caller,
    asking: &ClaimCriteria,
    steps: impl Iterator<Item = &(TaskId, StepId)>,
) -> Result<Option<ClaimedAttempt>, ApiError> {
    for step in steps {
        if let Some(claimed) = claim_step(api, caller, asking, step.clone(), None).await? {
            return Ok(Some(claimed));
        }
    }
    Ok(None)
}

/// Claims the next ready step that the worker can run, waiting for one. After each wait the
/// worker must still be allowed what it asks for.
async fn claim_next_step(
    api: &Api,
    caller: &mut Authorized<required::Work>,
    asking: &ClaimCriteria,
    longest: Duration,
) -> Result<Option<ClaimedAttempt>, ApiError> {
    let mut wait = match longest.is_zero() {
        true => None,
        false => Some(ChangeListener::begin(api, Some(longest))?),
    };
    let mut left_workers = api.left_workers.subscribe();
    let mut skip = 0;
    loop {
        // Mostly one of the oldest fits and is free: a long queue costs no more than a short one.
        let (oldest, more) =
            api.claims().ready_steps(&asking.queue, "", CLAIM_ATTEMPTS_MAX).await?;
        let oldest = filter_matching(api, asking, oldest).await?;
        if let Some(claimed) = claim_first(api, caller, asking, oldest.iter()).await? {
            return Ok(Some(claimed));
        }
        if more.is_some() {
            // Steps that could not be claimed, such as those of a paused task, must not keep the
            // ones behind them from being tried.
            let ready = find_matching_steps(api, asking).await?;
            skip = skip.max(oldest.len());
            skip = if ready.len() > CLAIM_ATTEMPTS_MAX { skip % ready.len() } else { 0 };
            let tried = ready[skip..].iter().chain(&ready[..skip]).take(CLAIM_ATTEMPTS_MAX);
            if let Some(claimed) = claim_first(api, caller, asking, tried).await? {
                return Ok(Some(claimed));
            }
            skip += CLAIM_ATTEMPTS_MAX;
        }
        let again = match &mut wait {
            Some(wait) => tokio::select! {
                again = wait.next_change(api, None) => again,
                () = has_left(&mut left_workers, &asking.worker) => false,
            },
            None => false,
        };
        if !again {
            return Ok(None);
        }
        caller.recheck(api).await?;
        let handlers = asking.handlers.iter().map(|name| ("/handlers".to_owned(), name));
        let handlers: Vec<(String, &HandlerName)> = handlers.collect();
        caller.require_within_ceiling(&[("/queue".to_owned(), &asking.queue)], &handlers)?;
    }
}

/// Ends when the worker has said that it ends: it would hand back what it got.
async fn has_left(left: &mut broadcast::Receiver<WorkerId>, worker: &WorkerId) {
    loop {
        match left.recv().await {
            Ok(other) if other == *worker => return,
            Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}

/// Lists ready steps of the queue whose handler the worker has, oldest first. Others must not
/// hide them, so it reads on until some fit; a look that ends before goes on with the next one.
async fn find_matching_steps(
    api: &Api,
    asking: &ClaimCriteria,
) -> Result<Vec<(TaskId, StepId)>, ApiError> {
    let mut found = find_matching_from(api, asking, "").await?;
    if let (true, Some(after)) = (found.0.is_empty(), found.1.take()) {
        let after = api.scan_position(&asking.queue).unwrap_or(after);
        found = find_matching_from(api, asking, &after).await?;
        api.save_scan_position(&asking.queue, found.1);
    }
    Ok(found.0)
}

/// Reads page by page until steps fit; gives the place that was reached if there is more.
async fn find_matching_from(
    api: &Api,
    asking: &ClaimCriteria,
    after: &str,
) -> Result<(Vec<(TaskId, StepId)>, Option<String>), ApiError> {
    let mut after = after.to_owned();
    for _ in 0..READY_PAGES_MAX {
        let (ready, next) = api.claims().ready_steps(&asking.queue, &after, READY_MAX).await?;
        let fit = filter_matching(api, asking, ready).await?;
        match next {
            Some(next) if fit.is_empty() => after = next,
            next => return Ok((fit, next)),
        }
    }
    Ok((Vec::new(), Some(after)))
}

async fn filter_matching(
    api: &Api,
    asking: &ClaimCriteria,
    ready: Vec<(TaskId, StepId)>,
) -> Result<Vec<(TaskId, StepId)>, ApiError> {
    let wants: Vec<(TaskId, Vec<Key>)> = ready
        .iter()
        .map(|(task, step)| (task.clone(), vec![Key::Definition(step.clone())]))
        .collect();
    let found = task_records::read_records(api.engine(), &wants).await?;
    let fits = |records: task_records::RecordMap| match records.into_values().next() {
        Some(Record::Definition(definition)) => match &definition.plan.uses {
            Uses::Handler(handler) => asking.handlers.contains(handler),
            _ => false,
        },
        _ => false,
    };
    Ok(ready.into_iter().zip(found).filter_map(|(place, r)| fits(r).then_some(place)).collect())
}

/// Shows a claim, its times as spans from now: a worker's clock may be any.
fn claim_view(claimed: ClaimedAttempt, now: Time) -> Claim {
    let ClaimedAttempt { task, step, .. } = &claimed;
    let inputs = claimed
        .inputs
        .iter()
        .map(|(of, artifact)| InputArtifact {
            step: of.to_string(),
            name: artifact.name.clone(),
            bytes: artifact.bytes,
            sha256: artifact.sha256.clone(),
            url: format!(
                "{}?for={step}",
                fill(paths::ARTIFACT, &[task.as_str(), of.as_str(), &artifact.name])
            ),
        })
        .collect();
    Claim {
        attempt: claimed.attempt,
        epoch: claimed.epoch,
        round: claimed.round,
        handler: claimed.handler.to_string(),
        attempt_deadline_ms: Some(claimed.ends_at.since(now).0),
        heartbeat_ms: claimed.interval.0,
        heartbeat_timeout_ms: claimed.heartbeat.map(|most| most.0),
        expires_ms: claimed.expires_at.since(now).0,
        inputs,
        task: task.to_string(),
        step: step.to_string(),
        input: claimed.with,
        failure: claimed.failure,
        last_details: claimed.last_details,
        artifact: claimed.artifact,
        effect: claimed.effect.and_then(effects::declared_effect_view),
        traceparent: claimed.traceparent,
    }
}

/// Keeps a claim, and says whether the attempt should end.
#[utoipa::path(post, path = paths::HEARTBEAT, tag = "claims", request_body = HeartbeatBody,
    params(
        ("task" = String, Path, description = "the task"),
        ("step" = String, Path, description = "the step"),
    ),
    responses((status = 200, body = HeartbeatResponse)))]
pub(crate) async fn heartbeat(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<HeartbeatResponse>, ApiError> {
    let beat: HeartbeatBody = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = (beat.worker.as_str(), beat.attempt, beat.epoch);
    let (task, at) = fence(&api, &caller, &place, holder).await?;
    let actor = caller.principal().clone();
    // A heartbeat without details is the worker's own; with them, the handler has spoken.
    let cost = beat.cost.map(|cost| amounts(&cost, "/cost")).transpose()?;
    let news = ProgressUpdate { is_alive: beat.details.is_some(), details: beat.details, cost };
    let renewed = found_or_fenced(&place, api.claims().renew(&task, at, news, actor).await)?;
    renewal(&api, &renewed).await
}

/// Reserves what an attempt is about to cost, and keeps its claim. 409 `limit_reached`: the lease
/// of the task has no room for it.
#[utoipa::path(post, path = paths::RESERVE, tag = "claims", request_body = ReserveRequest,
    params(
        ("task" = String, Path, description = "the task"),
        ("step" = String, Path, description = "the step"),
    ),
    responses((status = 200, body = HeartbeatResponse)))]
pub(crate) async fn reserve(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<HeartbeatResponse>, ApiError> {
    let request: ReserveRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = (request.worker.as_str(), request.attempt, request.epoch);
    let (task, at) = fence(&api, &caller, &place, holder).await?;
    let cost = amounts(&request.cost, "/cost")?;
    let actor = caller.principal().clone();
    match found_or_fenced(&place, api.claims().reserve(&task, at, cost, actor).await)? {
        Ok(renewed) => renewal(&api, &renewed).await,
        Err(why) => Err(ApiError::new(ProblemKind::LimitReached, why)),
    }
}

async fn renewal(api: &Api, renewed: &ClaimRenewal) -> Result<Json<HeartbeatResponse>, ApiError> {
    let now = api.engine().now().await?;
    Ok(Json(HeartbeatResponse {
        stop: renewed.should_stop,
        expires_ms: renewed.expires_at.since(now).0,
    }))
}

/// Ends an attempt with its outcome. The same outcome told twice is answered twice.
#[utoipa::path(post, path = paths::COMPLETE, tag = "claims", request_body = Completion,
    params(
        ("task" = String, Path, description = "the task"),
        ("step" = String, Path, description = "the step"),
    ),
    responses((status = 200, body = EndAttemptResponse)))]
pub(crate) async fn complete(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<EndAttemptResponse>, ApiError> {
    let request: Completion = extract::json(&headers, body, COMPLETE_BYTES_MAX).await?;
    let holder = (request.worker.as_str(), request.attempt, request.epoch);
    // Whoever holds a later attempt does not keep an earlier one from telling its cost.
    let of_it = |claim: &StoredClaim| claim.attempt == request.attempt;
    let (task, at) = fence_by(&api, &caller, &place, holder, of_it).await?;
    let report = report(&api, &task, &at, request).await?;
    let (step, attempt) = (at.step.clone(), at.attempt);
    let actor = caller.principal().clone();
    found_or_fenced(&place, api.claims().complete(&task, at, report, actor).await)?;
    step_status(&api, &task, &step, attempt).await
}

/// Ends an attempt without an outcome; it is not charged.
#[utoipa::path(post, path = paths::HAND_BACK, tag = "claims", request_body = HandBackRequest,
    params(
        ("task" = String, Path, description = "the task"),
        ("step" = String, Path, description = "the step"),
    ),
    responses((status = 200, body = EndAttemptResponse)))]
pub(crate) async fn hand_back(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<EndAttemptResponse>, ApiError> {
    let request: HandBackRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = (request.worker.as_str(), request.attempt, request.epoch);
    let (task, at) = fence(&api, &caller, &place, holder).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let why = request.reason.unwrap_or_else(|| "its worker gave it back".to_owned());
    let step = at.step.clone();
    let actor = caller.principal().clone();
    found_or_fenced(&place, api.claims().hand_back(&task, at, why, actor).await)?;
    step_status(&api, &task, &step, request.attempt).await
}
