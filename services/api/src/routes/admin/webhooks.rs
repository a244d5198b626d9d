//! Adds, lists, enables and removes webhooks.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use standfast_domain::ids::StepId;
use standfast_domain::state::notification::Occurrence;
use standfast_engine::installation::webhooks::{WEBHOOKS_MAX, Webhook, WebhookConflict};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::webhooks::{
    AddWebhookRequest, AddWebhookResponse, RemoveWebhookResponse, WebhookList, WebhookView,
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
    let all = api.engine().webhooks().await?;
    Ok(Json(WebhookList { webhooks: all.iter().map(view).collect() }))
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
        secret: [api.engine().random(), api.engine().random()].concat(),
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
    let secret = format!("{SECRET_PREFIX}{}", STANDARD.encode(&webhook.secret));
    Ok(Json(AddWebhookResponse { webhook: view(&webhook), secret }))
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
    let missing =
        || ApiError::not_found(format!("failed to find webhook `{}`", plain(place.name())));
    Ok(Json(view(&found.ok_or_else(missing)?)))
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

fn view(webhook: &Webhook) -> WebhookView {
    WebhookView {
        name: webhook.name.clone(),
        url: plain(&webhook.url),
        events: webhook.events.iter().map(|one| one.as_str().to_owned()).collect(),
        created_by: webhook.created_by.to_string(),
        created_at: webhook.created_at.rfc3339(),
        disabled: webhook.disabled,
        failing_since: webhook.failing.as_ref().map(|failing| failing.since.rfc3339()),
        error: webhook.failing.as_ref().map(|failing| plain(&failing.message)),
    }
}
