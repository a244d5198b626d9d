//! The size limits of a submission.

use serde_json::Value;
use standfast_domain::json::{PLAN_BYTES_MAX, VALUE_BYTES_MAX};
use standfast_expressions::json_bytes;

use crate::RequestError;

/// Checks the size of an unvalidated plan. Its input has a limit of its own.
pub fn check_size(body: &Value) -> Result<(), RequestError> {
    let (mut input, mut plan) = (0, 0);
    for (name, value) in body.as_object().into_iter().flatten() {
        match name.as_str() {
            "input" | "arguments" => input += json_bytes(value),
            _ => plan += r#""":,"#.len() + name.len() + json_bytes(value),
        }
    }
    let sizes = [("input", input, VALUE_BYTES_MAX), ("plan", plan + "}".len(), PLAN_BYTES_MAX)];
    match sizes.into_iter().find(|(_, found, most)| found > most) {
        Some((what, found, most)) => Err(RequestError::TooLarge(format!(
            "the {what} has {found} bytes, and the limit is {most}"
        ))),
        None => Ok(()),
    }
}
