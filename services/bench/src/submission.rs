//! The task submission interface and its errors.

use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_engine::EngineError;
use standfast_engine::blobs::BlobError;

/// An error from the system under test.
#[derive(Debug, thiserror::Error)]
pub enum SystemError {
    /// The store or the engine.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The folder for blobs.
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// A plan of the benchmark was refused.
    #[error("submit a benchmark plan: {0}")]
    Plan(String),
    /// A submission through the SDK failed.
    #[error("submit through the SDK: {0}")]
    Submission(#[from] standfast_sdk::Error),
    /// RabbitMQ is not configured.
    #[error("submit over AMQP: RabbitMQ is not configured")]
    NoBroker,
    /// A process is unreachable.
    #[error("reach the installation: {0}")]
    Unreachable(String),
}

/// Protocols for submitting through the SDK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubmitProtocol {
    /// `POST /v1/tasks`.
    Http,
    /// `submit` messages.
    Amqp,
}

/// Accepts submissions.
#[async_trait]
pub trait TaskSubmitter: Send + Sync {
    /// Submits a plan; it is stored when this returns.
    async fn submit(&self, plan: &Value) -> Result<TaskId, SystemError>;
}
