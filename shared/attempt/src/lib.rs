//! The worker-side state machine of an attempt, from its claim to its end. It has no clock, I/O,
//! async or randomness: time and responses are inputs.
//!
//! ```text
//!              inputs                                          actions
//!   time, API responses,           ┌────────────────┐   send a heartbeat, start or cancel
//!   cancel notices, shutdown  ────▶│ AttemptMachine │──▶ the handler, send an effect,
//!   the handler: progress,         └────────────────┘   complete, hand back, end
//!   effects, its end                  next wake-up
//! ```
//!
//! A worker passes each [`Input`] to the machine with the time at which it occurred, performs the
//! returned [`Action`]s, and calls again no later than [`AttemptMachine::next_wake`]. Payloads,
//! such as a handler's output or an effect's receipt, stay with the worker.
//!
//! The built-in worker and the Rust SDK both use this crate. SDKs in other languages can port it
//! and run the same test vectors, which are JSON files in `vectors/`.

mod action;
mod claim;
mod effect;
mod handler;
mod input;
mod machine;
mod millis;
mod report;
mod settings;

pub use action::{
    Action, CancelReason, EffectEnd, EffectFact, FailureCause, ProgressNews, ReportedFailure,
};
pub use input::{
    CheckResult, FailureClass, HandlerResult, HeartbeatAnswer, Input, IntentAnswer, ReportAnswer,
    SendResult,
};
pub use machine::AttemptMachine;
pub use settings::{AttemptSettings, ClaimTerms};
