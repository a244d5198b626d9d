//! Wire types for Standfast's HTTP, WebSocket and AMQP interfaces.
//!
//! This crate contains only types, names and limits. It performs no I/O and depends on no other
//! Standfast crate, which keeps clients small. IDs and timestamps are plain strings.
//!
//! # Conventions
//!
//! - Timestamps are RFC 3339 in UTC with milliseconds, such as `2026-11-29T16:20:00.000Z`.
//! - Durations are integer milliseconds, in fields ending in `_ms`.
//! - Costs are integer micro-dollars, in fields ending in `_usd_micros`.
//! - The server rejects unknown request fields. Clients must ignore unknown response fields.
//! - Optional fields are omitted when they have no value.
//! - Errors are [`problem::Problem`] documents (RFC 9457).
//!
//! # Endpoints
//!
//! [`paths`] lists every endpoint. The API serves its OpenAPI document at [`paths::OPENAPI`], and
//! `docs/reference/http-api.md` lists the required permissions.

#![warn(missing_docs)]

pub mod artifacts;
pub mod batches;
pub mod builds;
pub mod bulk;
pub mod bulk_rewinds;
pub mod bulk_stops;
pub mod checkpoints;
pub mod children;
pub mod claims;
pub mod client_connection;
pub mod completions;
pub mod connection;
pub mod conversations;
pub mod effects;
mod error_details;
pub mod events;
pub mod explain;
mod fault;
pub mod flow;
pub mod forks;
pub mod functions;
pub mod health;
pub mod holds;
pub mod logs;
pub mod messages;
pub mod published;
pub mod purges;
pub mod questions;
pub mod queues;
pub mod recovery;
pub mod reports;
pub mod results;
pub mod rewinds;
pub mod schedules;
pub mod scoped;
pub mod sessions;
pub mod signals;
pub mod sources;
pub mod standing;
mod states;
pub mod steps;
pub mod stops;
pub mod streams;
pub mod taking;
pub mod task_counts;
pub mod task_effects;
pub mod tasks;
pub mod tenants;
pub mod triggers;
pub mod updates;
pub mod verify;
pub mod webhooks;
pub mod workers;
pub mod workspaces;

pub mod amqp;
pub mod headers;
pub mod leases;
pub mod limits;
pub mod paths;
pub mod problem;
pub mod version;

/// Lets serde omit fields that are false.
pub(crate) fn is_false(value: &bool) -> bool {
    !value
}

/// Reads a key or ID, which may be written as an integer.
pub(crate) fn string_or_integer<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<String>, D::Error> {
    use serde_json::Value;
    match serde::Deserialize::deserialize(from)? {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text)),
        Value::Number(number) if !number.is_f64() => Ok(Some(number.to_string())),
        _ => Err(serde::de::Error::custom("expected a string or an integer as the key or ID")),
    }
}
