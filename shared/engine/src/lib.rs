//! Loads records, lets the domain decide, commits atomically and publishes the resulting messages.
//!
//! [`commands`] and [`queries`] hold the use cases. Stores and brokers are [`ports`].

pub mod archive;
mod attempt_log;
pub mod blobs;
pub mod commands;
pub mod compact_log;
pub mod dispatch;
pub mod installation;
pub mod mailboxes;
pub mod queries;
pub mod recovery;
mod request_error;
pub mod runtime;
pub mod scoped;
pub mod streams;

use standfast_domain::error::CommandRejection;
pub use standfast_ports as ports;

pub use crate::dispatch::claims::effects;
use crate::ports::StoreError;
pub use crate::request_error::RequestError;
pub use crate::runtime::conflict::retry_on_conflict;
pub use crate::runtime::core::EngineCounters;
pub use crate::runtime::core::limiter::{LIMITS, parse_limit_member};
pub use crate::runtime::engine::{
    DeliveryOutcome, DueDelivery, Engine, LimitStatus, QueueOptions, QueueSettings, ReadySteps,
};
pub use crate::runtime::lane::ExecutionResult;
pub use crate::runtime::store_monitor::StoreMonitor;

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The domain rejected it; nothing has changed.
    #[error(transparent)]
    Refused(#[from] CommandRejection),
    /// The store failed. Retrying is always safe.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl EngineError {
    /// Returns whether the task or step does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(
            self,
            Self::Refused(CommandRejection::TaskNotFound(_) | CommandRejection::StepNotFound(_))
        )
    }

    /// Returns whether the store is unavailable or read-only. The engine logs that once per outage.
    pub fn is_outage(&self) -> bool {
        matches!(
            self,
            Self::Store(
                StoreError::Unavailable(_) | StoreError::ReadOnly(_) | StoreError::Unreplicated(_)
            )
        )
    }
}
