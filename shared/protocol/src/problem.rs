//! Errors as RFC 9457 problems, with a stable list of types.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::fault::Fault;
use crate::rewinds::RewindPlan;
use crate::stops::StopPlan;

/// The prefix of every problem type URI.
pub const TYPE_PREFIX: &str = "https://standfast.dev/problems/";

/// An error, sent as an `application/problem+json` body, in an AMQP header or in an AMQP reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// A stable URI that identifies the kind of error.
    #[serde(rename = "type")]
    pub kind: String,
    /// A short summary of the error type.
    pub title: String,
    /// The HTTP status code, or its equivalent for an AMQP request.
    pub status: u16,
    /// A description of this error and, where possible, how to fix it.
    pub detail: String,
    /// All validation errors in the request. Empty if the error is not about a specific field.
    #[serde(default)]
    pub errors: Vec<Fault>,
    /// The delay before retrying, in milliseconds. Absent if retrying will not help. HTTP responses
    /// also set `Retry-After`, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// For `plan_moved`: the current cancellation preview, if the task can still be cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_plan: Option<Box<StopPlan>>,
    /// For `plan_moved`: the current preview of the rewind or correction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind_plan: Option<Box<RewindPlan>>,
    /// For `already_running`: the task that has the singleton key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
}

impl Problem {
    /// Creates a problem without validation errors.
    pub fn new(kind: ProblemKind, detail: impl Into<String>) -> Self {
        Self {
            kind: kind.uri(),
            title: kind.title().to_owned(),
            status: kind.status(),
            detail: detail.into(),
            errors: Vec::new(),
            retry_after_ms: None,
            stop_plan: None,
            rewind_plan: None,
            task: None,
        }
    }

    /// Sets the validation errors.
    pub fn with_errors(mut self, errors: Vec<Fault>) -> Self {
        self.errors = errors;
        self
    }

    /// Sets the retry delay.
    pub fn with_retry_after_ms(mut self, retry_after_ms: u64) -> Self {
        self.retry_after_ms = Some(retry_after_ms);
        self
    }

    /// Attaches the current cancellation preview.
    pub fn with_stop_plan(mut self, plan: StopPlan) -> Self {
        self.stop_plan = Some(Box::new(plan));
        self
    }

    /// Attaches the current rewind preview.
    pub fn with_rewind_plan(mut self, plan: RewindPlan) -> Self {
        self.rewind_plan = Some(Box::new(plan));
        self
    }

    /// Returns the problem kind, or `None` if this version does not recognize it.
    pub fn known(&self) -> Option<ProblemKind> {
        ProblemKind::of(&self.kind)
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.detail.is_empty() { &self.title } else { &self.detail })?;
        for fault in &self.errors {
            let place = if fault.pointer.is_empty() { "/" } else { &fault.pointer };
            write!(f, "; at {place}: {}", fault.message)?;
        }
        Ok(())
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident, $constant:ident, $slug:literal, $status:literal,
       $title:literal;)*) => {
        /// The error types. New types may be added, but none are removed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ProblemKind {
            $($(#[$doc])* $variant,)*
        }

        $($(#[$doc])* pub const $constant: &str =
            concat!("https://standfast.dev/problems/", $slug);)*

        impl ProblemKind {
            /// Every kind, in the order of the documentation.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the last segment of the URI, such as `invalid_plan`.
            pub const fn slug(self) -> &'static str {
                match self { $(Self::$variant => $slug,)* }
            }

            /// Returns the HTTP status code.
            pub const fn status(self) -> u16 {
                match self { $(Self::$variant => $status,)* }
            }

            /// Returns a short summary.
            pub const fn title(self) -> &'static str {
                match self { $(Self::$variant => $title,)* }
            }

            /// Returns the type URI.
            pub fn uri(self) -> String {
                match self { $(Self::$variant => $constant.to_owned(),)* }
            }

            /// Parses a type URI.
            pub fn of(uri: &str) -> Option<Self> {
                match uri { $($constant => Some(Self::$variant),)* _ => None }
            }
        }
    };
}

kinds! {
    /// 422: the plan failed validation. See `errors` for details.
    InvalidPlan, INVALID_PLAN, "invalid_plan", 422, "invalid plan";
    /// 400: the body is malformed JSON, or has a duplicate key or an unsupported value.
    InvalidJson, INVALID_JSON, "invalid_json", 400, "invalid JSON";
    /// 422: a body field or query parameter is invalid.
    InvalidRequest, INVALID_REQUEST, "invalid_request", 422, "invalid request";
    /// 400: the cursor is malformed, or belongs to another list or task.
    BadCursor, BAD_CURSOR, "bad_cursor", 400, "invalid cursor";
    /// 400: the client and the server speak different versions. `detail` says which to upgrade.
    ProtocolMismatch, PROTOCOL_MISMATCH, "protocol_mismatch", 400, "protocol version mismatch";
    /// 401: the token is missing, unknown or expired.
    Unauthorized, UNAUTHORIZED, "unauthorized", 401, "authentication required";
    /// 403: the caller lacks the permission named in `detail`.
    Forbidden, FORBIDDEN, "forbidden", 403, "permission denied";
    /// 404: the resource does not exist, or is not visible to the caller.
    NotFound, NOT_FOUND, "not_found", 404, "not found";
    /// 405: the path does not support this method.
    MethodNotAllowed, METHOD_NOT_ALLOWED, "method_not_allowed", 405, "method not allowed";
    /// 409: the idempotency key was used with another body, or header and body disagree.
    KeyReused, KEY_REUSED, "key_reused", 409, "idempotency key already used";
    /// 409: the claim expired, was taken over, or belongs to an earlier epoch.
    Fenced, FENCED, "fenced", 409, "the claim is no longer held";
    /// 409: the operation is not allowed in the current state. `detail` lists the alternatives.
    NotApplicable, NOT_APPLICABLE, "not_applicable", 409, "not allowed in the current state";
    /// 409: the task changed after the preview. `stop_plan` or `rewind_plan` has the new preview.
    PlanMoved, PLAN_MOVED, "plan_moved", 409, "the preview is outdated";
    /// 409: the reservation would exceed a limit of the task's lease.
    LimitReached, LIMIT_REACHED, "limit_reached", 409, "lease limit reached";
    /// 409: a singleton task was skipped, because `task` has its key.
    AlreadyRunning, ALREADY_RUNNING, "already_running", 409, "a task with this key is unfinished";
    /// 410: the wait of a callback URL has ended without it.
    Gone, GONE, "gone", 410, "no longer available";
    /// 413: the body exceeds the limit named in `detail`.
    TooLarge, TOO_LARGE, "too_large", 413, "request body too large";
    /// 415: the body does not have the media type named in `detail`.
    UnsupportedMediaType, UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", 415,
        "unsupported media type";
    /// 421: an API on a loopback address received an unexpected `Host` header.
    BadHost, BAD_HOST, "bad_host", 421, "host not allowed";
    /// 429: a server limit was reached. See `retry_after_ms`.
    TooMany, TOO_MANY, "too_many", 429, "too many requests";
    /// 429: a queue of the plan has reached its maximum depth, or the store is nearly full. See
    /// `retry_after_ms`.
    QueueFull, QUEUE_FULL, "queue_full", 429, "queue full";
    /// 500: an internal error. `detail` contains an ID to search for in the server logs.
    Internal, INTERNAL, "internal", 500, "internal error";
    /// 503: the store or broker is unavailable, or the outbox is full. See `retry_after_ms`.
    Unavailable, UNAVAILABLE, "unavailable", 503, "service unavailable";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_found_by_its_uri_and_has_an_error_status() {
        for kind in ProblemKind::ALL {
            assert_eq!(ProblemKind::of(&kind.uri()), Some(*kind));
            assert_eq!(kind.uri(), format!("{TYPE_PREFIX}{}", kind.slug()));
            assert!((400..600).contains(&kind.status()));
        }
        assert_eq!(ProblemKind::of("about:blank"), None);
    }

    #[test]
    fn a_problem_writes_its_type_and_tolerates_more_fields() {
        let problem = Problem::new(ProblemKind::InvalidPlan, "2 faults")
            .with_errors(vec![Fault { pointer: "/steps/0/id".into(), message: "missing".into() }]);
        let json = serde_json::to_value(&problem).unwrap();
        assert_eq!(json["type"], INVALID_PLAN);
        assert_eq!(problem.to_string(), "2 faults; at /steps/0/id: missing");
        let text = r#"{"type":"x","title":"t","status":418,"detail":"","instance":"/y"}"#;
        let other: Problem = serde_json::from_str(text).unwrap();
        assert_eq!((other.known(), other.to_string()), (None, "t".to_owned()));
    }
}
