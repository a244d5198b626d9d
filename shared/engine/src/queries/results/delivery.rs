//! Delivers results from the outbox: to publishers, and from blocked child tasks to their parents.

use serde_json::{Value, json};
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::queries::results::ResultStatus;
use standfast_domain::rules::{ChildrenCommand, Command};
use standfast_domain::state::record::{Payload, ResultRecipient};
use standfast_domain::state::view::View;
use standfast_expressions::json_bytes;

use super::TaskResult;
use crate::runtime::outbox::{OutgoingMessage, Recipient};
use crate::{Engine, EngineError};

/// Hex digits of the digest in a message ID. It only distinguishes the results of one task.
const DIGEST_CHARS: usize = 16;
/// Bytes of a plan's evaluated `output` that are sent in a message, well within a broker's limit.
const MESSAGE_RESULT_BYTES_MAX: usize = 2 * 1024 * 1024;

impl Engine {
    /// Delivers the task's current result, returning the message to publish if there is one.
    /// A task that is pending again needs nothing: a later commit queues another delivery.
    pub(crate) async fn deliver_result(
        &self,
        task: &TaskId,
        to: &ResultRecipient,
    ) -> Result<Option<OutgoingMessage>, EngineError> {
        let mut view = View::new(task.clone());
        let result = self.task_result_from(&mut view).await?;
        let ResultRecipient::Queue(to) = to else {
            if let ResultStatus::Blocked(_) = result.status {
                self.report_blocked(&view).await?;
            }
            return Ok(None);
        };
        let header = view.header().ok();
        if let Some(header) = header.filter(|it| it.continued().is_some()) {
            // The result of a chain is that of its last generation.
            let (latest, _) = self.latest_generation(task, header).await?;
            if latest != *task {
                let request = Command::RequestResult(to.clone());
                self.execute(&latest, request, Principal::system(), Vec::new()).await?;
                return Ok(None);
            }
        }
        let first = header.and_then(|it| it.lineage().chain.as_ref()).map_or(task, |it| &it.first);
        let Some(mut body) = body(first, result) else { return Ok(None) };
        if let Some(error) = body.pointer_mut("/result/error") {
            let sensitive = self.sensitive_data_of(task).await?;
            sensitive.errors.hide_details(error);
            if let Some(Value::String(message)) = error.get_mut("message") {
                sensitive.mask_message(message);
            }
        }
        // A retry or rewind that ends the same way is a new result, not a duplicate.
        let progress = header.map(|header| (header.round, header.attempts));
        let digest = digest_hex(&json!([progress, body]));
        Ok(Some(OutgoingMessage {
            to: Recipient::Reply(to.queue.clone()),
            message_id: format!("result/{task}/{}", &digest[..DIGEST_CHARS]),
            correlation_id: to.correlation_id.clone(),
            body,
        }))
    }

    async fn report_blocked(&self, child: &View) -> Result<(), EngineError> {
        let Some(link) = child.meta().ok().and_then(|meta| meta.parent.as_ref()) else {
            return Ok(());
        };
        let command = ChildrenCommand::Blocked(link.position.clone());
        let command = Command::Children { step: link.position.step.clone(), command };
        self.execute(link.parent(), command, Principal::system(), Vec::new()).await.map(drop)
    }
}

/// Builds the protocol's `ResultLine`; `None` for a pending task.
fn body(task: &TaskId, result: TaskResult) -> Option<Value> {
    let (status, field, value) = match result.status {
        ResultStatus::Pending => return None,
        ResultStatus::Completed(Payload::Blob { bytes, .. }) => {
            return Some(too_large(task, bytes));
        }
        ResultStatus::Completed(Payload::Inline(output)) => match json_bytes(&output) {
            bytes if bytes > MESSAGE_RESULT_BYTES_MAX => {
                return Some(too_large(task, bytes as u64));
            }
            _ => ("completed", "output", output),
        },
        ResultStatus::Failed(error) => ("failed", "error", json!(error)),
        ResultStatus::Cancelled(error) => ("cancelled", "error", json!(error)),
        ResultStatus::Blocked(error) => ("blocked", "error", json!(error)),
    };
    let result = json!({ "task": task, "state": result.state, "status": status, field: value });
    Some(json!({ "task": task, "result": result }))
}

/// Builds a problem response, because a result without `output` would be read as `null`.
fn too_large(task: &TaskId, bytes: u64) -> Value {
    let detail = format!(
        "the task completed, but its result of {bytes} bytes is too large for a message; read it \
         from GET /v1/tasks/{task}/result"
    );
    let problem = json!({
        "type": "https://standfast.dev/problems/too_large",
        "title": "the result is too large",
        "status": 413,
        "detail": detail,
    });
    json!({ "task": task, "problem": problem })
}
