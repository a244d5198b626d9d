//! A task's result in the wire format.

use serde_json::Value;
use standfast_domain::queries::results::{ResultStatus as Status, TaskError as StoredError};
use standfast_domain::state::record::Payload;
use standfast_domain::state::view::View;
use standfast_protocol::results::{ResultStatus, TaskError, TaskResult};

use super::{error_details, task};
use crate::Api;
use crate::middleware::problems::ApiError;

/// Returns the result of a task, loading the records that `view` lacks. The view may be empty.
pub(crate) async fn task_result(api: &Api, mut view: View) -> Result<TaskResult, ApiError> {
    let found = api.engine().task_result_from(&mut view).await?;
    let (status, output, error) = match found.status {
        Status::Pending => (ResultStatus::Pending, Value::Null, None),
        Status::Completed(output) => (ResultStatus::Completed, value(api, output).await?, None),
        Status::Failed(error) => (ResultStatus::Failed, Value::Null, Some(error)),
        Status::Cancelled(error) => (ResultStatus::Cancelled, Value::Null, Some(error)),
        Status::Blocked(error) => (ResultStatus::Blocked, Value::Null, Some(error)),
    };
    let mut result = TaskResult::new(view.task().as_str(), task::state(found.state), status);
    result.output = output;
    result.error = error.map(|error| error_view(*error));
    Ok(result)
}

async fn value(api: &Api, payload: Payload) -> Result<Value, ApiError> {
    match payload {
        Payload::Inline(value) => Ok(value),
        Payload::Blob { name, .. } => {
            let bytes = api.blobs().get(&name).await?;
            serde_json::from_slice(&bytes).map_err(|error| ApiError::internal(&error))
        }
    }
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
