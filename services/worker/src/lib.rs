//! The built-in worker. It receives a step message, claims the step, runs its handler while sending
//! heartbeats, reports the outcome, and only then acknowledges the message. The engine decides what
//! an outcome means.
//!
//! ```text
//! delivery ─▶ claim ─▶ handler ──▶ complete ─▶ ack
//!                │      ▲  │ heartbeats
//!                │      └──┘ (any response may cancel the attempt)
//!                └─ not claimable: ack, the message was only a hint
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
