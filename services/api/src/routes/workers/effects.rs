//! Records the intents and outcomes of side effects.
//!
//! An intent requires the claim. An outcome is accepted even after the claim has expired, provided
//! that it comes from the worker, attempt and principal that recorded the intent.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::rules::EffectReporter;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::record::{EffectClass as Class, NotAppliedReason as RecordedReason};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;
use standfast_engine::effects::{
    ClaimedEffect, EffectInstruction, EffectIntentRequest, ReportedEffect,
};
use standfast_engine::queries::attempts::effect_reporter;
use standfast_protocol::claims::EndAttemptResponse;
use standfast_protocol::effects::{
    DeclaredEffect, EffectClass, EffectResult, IntentRequest, IntentResponse, NotAppliedReason,
    NotAppliedRequest, ReceiptRequest,
};
use standfast_protocol::limits::{
    COMPLETE_BYTES_MAX, EFFECT_BYTES_MAX, REQUEST_BYTES_MAX, SEND_TIMEOUT_MS_DEFAULT,
    SEND_TIMEOUT_MS_MAX, SEND_WINDOW_MS_DEFAULT, SEND_WINDOW_MS_MAX, WORDS_BYTES_MAX,
};
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::workers::fence::{
    ClaimHolder, fence, found_or_fenced, named_attempt, step_status,
};

/// Records the intent to perform a side effect. Idempotent.
#[utoipa::path(post, path = paths::EFFECT, tag = "claims", request_body = IntentRequest,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ("name" = String, Path, description = "The side effect's name within the step"),
    ),
    responses(
        (status = 200, body = IntentResponse, description = "Whether to perform the effect"),
    ))]
pub(crate) async fn intend(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<IntentResponse>, ApiError> {
    let request: IntentRequest = extract::json(&headers, body, EFFECT_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    store_intent(&api, &caller, &path, task, at, request).await.map(Json)
}

/// Records the intent of an attempt whose holder has been checked.
pub(crate) async fn store_intent(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: TaskId,
    at: Attempt,
    request: IntentRequest,
) -> Result<IntentResponse, ApiError> {
    let ask = read_intent(path.name(), request)?;
    if caller.identity.ceiling.effects.as_ref().is_some_and(|set| !set.contains(&ask.class)) {
        let detail = format!("your token does not allow `{}` side effects", ask.class);
        return Err(ApiError::forbidden(Permission::Work, detail).with_task(&task));
    }
    let actor = caller.principal().clone();
    let intended = found_or_fenced(path, api.claims().record_intent(&task, at, ask, actor).await)?;
    Ok(match intended {
        EffectInstruction::Send { key } => IntentResponse::Send { key },
        EffectInstruction::AlreadyConfirmed { receipt } => IntentResponse::Kept { receipt },
        EffectInstruction::Check { key } => IntentResponse::Check { key },
        EffectInstruction::AttemptEnded => IntentResponse::Ended,
    })
}

/// Records that a side effect happened.
///
/// Idempotent, and accepted in any state, even after the claim has expired.
#[utoipa::path(post, path = paths::EFFECT_RECEIPT, tag = "claims", request_body = ReceiptRequest,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ("name" = String, Path, description = "The side effect's name within the step"),
    ),
    responses((status = 200, body = EndAttemptResponse, description = "The receipt was stored")))]
pub(crate) async fn receipt(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<EndAttemptResponse>, ApiError> {
    let request: ReceiptRequest = extract::json(&headers, body, COMPLETE_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    let (task, by) = reporter(&api, &caller, &path, holder).await?;
    store_receipt(&api, &caller, &path, &task, by, request.receipt).await?;
    step_status(&api, &task, &path.step()?, request.attempt).await
}

/// Records a receipt whose reporter has been checked.
pub(crate) async fn store_receipt(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: &TaskId,
    by: EffectReporter,
    receipt: Value,
) -> Result<(), ApiError> {
    extract::check_depth(&receipt, "/receipt")?;
    let actor = caller.principal().clone();
    found_or_fenced(path, api.claims().confirm_effect(task, by, receipt, actor).await)
}

/// Records that a side effect did not happen, so that it may be retried.
#[utoipa::path(post, path = paths::EFFECT_NOT_APPLIED, tag = "claims",
    request_body = NotAppliedRequest,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ("name" = String, Path, description = "The side effect's name within the step"),
    ),
    responses((status = 200, body = EndAttemptResponse, description = "The report was stored")))]
pub(crate) async fn not_landed(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<EndAttemptResponse>, ApiError> {
    let request: NotAppliedRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    let (task, by) = reporter(&api, &caller, &path, holder).await?;
    store_retraction(&api, &caller, &path, &task, by, request.how).await?;
    step_status(&api, &task, &path.step()?, request.attempt).await
}

/// Records that an effect did not happen, once its reporter has been checked.
pub(crate) async fn store_retraction(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    task: &TaskId,
    by: EffectReporter,
    how: NotAppliedReason,
) -> Result<(), ApiError> {
    let (how, actor) = (not_applied_reason(how), caller.principal().clone());
    found_or_fenced(path, api.claims().retract_effect(task, by, how, actor).await)
}

/// Checks that the caller may report the outcome of the effect in the path.
pub(crate) async fn reporter(
    api: &Api,
    caller: &Caller,
    path: &PathParams,
    holder: ClaimHolder<'_>,
) -> Result<(TaskId, EffectReporter), ApiError> {
    let (task, at) = named_attempt(path, holder)?;
    let by = effect_reporter(api.engine(), &caller.identity, &task, at, path.name().into()).await?;
    Ok((task, by))
}

/// Validates an intent.
fn read_intent(name: &str, request: IntentRequest) -> Result<EffectIntentRequest, ApiError> {
    if let Some(exact) = &request.request {
        extract::check_depth(exact, "/request")?;
    }
    let words = [(&request.target, "/target"), (&request.says, "/says")];
    for (text, pointer) in words {
        if text.as_ref().is_some_and(|text| text.len() > WORDS_BYTES_MAX) {
            let message = format!("expected at most {WORDS_BYTES_MAX} bytes");
            return Err(bad_parameter(pointer, message));
        }
    }
    let window = request.window_ms.unwrap_or(SEND_WINDOW_MS_DEFAULT);
    let request_timeout = request.request_timeout_ms.unwrap_or(SEND_TIMEOUT_MS_DEFAULT);
    for (ms, ms_max, pointer) in [
        (window, SEND_WINDOW_MS_MAX, "/window_ms"),
        (request_timeout, SEND_TIMEOUT_MS_MAX, "/request_timeout_ms"),
    ] {
        if !(1..=ms_max).contains(&ms) {
            return Err(bad_parameter(pointer, format!("expected 1 to {ms_max}")));
        }
    }
    Ok(EffectIntentRequest {
        name: name.to_owned(),
        class: match request.class {
            EffectClass::Idempotent => Class::Idempotent,
            EffectClass::Checkable => Class::Checkable,
            EffectClass::Irreversible => Class::Irreversible,
        },
        request: request.request,
        window: Span::from_millis(window),
        request_timeout: Span::from_millis(request_timeout),
        target: request.target,
        says: request.says,
    })
}

fn not_applied_reason(how: NotAppliedReason) -> RecordedReason {
    match how {
        NotAppliedReason::NotSent => RecordedReason::NotSent,
        NotAppliedReason::Refused => RecordedReason::Refused,
        NotAppliedReason::Checked => RecordedReason::Checked,
    }
}

/// Parses the outcome of the declared side effect in a failure report.
pub(crate) fn declared_effect_end(end: Option<EffectResult>) -> Result<ReportedEffect, ApiError> {
    Ok(match end {
        None => ReportedEffect::Unknown,
        Some(EffectResult::NotLanded(not_landed)) => {
            ReportedEffect::NotApplied(not_applied_reason(not_landed))
        }
        Some(EffectResult::Landed(receipt)) => {
            extract::check_depth(&receipt, "/outcome/effect/landed")?;
            ReportedEffect::Confirmed(receipt)
        }
    })
}

/// Renders a step's declared side effect, without the check that only built-in handlers run.
pub(crate) fn declared_effect_view(effect: ClaimedEffect) -> Option<DeclaredEffect> {
    let class = match effect.class {
        Class::None => return None,
        Class::Idempotent => EffectClass::Idempotent,
        Class::Checkable => EffectClass::Checkable,
        Class::Irreversible => EffectClass::Irreversible,
    };
    let ClaimedEffect { key, target, says, receipt: kept, .. } = effect;
    Some(DeclaredEffect { class, key, target, says, kept })
}
