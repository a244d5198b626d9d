//! Benchmarks the production engine, worker, scheduler and API with a no-op handler.
//!
//! The caller provides the store and the broker. Only settings available in production are used.

mod job;
mod jobs;
mod submission;
mod system;

mod installation;
mod submit_client;

mod noop;
mod resource_meter;
mod statistics;

pub use installation::{BenchInstallation, BenchInstallationOptions, queue};
pub use job::{BenchJob, BenchSize};
pub use jobs::{JobError, run};
pub use noop::NoopHandler;
pub use resource_meter::{ResourceMeter, ResourceUsage};
pub use statistics::{JobSample, LatencyStatistics, RunStatistics};
pub use submission::{SubmitProtocol, SystemError, TaskSubmitter};
pub use submit_client::{IntakeExchange, SubmitClient};
pub use system::{BenchSystem, BenchTaskState};
