//! Webhooks: addresses that are told over HTTP what happens to tasks.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of a request that adds a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddWebhookRequest {
    /// Its name: letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// Where it is told: `https://…` or `http://…`.
    pub url: String,
    /// What it is told: `hold.opened`, `hold.reminded`, `task.completed`, `task.failed`,
    /// `task.cancelled`; without any, all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<String>,
}

/// A new webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AddWebhookResponse {
    /// The webhook.
    pub webhook: WebhookView,
    /// The key of its signatures, in the form of Standard Webhooks: `whsec_…`. It is shown once.
    pub secret: String,
}

/// A webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WebhookView {
    /// Its name.
    pub name: String,
    /// Where it is told.
    pub url: String,
    /// What it is told; nothing: everything.
    pub events: Vec<String>,
    /// Who added it.
    pub created_by: String,
    /// When.
    pub created_at: String,
    /// True if it is told nothing any more: it has taken nothing for a day, or wants nothing more.
    pub disabled: bool,
    /// Since when it has taken nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<String>,
    /// What went wrong last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// All webhooks, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WebhookList {
    /// The webhooks.
    pub webhooks: Vec<WebhookView>,
}

/// Response to a removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemoveWebhookResponse {
    /// Its name.
    pub name: String,
    /// False if there was none.
    pub removed: bool,
}
