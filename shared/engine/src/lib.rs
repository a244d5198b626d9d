//! Loads what a command needs, lets the domain decide, commits atomically, sends what follows.
//! Holds no rule of its own and names no product: stores and brokers are ports.

pub mod answer_schema;
pub mod blobs;
mod broadcasts;
pub mod cancel_notices;
pub mod children;
pub mod claims;
mod conflict;
mod core;
pub mod crash;
mod creation;
pub mod disk;
pub mod dispatch;
mod engine;
pub mod fork;
mod hmac;
pub mod installation;
pub mod labeled_counter;
mod lane;
mod notifications;
pub mod outbox;
pub mod plan_analysis;
pub mod ports;
pub mod refusals;
pub mod registry;
pub mod repair;
pub mod resolve;
pub mod result_notices;
pub mod results;
pub mod schedulers;
pub mod signals;
pub mod signatures;
pub mod statistics;
pub mod stopping;
mod store_monitor;
pub mod submission;
pub mod time;
pub mod tokens;
mod trace_context;
pub mod verify;
pub mod webhooks;

use standfast_domain::error::CommandRejection;

pub use crate::claims::effects;
pub use crate::conflict::retry_on_conflict;
pub use crate::core::EngineCounters;
pub use crate::engine::{DeliveryOutcome, DueDelivery, Engine, ReadySteps};
pub use crate::lane::ExecutionResult;
use crate::ports::StoreError;
pub use crate::store_monitor::StoreMonitor;

/// Why a command was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// It was understood and refused; nothing has changed.
    #[error(transparent)]
    Refused(#[from] CommandRejection),
    /// The store did not answer or could not; asking again is always right.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl EngineError {
    /// True if the store is away or refuses writes: the engine has logged that once for the
    /// whole process, so that nobody else needs to.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Store(StoreError::Unavailable(_) | StoreError::ReadOnly(_)))
    }
}
