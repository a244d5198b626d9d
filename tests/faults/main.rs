//! Fault injection with real processes and servers. `chaos/` is a separate program.
#![allow(clippy::unwrap_used)]

mod blobs;
mod broker;
mod crash_points;
mod processes;
mod start_log;
mod store;
