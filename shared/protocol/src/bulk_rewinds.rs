//! Taking back many tasks at once, in which something has failed.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::bulk::{BulkFilter, RefusedTask};

/// Body of a question: what would taking back these tasks do?
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CountRewindsRequest {
    /// Which tasks. With `as_of`, something had failed in them at this time already.
    pub filter: BulkFilter,
    /// In which this step has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// In which a step has failed like this: `retryable`, `permanent`, `rate_limited`, `timeout`,
    /// `cancelled`, `lost` or `rejected`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// `next_cursor` of the previous page, with all else as it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of a count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CountRewindsResponse {
    /// Tasks of this page that can be taken back.
    pub tasks: u64,
    /// Tasks of these that have ended and would go on.
    pub ended: u64,
    /// Steps of them that would run again.
    pub steps: u64,
    /// Effects of these steps that have happened and stay.
    pub effects: u64,
    /// Tasks of this page that match and cannot be taken back, or not by the caller.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// The server's time. As `as_of` of the rewind it leaves out what failed later.
    pub now: String,
    /// Cursor of the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// Body of a rewind of many tasks: what has failed in them runs again, and all that depends on it.
/// One call takes back a page of them; it is repeated with `next_cursor` until there is none.
/// Broken off anywhere, it can be begun anew: nothing has failed any more in what was taken back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RewindManyRequest {
    /// Which tasks. With `as_of`, something had failed in them at this time already.
    pub filter: BulkFilter,
    /// In which this step has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// In which a step has failed like this: `retryable`, `permanent`, `rate_limited`, `timeout`,
    /// `cancelled`, `lost` or `rejected`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Why, for the history of each; at most [`crate::limits::NOTE_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// How many tasks the caller has counted and means: over all pages no more are taken back.
    pub expected: u64,
    /// How many tasks this call takes back at most, 1 to 200; by default 200.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// `next_cursor` of the previous page, with all else but `limit` as it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// What one page of a rewind came to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewindManyResponse {
    /// Tasks that this call has taken back.
    pub rewound: u64,
    /// Tasks that match and were not taken back.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// Cursor of the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
