//! Concurrency and rate limits.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A limit that is in use, or that an operator has set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = FlowLimitView)]
#[non_exhaustive]
pub struct LimitView {
    /// `concurrency` or `rate`.
    pub kind: String,
    /// The key that steps share.
    pub key: String,
    /// What the limit allows, such as `5 at a time` or `100 per 1m`.
    pub allows: String,
    /// Whether an operator's values replace those of the steps.
    pub overridden: bool,
    /// The number of running steps, or the weight that started within the last period.
    pub used: u64,
    /// The number of steps that are waiting for it.
    pub waiting: u64,
    /// Up to 20 steps that hold a concurrency slot, as `TASK/STEP`.
    pub holders: Vec<String>,
    /// Nothing starts before this time, because a provider sent `Retry-After`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_until: Option<String>,
}

/// The limits, those with the most waiting steps first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LimitList {
    /// Up to 1,000 limits.
    pub limits: Vec<LimitView>,
    /// The number of all limits.
    pub total: u64,
}

/// Overrides the limit of a key. Set `max`, or `limit` and `per`, or `reset`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitChange {
    /// The key, with its templates evaluated.
    pub key: String,
    /// The concurrency limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// The weight that may start within any period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The period, such as `1m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per: Option<String>,
    /// The weight that may start at once. Defaults to `limit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
    /// Removes the key's overrides, so that the steps' own values apply again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reset: bool,
}
