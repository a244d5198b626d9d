//! The shipped worker: receives what wakes it, claims, runs a handler under heartbeats,
//! completes, and only then acknowledges. Decides nothing: what an outcome means is the
//! engine's.
//!
//! ```text
//! delivery ─▶ claim ─▶ handler ──▶ complete ─▶ ack
//!                │      ▲  │ heartbeats
//!                │      └──┘ (each answer may say: end)
//!                └─ not claimable: ack, the message only woke
//! ```

pub mod handlers;

mod attempt;
mod builtin;
mod directories;
mod files;
mod gauges;
mod log_storage;
mod secrets;
mod thread_pool;
mod worker;
mod worker_folder;

pub use builtin::BuiltinHandlers;
pub use directories::{AttemptDirectories, LocalDirectories};
pub use files::FilesError;
pub use gauges::{QueueGauges, WorkerGauges};
pub use secrets::EnvironmentSecrets;
pub use worker::{WorkerService, WorkerSettings, WorkerStartError};
