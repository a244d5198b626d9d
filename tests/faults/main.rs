//! Fault injection with real processes and servers. `chaos/` is a separate program.
#![allow(clippy::unwrap_used)]

mod broker;
mod crash_points;
mod processes;
mod start_log;
mod store;
