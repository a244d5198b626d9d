//! The result or error of a finished task.

use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::queries::results::ResultStatus;
use standfast_domain::state::record::Payload;

use crate::views::text::{bytes, line};

/// Characters of a result or error message that are shown.
const CHARS_MAX: usize = 400;

pub(super) fn lines(task: &TaskId, status: &ResultStatus) -> Vec<String> {
    let (text, is_partial) = match status {
        ResultStatus::Completed(Payload::Inline(Value::Null))
        | ResultStatus::Pending
        | ResultStatus::Cancelled(_)
        | ResultStatus::Blocked(_) => return Vec::new(),
        ResultStatus::Completed(Payload::Inline(value)) => (format!("result: {value}"), false),
        ResultStatus::Completed(Payload::Blob { bytes: size, .. }) => {
            (format!("result: {} of JSON", bytes(*size)), true)
        }
        ResultStatus::Failed(error) => {
            let origin = match &error.step {
                Some(step) if error.task == *task => format!("step `{step}` failed: "),
                Some(step) => format!("step `{}/{step}` failed: ", error.task),
                None => String::new(),
            };
            (format!("error: {origin}{}", error.message), error.details.stack.is_some())
        }
    };
    let mut lines = vec![line(&text, CHARS_MAX)];
    if is_partial || text.chars().nth(CHARS_MAX).is_some() {
        lines.push(format!("details: standfast result {task}"));
    }
    lines
}
