//! Validates inputs and outputs that an operator or approver supplies.

use std::collections::BTreeMap;

use serde_json::Value;
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::plan::{Fault, LiteralInput, Uses};
use standfast_domain::state::record::Definition;

use crate::RequestError;
use crate::commands::submission::{HandlerCatalog, checkable_input};

/// Validates a step's new input, which must keep the step's side effect class.
pub(crate) fn modification_faults(
    handlers: &dyn HandlerCatalog,
    definition: &Definition,
    input: &Value,
) -> Vec<(String, String)> {
    if !input.is_object() && definition.plan.literal != LiteralInput::All {
        return vec![(String::new(), "expected an object".to_owned())];
    }
    let Uses::Handler(handler) = &definition.plan.uses else { return Vec::new() };
    let name = handler.as_str();
    let checkable = |input| checkable_input(input, &definition.plan.literal);
    let Some(mut faults) = handlers.check(name, &checkable(input)) else { return Vec::new() };
    let class = |with: &Value| handlers.effect_class(name, with);
    if faults.is_empty() && class(input) != class(&definition.plan.with) {
        let message = "the new input would change the step's side effect class";
        faults.push((String::new(), message.to_owned()));
    }
    faults
}

/// Returns an error if a supplied output is too large to store inline.
pub(crate) fn output_size_fault(output: &Value) -> Option<(String, String)> {
    let bytes = output.to_string().len();
    let message = || format!("expected at most {OUTPUT_INLINE_BYTES_MAX} bytes, found {bytes}");
    (bytes > OUTPUT_INLINE_BYTES_MAX).then(|| (String::new(), message()))
}

/// Replaces existing fields of an input.
pub(crate) fn replace_fields(
    input: &mut Value,
    fields: BTreeMap<String, Value>,
) -> Result<(), RequestError> {
    let known = input.as_object_mut().filter(|known| !known.is_empty());
    let known = known.ok_or_else(|| RequestError::invalid("/input", "the task has no input"))?;
    if fields.is_empty() {
        return Err(RequestError::invalid(
            "/input",
            "expected at least one field with its new value",
        ));
    }
    for (name, value) in fields {
        let Some(field) = known.get_mut(&name) else {
            let known: Vec<&str> = known.keys().map(String::as_str).collect();
            let message = format!("expected one of the task's inputs: {}", known.join(", "));
            return Err(RequestError::invalid(&format!("/input/{name}"), message));
        };
        *field = value;
    }
    Ok(())
}

/// Fails if there are errors, whose pointers are relative to `prefix`.
pub(crate) fn reject_faults(
    prefix: &str,
    faults: Vec<(String, String)>,
) -> Result<(), RequestError> {
    if faults.is_empty() {
        return Ok(());
    }
    let fault = |(at, message)| Fault { pointer: format!("{prefix}{at}"), message };
    Err(RequestError::Invalid(faults.into_iter().map(fault).collect()))
}
