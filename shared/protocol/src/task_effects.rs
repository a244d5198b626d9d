//! Side effect details and listings.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::holds::AnswerView;

/// The state of the side effect.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[schema(as = EffectStanding)]
pub enum EffectState {
    /// The intent is recorded, and the attempt may have sent the request.
    InFlight,
    /// The attempt ended without reporting whether the effect was applied.
    Uncertain,
    /// The effect was applied and will not be sent again.
    Landed,
    /// The effect was not applied.
    NotLanded,
}

impl EffectState {
    /// Returns the wire name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InFlight => "in_flight",
            Self::Uncertain => "uncertain",
            Self::Landed => "landed",
            Self::NotLanded => "not_landed",
        }
    }
}

impl std::fmt::Display for EffectState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A request or receipt: either an inline `value` or a `blob` reference.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Exchange)]
pub struct PayloadView {
    /// The value, with secrets shown as references.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// The blob that holds the value, if it is too large to include.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blob: Option<BlobView>,
}

/// A reference to a value in blob storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlobView {
    /// The blob's name.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The SHA-256 digest of the content, in lowercase hex.
    pub sha256: String,
}

/// One generation of a side effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EffectView {
    /// The step that the side effect belongs to.
    pub step: String,
    /// The effect's name within the step. An effect declared in the plan is named `main`.
    pub name: String,
    /// The effect class: `none`, `idempotent`, `checkable` or `irreversible`.
    pub class: String,
    /// Starts at 1 and increases each time an operator allows the effect to be repeated.
    pub generation: u32,
    /// The idempotency key for the external system. It is stable across retries.
    pub key: String,
    /// The state of the side effect.
    pub standing: EffectState,
    /// The evidence for `not_landed`: `not_sent`, `refused`, `checked` or `answered`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub how: Option<String>,
    /// When the effect entered its state.
    pub since: String,
    /// When the effect was undone, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone_at: Option<String>,
    /// The source task, if the effect was inherited through a fork.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_by: Option<String>,
    /// When its intent was recorded.
    pub intended_at: String,
    /// The end of the send window.
    pub send_before: String,
    /// The earliest time at which the effect may be checked or retried.
    pub settled_by: String,
    /// The worker that recorded the intent.
    pub worker: String,
    /// The attempt that recorded the intent.
    pub attempt: u32,
    /// The resource or recipient that the side effect affects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// A description of the side effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// The SHA-256 digest of the side effect's request.
    pub request_sha256: String,
    /// The stored request, or the step's resolved input if that is the request. Absent if that
    /// input is more than 256 rounds old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<PayloadView>,
    /// The response from the external system. Present when `landed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<PayloadView>,
    /// The answers that resolve an `uncertain` effect. Empty while a running attempt may still
    /// determine the outcome.
    #[serde(default)]
    pub answers: Vec<AnswerView>,
}

/// Query parameters for listing side effects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct EffectQuery {
    /// The page size, from 1 to 200. Defaults to 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of side effects, in plan order and then by name. It may be shorter than `limit`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EffectPage {
    /// The effects.
    pub effects: Vec<EffectView>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
