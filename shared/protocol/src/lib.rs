//! What travels between Standfast and everyone else, over HTTP and AMQP, as types.
//!
//! There is nothing here but shapes, names and limits: no rules, no sockets, no clock, and no
//! import of another crate of this workspace, so that a client compiles little. Ids and times
//! are text, because whoever reads them may not know the server's rules.
//!
//! # Conventions
//!
//! - Times are RFC 3339 in UTC with milliseconds, such as `2026-11-29T16:20:00.000Z`.
//! - Spans are whole milliseconds in fields that end in `_ms`.
//! - Money is whole micro-dollars in fields that end in `_usd_micros`.
//! - Requests refuse fields they do not know; readers of responses must tolerate more.
//! - A field that has nothing to say is left out; a list is always there, empty or not.
//! - Every error is a [`problem::Problem`] (RFC 9457) of media type `application/problem+json`.
//!
//! # Endpoints
//!
//! [`paths`] has them all. What each takes and answers is in the OpenAPI document, which an api
//! serves at [`paths::OPENAPI`], and in `docs/reference/http-api.md` with the right that it needs.

pub mod artifacts;
pub mod batches;
pub mod bulk;
pub mod bulk_rewinds;
pub mod bulk_stops;
pub mod checkpoints;
pub mod children;
pub mod claims;
pub mod completions;
pub mod connection;
pub mod effects;
mod error_details;
pub mod events;
pub mod explain;
mod fault;
pub mod forks;
pub mod functions;
pub mod health;
pub mod holds;
pub mod logs;
pub mod questions;
pub mod queues;
pub mod reports;
pub mod results;
pub mod rewinds;
pub mod sessions;
pub mod signals;
mod states;
pub mod steps;
pub mod stops;
pub mod taking;
pub mod task_effects;
pub mod tasks;
pub mod tokens;
pub mod verify;
pub mod webhooks;
pub mod workers;

pub mod amqp;
pub mod headers;
pub mod leases;
pub mod limits;
pub mod paths;
pub mod problem;

/// Says that a field is false and may be left out.
pub(crate) fn is_false(value: &bool) -> bool {
    !value
}
