//! HTTP header names and media types.

/// The idempotency key of a submission: 1 to [`crate::limits::KEY_BYTES_MAX`] visible ASCII
/// characters. The same key and body always identify the same task.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The cursor from which to resume an event stream. Overrides the `after` parameter.
pub const LAST_EVENT_ID: &str = "last-event-id";
/// The caller's W3C trace context, which is stored with the task.
pub const TRACEPARENT: &str = "traceparent";

/// The sender's [`crate::version::PROTOCOL_VERSION`]. Every response has it, and workers must send
/// it.
pub const PROTOCOL: &str = "standfast-protocol";
/// The principal to act as. Accepted only in embedded mode.
pub const ACT_AS: &str = "standfast-as";
/// The tenant to act in. Like the next two, it also applies to AMQP messages.
pub const TENANT: &str = "standfast-tenant";
/// The end user on whose behalf the caller acts.
pub const USER: &str = "standfast-user";
/// That user's groups, separated by commas.
pub const USER_GROUPS: &str = "standfast-user-groups";
/// `true` asks for sensitive values, and `false` for their masks.
pub const REVEAL: &str = "standfast-reveal";

/// Media type of requests and responses.
pub const JSON: &str = "application/json";
/// Media type of a [`crate::problem::Problem`].
pub const PROBLEM_JSON: &str = "application/problem+json";
/// Media type of an event stream, requested with `Accept`.
pub const EVENT_STREAM: &str = "text/event-stream";
/// Media type of appended log text.
pub const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
/// Media type of all artifacts, so that browsers never execute their content.
pub const OCTETS: &str = "application/octet-stream";
