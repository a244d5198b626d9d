//! Validates the `arguments` of a function against the schema that its worker announced.

use serde_json::Value;
use standfast_domain::arguments::parameters;
use standfast_domain::plan::Fault;
use standfast_domain::plan::definition::Definitions;
use standfast_expressions::json_schema::{answer_faults, schema_fault};

/// Checks what the conversion of each argument cannot, such as the items of a list. `converted` is
/// the submitted plan with `input` in place of `arguments`.
pub(super) fn argument_faults(
    submitted: &Value,
    converted: &Value,
    definitions: &Definitions,
) -> Vec<Fault> {
    let schema = submitted.get("arguments").and_then(|_| parameters(submitted, definitions));
    // A schema with an unsupported pattern is left to the function's own validation.
    let Some(schema) = schema.filter(|schema| schema_fault(schema).is_none()) else {
        return Vec::new();
    };
    let violations = answer_faults(schema, &converted["input"]).into_iter();
    violations
        .map(|it| Fault { pointer: format!("/arguments{}", it.pointer), message: it.message })
        .collect()
}
