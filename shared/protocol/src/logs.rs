//! Attempt logs.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::is_false;

/// Query parameters for reading an attempt's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct LogQuery {
    /// The attempt number. Defaults to the latest attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// The byte offset in the attempt's full output. Defaults to 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// How long to wait for text when there is none yet, in milliseconds; at most 30,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

/// A page of an attempt's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogPage {
    /// The attempt number, or 0 if no attempt has started.
    pub attempt: u32,
    /// The log text, split on character boundaries. Invalid UTF-8 is replaced.
    pub text: String,
    /// The byte offset of the text. It exceeds the requested offset if bytes were dropped.
    pub offset: u64,
    /// The offset for the next request.
    pub next_offset: u64,
    /// The number of bytes dropped between the requested offset and `offset`.
    #[serde(default)]
    pub dropped_bytes: u64,
    /// Whether the attempt has finished and this is the end of its log.
    #[serde(default, skip_serializing_if = "is_false")]
    pub ended: bool,
}
