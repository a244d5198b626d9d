//! The Rust SDK for Standfast: a [`Worker`] runs your handlers, a [`Client`] starts tasks and waits
//! for their results, and an [`AmqpPublisher`] does the same over RabbitMQ.
//!
//! # A worker
//!
//! ```no_run
//! use standfast_sdk::{Context, Error, Worker};
//!
//! #[derive(serde::Deserialize)]
//! struct Shout {
//!     text: String,
//! }
//!
//! #[derive(serde::Serialize)]
//! struct Shouted {
//!     text: String,
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let token = std::env::var("STANDFAST_TOKEN").unwrap_or_default();
//!     Worker::connect("http://127.0.0.1:8080", token)?
//!         .queue("default")
//!         .concurrency(4)
//!         .handler("shout", |_: Context, input: Shout| async move {
//!             Ok(Shouted { text: input.text.to_uppercase() })
//!         })
//!         .run()
//!         .await
//! }
//! ```
//!
//! # A client
//!
//! ```no_run
//! # #[derive(serde::Deserialize)]
//! # struct Shouted { text: String }
//! # async fn example() -> Result<(), standfast_sdk::ResultError> {
//! use std::time::Duration;
//!
//! let client = standfast_sdk::Client::new("http://127.0.0.1:8080", "TOKEN")?;
//! let task = client.start("shout", serde_json::json!({"text": "hello"})).await?;
//! let shouted: Shouted = task.result(Duration::from_secs(10)).await?;
//! assert_eq!(shouted.text, "HELLO");
//! # Ok(())
//! # }
//! ```
//!
//! # Side effects
//!
//! A worker can crash between sending a request and receiving its response. [`Context::effect`]
//! records the request before it is sent and the response afterwards, so that a later attempt does
//! not repeat it. The effect's class decides what happens when the outcome is unknown.

mod client;
mod error;
mod events;
mod result;

mod amqp;
mod publisher;

mod handler;
mod trace;
mod worker;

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
