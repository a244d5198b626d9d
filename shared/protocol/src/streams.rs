//! The chunks that running steps emit for live display.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

/// The maximum size of a [`ChunksRequest`].
pub const CHUNKS_BYTES_MAX: usize = 256 * 1024;

/// The next chunks of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ChunksRequest {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The epoch of the claim.
    pub epoch: u32,
    /// The number of chunks that the attempt emitted before these.
    pub offset: u64,
    /// Up to 1,000 JSON values.
    pub chunks: Vec<Value>,
}

/// The result of appending chunks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ChunksResponse {
    /// The `offset` of the next request.
    pub next_offset: u64,
}

/// The position from which to read a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[non_exhaustive]
pub struct StreamQuery {
    /// The ID of the last event that was received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
}

/// One server-sent event of a task's stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum StreamEvent {
    /// A step emitted a value.
    Chunk {
        /// The position to resume after. IDs increase, but are not consecutive.
        id: u64,
        /// The step's ID.
        step: String,
        /// The attempt number.
        attempt: u32,
        /// The value.
        data: Value,
    },
    /// A step is running again. Discard its earlier chunks.
    Retry {
        /// The position to resume after.
        id: u64,
        /// The step's ID.
        step: String,
        /// The new attempt number.
        attempt: u32,
    },
    /// Some chunks were dropped.
    Gap {
        /// The position to resume after.
        id: u64,
    },
    /// The task has ended, and the stream closes.
    End {
        /// The position to resume after, if the task is rewound.
        id: u64,
        /// `completed`, `failed` or `cancelled`.
        state: String,
    },
}
