//! Adds, lists, enables, rotates and removes webhooks.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use standfast_domain::ids::StepId;
use standfast_domain::state::notification::Occurrence;
use standfast_domain::time::{Span, Time};
use standfast_engine::installation::webhooks::{
    OLD_KEYS_MAX, OVERLAP_DEFAULT, OVERLAP_MAX, RotationError, WEBHOOKS_MAX, Webhook,
    WebhookConflict,
};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::webhooks::{
    AddWebhookRequest, AddWebhookResponse, RemoveWebhookResponse, RotateWebhookRequest,
    WebhookList, WebhookView,
};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::views::text::{names, plain};

/// The prefix that lets people and secret scanners recognise a signing key.
const SECRET_PREFIX: &str = "whsec_";

/// Lists the webhooks.
#[utoipa::path(get, path = paths::WEBHOOKS, tag = "webhooks",
    responses((status = 200, body = WebhookList, description = "The webhooks")))]
pub(crate) async fn list(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
) -> Result<Json<WebhookList>, ApiError> {
    let (all, now) = (api.engine().webhooks().await?, api.engine().now().await?);
    Ok(Json(WebhookList { webhooks: all.iter().map(|webhook| view(webhook, now)).collect() }))
}

/// Adds a webhook. Its signing key is returned only once.
#[utoipa::path(post, path = paths::WEBHOOKS, tag = "webhooks", request_body = AddWebhookRequest,
    responses(
        (status = 200, body = AddWebhookResponse, description = "The webhook and its signing key"),
    ))]
pub(crate) async fn add(
    State(api): State<Api>,
    caller: Authorized<required::Administer>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AddWebhookResponse>, ApiError> {
    let request: AddWebhookRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    StepId::new(&request.name).map_err(|fault| bad_parameter("/name", fault.to_string()))?;
    check_url(&request.url)?;
    let webhook = Webhook {
        events: events(&request.events)?,
        name: request.name,
        url: request.url,
        created_by: caller.principal().clone(),
        created_at: api.engine().now().await?,
        secret: api.engine().new_webhook_secret(),
        old_keys: Vec::new(),
        failing: None,
        disabled: false,
    };
    let refused = |detail: String| ApiError::new(ProblemKind::NotApplicable, detail);
    match api.engine().add_webhook(&webhook).await? {
        Ok(()) => {}
        Err(WebhookConflict::NameTaken) => {
            return Err(refused(format!("webhook `{}` already exists", webhook.name)));
        }
        Err(WebhookConflict::TooMany) => {
            return Err(refused(format!(
                "the limit of {WEBHOOKS_MAX} webhooks is reached; remove one first"
            )));
        }
    }
    Ok(Json(with_secret(&webhook, webhook.created_at)))
}

/// Replaces a webhook's signing key. During the overlap, requests carry a signature for each key.
#[utoipa::path(post, path = paths::WEBHOOK_ROTATE, tag = "webhooks",
    params(("name" = String, Path, description = "The webhook name")),
    request_body = RotateWebhookRequest,
    responses(
        (status = 200, body = AddWebhookResponse, description = "The webhook and its new key"),
    ))]
pub(crate) async fn rotate(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AddWebhookResponse>, ApiError> {
    let request: RotateWebhookRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let overlap = request.overlap_ms.map_or(OVERLAP_DEFAULT, Span::from_millis);
    if overlap > OVERLAP_MAX {
        let expected = format!("expected at most {} ({OVERLAP_MAX})", OVERLAP_MAX.0);
        return Err(bad_parameter("/overlap_ms", expected));
    }
    match api.engine().rotate_webhook(place.name(), overlap).await? {
        Ok(webhook) => Ok(Json(with_secret(&webhook, api.engine().now().await?))),
        Err(RotationError::NotFound) => Err(not_found(place.name())),
        Err(RotationError::TooManyKeys) => Err(ApiError::new(
            ProblemKind::NotApplicable,
            format!(
                "{OLD_KEYS_MAX} earlier secrets still sign; wait until one expires, or revoke \
                 them by rotating with an overlap of 0"
            ),
        )),
    }
}

/// Removes a webhook and drops its undelivered events.
#[utoipa::path(delete, path = paths::WEBHOOK, tag = "webhooks",
    params(("name" = String, Path, description = "The webhook name")),
    responses(
        (status = 200, body = RemoveWebhookResponse, description = "The webhook was removed"),
    ))]
pub(crate) async fn remove(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
    place: PathParams,
) -> Result<Json<RemoveWebhookResponse>, ApiError> {
    let removed = api.engine().remove_webhook(place.name()).await?;
    Ok(Json(RemoveWebhookResponse { name: plain(place.name()), removed }))
}

/// Enables a disabled webhook for future events.
#[utoipa::path(post, path = paths::WEBHOOK_ENABLE, tag = "webhooks",
    params(("name" = String, Path, description = "The webhook name")),
    responses((status = 200, body = WebhookView, description = "The webhook")))]
pub(crate) async fn enable(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
    place: PathParams,
) -> Result<Json<WebhookView>, ApiError> {
    let found = api.engine().enable_webhook(place.name()).await?;
    let webhook = found.ok_or_else(|| not_found(place.name()))?;
    Ok(Json(view(&webhook, api.engine().now().await?)))
}

fn not_found(name: &str) -> ApiError {
    ApiError::not_found(format!("failed to find webhook `{}`", plain(name)))
}

fn events(words: &[String]) -> Result<BTreeSet<Occurrence>, ApiError> {
    let read = |(at, word): (usize, &String)| {
        let found = Occurrence::ALL.into_iter().find(|one| one.as_str() == word);
        found.ok_or_else(|| {
            let known = Occurrence::ALL.map(Occurrence::as_str);
            bad_parameter(&format!("/events/{at}"), format!("expected one of {}", names(&known)))
        })
    };
    words.iter().enumerate().map(read).collect()
}

/// Checks the form. Which addresses may be reached is the scheduler's to judge, when it connects.
fn check_url(url: &str) -> Result<(), ApiError> {
    let parsed = url.parse::<Uri>().ok();
    let is_web = parsed.as_ref().is_some_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.authority().is_some_and(|place| !place.as_str().contains('@'))
    });
    match is_web {
        true => Ok(()),
        false => Err(bad_parameter("/url", "expected https://HOST/… or http://HOST/…")),
    }
}

fn with_secret(webhook: &Webhook, now: Time) -> AddWebhookResponse {
    let secret = format!("{SECRET_PREFIX}{}", STANDARD.encode(&webhook.secret));
    AddWebhookResponse { webhook: view(webhook, now), secret }
}

fn view(webhook: &Webhook, now: Time) -> WebhookView {
    let overlap_end = webhook.valid_old_keys(now).map(|key| key.expires_at).max();
    WebhookView {
        name: webhook.name.clone(),
        url: plain(&webhook.url),
        events: webhook.events.iter().map(|one| one.as_str().to_owned()).collect(),
        created_by: webhook.created_by.to_string(),
        created_at: webhook.created_at.rfc3339(),
        disabled: webhook.disabled,
        old_secret_expires_at: overlap_end.map(Time::rfc3339),
        failing_since: webhook.failing.as_ref().map(|failing| failing.since.rfc3339()),
        error: webhook.failing.as_ref().map(|failing| plain(&failing.message)),
    }
}
