//! Stopping many tasks at once, and one attempt alone.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::bulk::{BulkFilter, RefusedTask};
use crate::steps::StepState;
use crate::tasks::StopMode;

/// Body of a question: how many tasks would a stop mean?
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CountStopsRequest {
    /// Which tasks.
    pub filter: BulkFilter,
    /// As it would be stopped: those that were stopped this way already do not count.
    #[serde(default)]
    pub mode: StopMode,
    /// `next_cursor` of the previous page, with the same filter and mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of a count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StopsCounted)]
pub struct CountStopsResponse {
    /// Tasks of this page that a stop would stop.
    pub tasks: u64,
    /// Tasks of this page that match and that the caller may not stop.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// The server's time. As `created_before` of the stop it leaves out what came later; as
    /// `as_of`, what was held later.
    pub now: String,
    /// Cursor of the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// Body of a stop of many tasks. One call stops a page of them; it is repeated with
/// `next_cursor` until there is none. Broken off anywhere, it can be begun anew: what was
/// stopped is skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StopManyRequest {
    /// Which tasks.
    pub filter: BulkFilter,
    /// How.
    #[serde(default)]
    pub mode: StopMode,
    /// Why, for the history of each; at most [`crate::limits::NOTE_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// How many tasks the caller has counted and means: over all pages no more are stopped.
    pub expected: u64,
    /// `next_cursor` of the previous page, with all else as it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// What one page of a stop came to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StopsDone)]
pub struct StopManyResponse {
    /// Tasks that this call has stopped.
    pub stopped: u64,
    /// Tasks that match and had been stopped before.
    pub already: u64,
    /// Tasks that match and were not stopped.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// Cursor of the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// Body of a stop of one attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StopAttemptRequest {
    /// The reason, stored in the history; at most [`crate::limits::NOTE_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Response to a stop of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = AttemptStopped)]
pub struct StopAttemptResponse {
    /// The task's id.
    pub task: String,
    /// The step.
    pub step: String,
    /// The attempt that was named.
    pub attempt: u32,
    /// True if this call ended it; false if it was over already.
    pub stopped: bool,
    /// Where the step stands now.
    pub state: StepState,
}

/// The former name of [`StopAttemptResponse`].
#[deprecated(note = "renamed to `StopAttemptResponse`")]
pub type AttemptStopped = StopAttemptResponse;

/// The former name of [`StopManyResponse`].
#[deprecated(note = "renamed to `StopManyResponse`")]
pub type StopsDone = StopManyResponse;

/// The former name of [`CountStopsResponse`].
#[deprecated(note = "renamed to `CountStopsResponse`")]
pub type StopsCounted = CountStopsResponse;

/// The former name of [`BulkFilter`].
#[deprecated(note = "renamed to `bulk::BulkFilter`")]
pub type StopFilter = BulkFilter;

/// The former name of [`RefusedTask`].
#[deprecated(note = "renamed to `bulk::RefusedTask`")]
pub type StopRefused = RefusedTask;
