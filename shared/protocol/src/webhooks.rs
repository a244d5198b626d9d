//! Webhooks: HTTP notifications of task events.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to create a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddWebhookRequest {
    /// The webhook's name, made of letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// The HTTP or HTTPS URL that receives events.
    pub url: String,
    /// The event types to deliver: `hold.opened`, `hold.reminded`, `task.completed`, `task.failed`
    /// or `task.cancelled`. Defaults to all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<String>,
}

/// A request to replace a webhook's signing secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RotateWebhookRequest {
    /// How long earlier secrets keep signing too, in milliseconds. Defaults to a day, and can be
    /// at most 30 days. With 0, they are revoked immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap_ms: Option<u64>,
}

/// A webhook with its new signing secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AddWebhookResponse {
    /// The webhook.
    pub webhook: WebhookView,
    /// The signing secret, in Standard Webhooks format (`whsec_…`). It is returned only once.
    pub secret: String,
}

/// A webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WebhookView {
    /// The webhook's name.
    pub name: String,
    /// The HTTP or HTTPS URL that receives events.
    pub url: String,
    /// The subscribed event types. Empty means all types.
    pub events: Vec<String>,
    /// The principal that created the webhook.
    pub created_by: String,
    /// When the webhook was created.
    pub created_at: String,
    /// Whether delivery is disabled, because the endpoint failed for a day or unsubscribed.
    pub disabled: bool,
    /// After a rotation, when earlier secrets stop signing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_secret_expires_at: Option<String>,
    /// When deliveries started failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<String>,
    /// The most recent delivery error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// All webhooks, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WebhookList {
    /// The webhooks.
    pub webhooks: Vec<WebhookView>,
}

/// The result of deleting a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemoveWebhookResponse {
    /// The webhook's name.
    pub name: String,
    /// False if the webhook did not exist.
    pub removed: bool,
}
