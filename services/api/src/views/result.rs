//! A task's result in the wire format.

use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::queries::results::{ResultStatus as Status, TaskError as StoredError};
use standfast_domain::state::record::Payload;
use standfast_engine::queries::results::TaskResult as StoredResult;
use standfast_protocol::results::{ResultStatus, TaskError, TaskResult};

use super::{error_details, task};

/// Renders a result whose output has been loaded.
pub(crate) fn view(id: &TaskId, found: StoredResult) -> TaskResult {
    let (status, output, error) = match found.status {
        Status::Pending => (ResultStatus::Pending, Value::Null, None),
        Status::Completed(Payload::Inline(output)) => (ResultStatus::Completed, output, None),
        Status::Completed(Payload::Blob { .. }) => unreachable!("`read_results` loads blobs"),
        Status::Failed(error) => (ResultStatus::Failed, Value::Null, Some(error)),
        Status::Cancelled(error) => (ResultStatus::Cancelled, Value::Null, Some(error)),
        Status::Blocked(error) => (ResultStatus::Blocked, Value::Null, Some(error)),
    };
    let mut result = TaskResult::new(id.as_str(), task::state(found.state), status);
    result.output = output;
    result.error = error.map(|error| error_view(*error));
    result
}

fn error_view(stored: StoredError) -> TaskError {
    let mut error = TaskError::default();
    error.message = stored.message;
    error.reason = Some(stored.reason.to_owned());
    error.task = Some(stored.task.to_string());
    error.step = stored.step.map(|step| step.to_string());
    error.details = error_details::view(&stored.details);
    error
}
