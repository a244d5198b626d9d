//! Loads what a command needs, lets the domain decide, commits atomically, sends what follows.
//! Holds no rule of its own and names no product: stores and brokers are ports.

pub mod blobs;
pub mod commands;
pub mod dispatch;
pub mod installation;
pub mod ports;
pub mod queries;
pub mod runtime;

use standfast_domain::error::CommandRejection;

pub use crate::dispatch::claims::effects;
use crate::ports::StoreError;
pub use crate::runtime::conflict::retry_on_conflict;
pub use crate::runtime::core::EngineCounters;
pub use crate::runtime::engine::{DeliveryOutcome, DueDelivery, Engine, ReadySteps};
pub use crate::runtime::lane::ExecutionResult;
pub use crate::runtime::store_monitor::StoreMonitor;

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
