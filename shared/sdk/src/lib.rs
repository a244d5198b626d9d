//! The Rust SDK for Standfast. Start with [`functions`], [`Worker`] and [`Client`].
//!

#![warn(missing_docs)]
#![doc = include_str!("../README.md")]

mod client;
mod environment;
mod error;
mod events;
mod result;

mod amqp;
mod publisher;

mod handler;
mod trace;
mod worker;

pub mod functions;
pub mod testing;

mod backoff;
mod checked_bytes;
mod http;
mod sse;

pub use standfast_protocol as protocol;
pub use standfast_protocol::effects::EffectClass;

pub use crate::client::{Client, Start, TaskHandle};
pub use crate::error::Error;
pub use crate::events::EventStream;
pub use crate::functions::{App, CallError, Step, StepOptions, Task, TaskOptions};
pub use crate::handler::HandlerError;
pub use crate::publisher::AmqpPublisher;
pub use crate::result::ResultError;
pub use crate::worker::Context;
pub use crate::worker::Effect;
pub use crate::worker::SendError;
pub use crate::worker::Worker;

/// Locks a mutex even if it is poisoned: a handler's panic must not stop the worker.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
