//! A task's event history, paginated or streamed.
//!
//! With `Accept: text/event-stream`, events are delivered as Server-Sent Events, without gaps:
//!
//! ```text
//! id: t07-4k9v2mq8r5x1c:12
//! event: step_succeeded
//! data: {"sequence":12,"at":"…","type":"step_succeeded",…}
//! ```
//!
//! `id` is the cursor, `event` is the type and `data` is an [`EventView`]. To resume after a
//! disconnect, send the last ID as `Last-Event-ID`. When the task has finished, the server sends an
//! [`SSE_ENDED`] message with `{}` as data, then closes the stream. A request with that message's
//! ID as `Last-Event-ID` returns 204, which stops a browser's `EventSource` from reconnecting.
//! Comment lines keep an idle stream alive.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::is_false;

/// The type of the message that ends the stream of a finished task.
pub const SSE_ENDED: &str = "ended";
/// The keep-alive interval of an idle stream, in milliseconds.
pub const SSE_SILENCE_MS_MAX: u64 = 15_000;
const END_SUFFIX: &str = ":end";

/// An immutable event in a task's history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EventView {
    /// The sequence number within the task. Numbers start at 1 and have no gaps.
    pub sequence: u64,
    /// When the event occurred. Timestamps never decrease within a task.
    pub at: String,
    /// The event type, such as `step_succeeded`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The principal that caused the event, or `service:standfast` for timers and maintenance.
    pub actor: String,
    /// The step's ID. Absent for task-level events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Additional fields, which depend on the event type.
    #[serde(default)]
    pub data: Value,
}

/// Query parameters for listing events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct EventQuery {
    /// Only events after this sequence number or cursor (a page's `next` or a streamed `id`).
    /// Defaults to the start of the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// The page size, from 1 to 200. Defaults to 50. Ignored for streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// How long to wait for an event when there is none yet, in milliseconds; at most 30,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

/// A page of a task's history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EventPage {
    /// The events, oldest first.
    pub events: Vec<EventView>,
    /// The cursor to pass as `after` in the next request.
    pub next: String,
    /// Whether the task has finished and these are its last events.
    #[serde(default, skip_serializing_if = "is_false")]
    pub ended: bool,
}

/// Returns an event's cursor. It includes the task ID, so it cannot be used with another task.
pub fn cursor(task: &str, sequence: u64) -> String {
    format!("{task}:{sequence}")
}

/// Returns the ID of the [`SSE_ENDED`] message that follows an event. It is also a valid cursor.
pub fn end_cursor(task: &str, sequence: u64) -> String {
    cursor(task, sequence) + END_SUFFIX
}

/// Parses a cursor or a plain sequence number. Returns `None` if it is malformed or belongs to
/// another task.
pub fn read_cursor(task: &str, text: &str) -> Option<u64> {
    let number = match text.strip_suffix(END_SUFFIX).unwrap_or(text).rsplit_once(':') {
        Some((of, number)) if of == task => number,
        Some(_) => return None,
        None => text,
    };
    let digits = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    number.parse().ok().filter(|_| digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_belongs_to_its_task() {
        assert_eq!(read_cursor("t1", &cursor("t1", 12)), Some(12));
        assert_eq!(read_cursor("t2", &cursor("t1", 12)), None);
        assert_eq!(read_cursor("t1", &end_cursor("t1", 12)), Some(12));
        assert_eq!(read_cursor("t1", "7"), Some(7));
        for text in ["", "x", "+1", "-1", "t1:", "t1:1x", "99999999999999999999"] {
            assert_eq!(read_cursor("t1", text), None, "{text}");
        }
    }
}
