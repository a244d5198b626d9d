//! Verifies a task by checking its hash chain and replaying its events against its records.

mod claims;
mod digests;
mod expected;
mod log_fold;
mod stored;
mod task_check;

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;

pub(crate) use self::log_fold::LogFold;
pub use self::log_fold::TaskFault;
pub(crate) use self::stored::FoundRecord;
pub(crate) use self::task_check::TaskCheck;
use crate::ports::StoreError;
use crate::{Engine, EngineError};

/// The result of verifying a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskVerification {
    /// The number of events that passed verification.
    pub events: u64,
    /// All problems found, with those in events first.
    pub faults: Vec<TaskFault>,
}

/// Verifies a task, which may keep running during the check.
#[boxed]
pub async fn verify(engine: &Engine, task: &TaskId) -> Result<TaskVerification, EngineError> {
    let check = match check(engine, task).await {
        // For example, a damaged archive.
        Err(EngineError::Store(StoreError::Corrupt(message))) => {
            let fault = TaskFault { sequence: None, record: None, message, is_repairable: false };
            return Ok(TaskVerification { events: 0, faults: vec![fault] });
        }
        check => check?,
    };
    Ok(TaskVerification { events: check.log.next, faults: check.faults() })
}

/// Checks a task, and returns its replayed log with the problems found.
pub(crate) async fn check<'e>(
    engine: &'e Engine,
    task: &TaskId,
) -> Result<TaskCheck<'e>, EngineError> {
    let mut check = TaskCheck::new(engine, task);
    if !check.check_header().await? {
        return Err(CommandRejection::TaskNotFound(task.clone()).into());
    }
    match check.is_log_unusable() {
        true => check.check_readable().await?,
        false => check.check_records().await?,
    }
    Ok(check)
}
