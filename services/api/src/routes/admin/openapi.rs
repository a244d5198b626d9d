//! Completes the OpenAPI document that is derived from the handlers and wire types.

mod constraints;

use serde_json::{Value, json};
use standfast_protocol::headers::{OCTETS, PROBLEM_JSON};
use standfast_protocol::limits;
use utoipa::openapi::OpenApi;

use crate::middleware::guard::is_open;

const DESCRIPTION: &str = "Submit, inspect and control durable tasks. Errors are RFC 9457 \
    problems. Times are RFC 3339. The server applies `maxLength` to the bytes of a string's UTF-8 \
    encoding.";

macro_rules! links {
    ($($name:ident),*) => {
        &[$((concat!("[`crate::limits::", stringify!($name), "`]"), limits::$name as u64)),*]
    };
}

/// Rustdoc links in descriptions, and the values that replace them.
const LIMIT_LINKS: &[(&str, u64)] = links![
    ARTIFACTS_MAX,
    DETAILS_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    NOTE_BYTES_MAX,
    SEND_TIMEOUT_MS_DEFAULT,
    SEND_TIMEOUT_MS_MAX,
    SEND_WINDOW_MS_DEFAULT,
    SEND_WINDOW_MS_MAX,
    WAIT_MS_MAX,
    WORDS_BYTES_MAX
];

/// Adds authentication, error responses and constraints.
pub(crate) fn complete(derived: &OpenApi) -> Value {
    let mut document = json!(derived);
    document["info"]["description"] = DESCRIPTION.into();
    document["security"] = json!([{ "token": [] }]);
    let components = &mut document["components"];
    components["securitySchemes"] = json!({ "token": { "type": "http", "scheme": "bearer" } });
    constraints::add_to_schemas(&mut components["schemas"]);
    for (path, item) in entries(&mut document["paths"]) {
        entries(item).for_each(|(_, operation)| complete_operation(path, operation));
    }
    remove_rust_details(&mut document);
    document
}

fn complete_operation(path: &str, operation: &mut Value) {
    // Handler names repeat between modules, and operation IDs must be unique.
    let name = [&operation["tags"][0], &operation["operationId"]];
    operation["operationId"] = name.map(|part| part.as_str().unwrap_or_default()).join("_").into();
    operation["responses"]["default"] = json!({
        "description": "An error",
        "content": { PROBLEM_JSON: { "schema": { "$ref": "#/components/schemas/Problem" } } },
    });
    if is_open(path) {
        operation["security"] = json!([{}]);
    }
    let parameters = operation.get_mut("parameters").and_then(Value::as_array_mut);
    parameters.into_iter().flatten().for_each(|it| constraints::add_to_parameter(path, it));
}

/// Replaces rustdoc links with values, and `Vec<u8>` (an array of integers) with binary data.
fn remove_rust_details(value: &mut Value) {
    match value {
        Value::String(text) if text.contains("[`") => {
            for (link, limit) in LIMIT_LINKS {
                *text = text.replace(link, &limit.to_string());
            }
        }
        Value::Array(items) => items.iter_mut().for_each(remove_rust_details),
        Value::Object(fields) => {
            if let Some(content) = fields.get_mut(OCTETS) {
                content["schema"] = json!({ "type": "string", "format": "binary" });
            }
            fields.values_mut().for_each(remove_rust_details);
        }
        _ => {}
    }
}

fn entries(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}
