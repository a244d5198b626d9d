//! Executes commands: lanes, commits, the outbox and notifications between processes.

mod blob_backed_store;
pub(crate) mod broadcasts;
pub mod cancel_notices;
pub(crate) mod conflict;
pub(crate) mod core;
pub(crate) mod creation;
pub(crate) mod drivers;
pub(crate) mod engine;
pub mod labeled_counter;
pub(crate) mod lane;
pub(crate) mod notifications;
pub mod observation;
pub mod outbox;
pub mod resolve;
pub mod result_notices;
pub(crate) mod sensitive_cache;
pub mod statistics;
pub(crate) mod store_monitor;
pub mod time;
pub mod update_notices;
pub(crate) mod versioned;
