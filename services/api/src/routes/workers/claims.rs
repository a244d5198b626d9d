//! Requests about a claimed attempt: heartbeat, reserve, complete and hand back. The HTTP routes
//! and the workers' connections share them.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde::Serialize;
use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::Claim as StoredClaim;
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Time;
use standfast_engine::dispatch::claims::{
    ChainedClaim, ClaimRenewal, ClaimedAttempt, OutcomeReport, ProgressUpdate,
};
use standfast_protocol::claims::{
    Claim, EndAttemptResponse, HandBackRequest, HeadroomResponse, HeartbeatBody, HeartbeatResponse,
    InputArtifact, ReserveRequest,
};
use standfast_protocol::completions::Completion;
use standfast_protocol::limits::{COMPLETE_BYTES_MAX, REQUEST_BYTES_MAX};
use standfast_protocol::paths::{self, fill};
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::workspaces::ClaimedWorkspace;

use crate::Api;
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract::{self, PathParams, check_note};
use crate::middleware::problems::ApiError;
use crate::routes::workers::effects;
use crate::routes::workers::fence::{ClaimHolder, fence, fence_by, found_or_fenced, step_status};
use crate::routes::workers::outcomes::{amounts, report};

/// Renders a claim. Its times are durations from now, because a worker's clock may be wrong.
pub(crate) fn claim_view(claimed: ClaimedAttempt, now: Time) -> Claim {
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
        encoding: claimed.encoding,
        approved: claimed.is_approved,
        restricts_tools: claimed.restricts_tools,
        tenant: claimed.submitted_by.tenant().map(Into::into),
        user: claimed.submitted_by.user_id(),
        sensitive: claimed.sensitive,
        failure: claimed.failure,
        last_details: claimed.last_details,
        artifact: claimed.artifact,
        effect: claimed.effect.and_then(effects::declared_effect_view),
        traceparent: claimed.traceparent,
        limited: claimed.limited.iter().map(ToString::to_string).collect(),
        workspace: claimed.workspace.map(|head| {
            let mut workspace = ClaimedWorkspace::default();
            workspace.snapshot = head.snapshot;
            workspace
        }),
    }
}

/// Renews a claim, and returns whether the attempt should stop.
#[utoipa::path(post, path = paths::HEARTBEAT, tag = "claims", request_body = HeartbeatBody,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = HeartbeatResponse, description = "The claim was renewed")))]
pub(crate) async fn heartbeat(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<HeartbeatResponse>, ApiError> {
    let beat: HeartbeatBody = extract::report(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&beat.worker, beat.attempt, beat.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    renew(&api, &caller, &path, task, at, beat).await.map(Json)
}

/// Renews the claim of an attempt whose holder has been checked.
pub(crate) async fn renew(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: TaskId,
    at: Attempt,
    beat: HeartbeatBody,
) -> Result<HeartbeatResponse, ApiError> {
    let actor = caller.principal().clone();
    // A heartbeat without details is the worker's own; with them, the handler has spoken.
    let cost = beat.cost.map(|cost| amounts(&cost, "/cost")).transpose()?;
    let news = ProgressUpdate { is_alive: beat.details.is_some(), details: beat.details, cost };
    let renewed = found_or_fenced(path, api.claims().renew(&task, at, news, actor).await)?;
    renewal(api, &renewed).await
}

/// Reserves budget and renews the claim. Returns 409 `limit_reached` if the budget is too low.
#[utoipa::path(post, path = paths::RESERVE, tag = "claims", request_body = ReserveRequest,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = HeartbeatResponse, description = "The cost was reserved")))]
pub(crate) async fn reserve(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<HeartbeatResponse>, ApiError> {
    let request: ReserveRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    reserve_cost(&api, &caller, &path, task, at, request).await.map(Json)
}

/// Reserves budget for an attempt whose holder has been checked.
pub(crate) async fn reserve_cost(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: TaskId,
    at: Attempt,
    request: ReserveRequest,
) -> Result<HeartbeatResponse, ApiError> {
    let cost = amounts(&request.cost, "/cost")?;
    let actor = caller.principal().clone();
    match found_or_fenced(path, api.claims().reserve(&task, at, cost, actor).await)? {
        Ok(renewed) => renewal(api, &renewed).await,
        Err(why) => Err(ApiError::new(ProblemKind::LimitReached, why)),
    }
}

/// Reserves as much of a cost as is free. It is not charged if the worker is lost.
#[utoipa::path(post, path = paths::HEADROOM, tag = "claims", request_body = ReserveRequest,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = HeadroomResponse, description = "The new reservation")))]
pub(crate) async fn headroom(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<HeadroomResponse>, ApiError> {
    let request: ReserveRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    reserve_headroom(&api, &caller, &path, task, at, request).await.map(Json)
}

/// Reserves headroom for an attempt whose holder has been checked.
pub(crate) async fn reserve_headroom(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: TaskId,
    at: Attempt,
    request: ReserveRequest,
) -> Result<HeadroomResponse, ApiError> {
    let most = amounts(&request.cost, "/cost")?;
    let reserved = api.claims().reserve_headroom(&task, at, most, caller.principal().clone()).await;
    let (meters, stop) = found_or_fenced(path, reserved)?;
    let mut response = HeadroomResponse::default();
    response.stop = stop;
    for (meter, room) in meters {
        response.reserved_micros.insert(meter.to_string(), room.reserved);
        response.unspent_micros.insert(meter.to_string(), room.unspent);
    }
    Ok(response)
}

async fn renewal(api: &Api, renewed: &ClaimRenewal) -> Result<HeartbeatResponse, ApiError> {
    let now = api.engine().now().await?;
    Ok(HeartbeatResponse { stop: renewed.should_stop, expires_ms: renewed.expires_at.since(now).0 })
}

/// Completes an attempt with its outcome. Idempotent.
#[utoipa::path(post, path = paths::COMPLETE, tag = "claims", request_body = Completion,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = EndAttemptResponse, description = "The outcome was stored")))]
pub(crate) async fn complete(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<EndAttemptResponse>, ApiError> {
    let request: Completion = extract::report(&headers, body, COMPLETE_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    // Whoever holds a later attempt does not keep an earlier one from telling its cost.
    let of_it = |claim: &StoredClaim| claim.attempt == request.attempt;
    let (task, at) = fence_by(&api, &caller, &path, holder, of_it).await?;
    let (step, attempt) = (at.step.clone(), at.attempt);
    store_outcome(&api, &caller, &path, task.clone(), at, request, None).await?;
    step_status(&api, &task, &step, attempt).await
}

/// What a connection remembers of a claim that it pushed.
pub(crate) struct PushedClaim {
    /// If set, the completion may claim the task's next step in the same commit.
    pub chain: Option<ChainedClaim>,
    /// If false, the completion need not read the step's definition.
    pub expects_artifact: bool,
    /// Whether its function claimed it, and needs its journal position.
    pub is_call: bool,
}

/// Completes an attempt whose holder has been checked, and returns the chained claim, if any.
pub(crate) async fn store_outcome(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: TaskId,
    at: Attempt,
    completion: Completion,
    pushed: Option<PushedClaim>,
) -> Result<Option<ClaimedAttempt>, ApiError> {
    let may_expect_artifact = pushed.as_ref().is_none_or(|pushed| pushed.expects_artifact);
    let report = report(api, &task, &at, completion, may_expect_artifact).await?;
    let (actor, chain) = (caller.principal().clone(), pushed.and_then(|pushed| pushed.chain));
    let stored = api.claims().complete_and_claim_next(&task, at, report, actor, chain).await;
    found_or_fenced(path, stored)
}

/// The response to the completion of a call. It is empty unless the call has succeeded.
#[derive(Serialize)]
pub(crate) struct CallResponse {
    #[serde(flatten)]
    entry: Option<CallEntry>,
}

/// What a function needs of a call's journal entry.
#[derive(Serialize)]
struct CallEntry {
    position: u32,
    at_ms: i64,
    output: Value,
}

/// Completes a call that its function claimed. A success returns the journal entry, so that the
/// function can continue without another request.
pub(crate) async fn store_call(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: TaskId,
    at: Attempt,
    completion: Completion,
    pushed: PushedClaim,
) -> Result<CallResponse, ApiError> {
    let report = report(api, &task, &at, completion, pushed.expects_artifact).await?;
    let output = match &report {
        OutcomeReport::Succeeded { output, .. } => Some(output.clone()),
        OutcomeReport::Failed { .. } => None,
    };
    let stored = api.claims().complete_call(&task, at, report, caller.principal().clone()).await;
    let entry = found_or_fenced(path, stored)?.zip(output);
    let entry = entry.map(|((position, at), output)| CallEntry { position, at_ms: at.0, output });
    Ok(CallResponse { entry })
}

/// Hands an attempt back without counting it against the step's retries.
#[utoipa::path(post, path = paths::HAND_BACK, tag = "claims", request_body = HandBackRequest,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses(
        (status = 200, body = EndAttemptResponse, description = "The attempt was handed back"),
    ))]
pub(crate) async fn hand_back(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<EndAttemptResponse>, ApiError> {
    let request: HandBackRequest = extract::report(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    let step = at.step.clone();
    release(&api, &caller, &path, task.clone(), at, request.reason).await?;
    step_status(&api, &task, &step, request.attempt).await
}

/// Hands back an attempt whose holder has been checked.
pub(crate) async fn release(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: TaskId,
    at: Attempt,
    reason: Option<String>,
) -> Result<(), ApiError> {
    check_note(reason.as_deref(), "/reason")?;
    let reason = reason.unwrap_or_else(|| "handed back by the worker".to_owned());
    let actor = caller.principal().clone();
    found_or_fenced(path, api.claims().hand_back(&task, at, reason, actor).await)
}
