//! The system under test.

use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;

use crate::submission::{SubmitProtocol, SystemError, TaskSubmitter};
use crate::submit_client::SubmitClient;

/// A task's state, simplified for benchmarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BenchTaskState {
    /// There is no such task.
    Missing,
    /// It is stored and has not completed.
    Open,
    /// It has completed.
    Completed,
}

/// A system that accepts and runs tasks.
#[async_trait]
pub trait BenchSystem: TaskSubmitter {
    /// Submits a plan of one step and waits until its completion is stored.
    async fn run_task(&self, plan: &Value) -> Result<TaskId, SystemError>;

    /// Returns the number of successful attempts so far.
    async fn succeeded(&self) -> Result<u64, SystemError>;

    /// Returns a task's state.
    async fn task_state(&self, task: &TaskId) -> Result<BenchTaskState, SystemError>;

    /// Returns the time that timers go by.
    async fn now(&self) -> Result<Time, SystemError>;

    /// Connects an SDK client.
    async fn open_client(&self, door: SubmitProtocol) -> Result<SubmitClient, SystemError>;

    /// Returns a poll interval that does not affect the measurement.
    fn poll_interval(&self) -> Duration;
}
