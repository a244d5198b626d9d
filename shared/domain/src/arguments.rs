//! Converts a function's `arguments`, which are strings as typed on a command line, to its input.

pub mod conversion;

use std::borrow::Cow;

use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use crate::ids::Queue;
use crate::json::{self, JsonLimits};
use crate::plan::Fault;
use crate::plan::definition::Definitions;
use crate::plan::faults::{FaultCollector, join, quoted};
use crate::plan::read::QUEUE_DEFAULT;

/// JSON Schema types, and how an error describes them.
const TYPES: [(&str, &str); 7] = [
    ("string", "a string"),
    ("integer", "an integer"),
    ("number", "a number"),
    ("boolean", "true or false"),
    ("array", "a JSON array"),
    ("object", "a JSON object"),
    ("null", "null"),
];

/// Starts the error for a number, boolean or null whose parameter has no known type.
pub const UNKNOWN_TYPE: &str = "the parameter has no declared type";

/// In `{function: NAME, arguments: {…}}`, replaces the arguments by the input that they stand for.
pub fn to_input<'p>(
    plan: &'p Value,
    definitions: &Definitions,
    has_handler: impl Fn(&str) -> bool,
) -> Result<Cow<'p, Value>, Vec<Fault>> {
    let (Some(name), Some(arguments)) = (plan["function"].as_str(), plan.get("arguments")) else {
        return Ok(Cow::Borrowed(plan));
    };
    let mut fields = plan.as_object().cloned().unwrap_or_default();
    fields.remove("arguments");
    if fields.contains_key("input") {
        let message = "expected either `arguments` or `input`".to_owned();
        return Err(vec![Fault { pointer: "/arguments".to_owned(), message }]);
    }
    if let Some(message) = definitions.ambiguity(name).filter(|_| plan["queue"].is_null()) {
        return Err(vec![Fault { pointer: "/queue".to_owned(), message }]);
    }
    // An unknown function is rejected as such. Its arguments may be valid once it has types.
    if has_handler(name) || plan["wait_for_handlers"] == true {
        let schema = parameters(plan, definitions).unwrap_or(&Value::Null);
        fields.insert("input".to_owned(), convert(arguments, schema)?);
    }
    Ok(Cow::Owned(Value::Object(fields)))
}

/// Returns the JSON Schema of the input of the function that a start names, if it has one.
pub fn parameters<'d>(start: &Value, definitions: &'d Definitions) -> Option<&'d Value> {
    let name = start["function"].as_str()?;
    let queue = start["queue"].as_str().or(definitions.route(name).map(Queue::as_str));
    definitions.on(name, &Queue::new(queue.unwrap_or(QUEUE_DEFAULT)).ok()?)?.parameters()
}

/// Converts `arguments` by the JSON Schema that the function's worker announced, if any. Only
/// `required`, `additionalProperties` and the `type` of each property are used.
fn convert(arguments: &Value, schema: &Value) -> Result<Value, Vec<Fault>> {
    let mut errors = FaultCollector::new();
    let mut input = Map::new();
    if !arguments.is_object() {
        errors.push("/arguments", "expected an object");
    }
    for (name, text) in arguments.as_object().into_iter().flatten() {
        let parameter = schema["properties"].get(name);
        let value = match text.as_str() {
            _ if parameter.is_none() && schema["additionalProperties"] == false => {
                Err(unknown_parameter(schema))
            }
            None => Ok(text.clone()),
            Some(text) => value(text, &types(parameter.unwrap_or(&Value::Null))),
        };
        match value {
            Ok(value) => drop(input.insert(name.clone(), value)),
            Err(message) => errors.push(join("/arguments", name), message),
        }
    }
    for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        if arguments.get(name).is_none() {
            errors.push(join("/arguments", name), "missing required argument");
        }
    }
    let errors = errors.into_sorted();
    if errors.is_empty() { Ok(Value::Object(input)) } else { Err(errors) }
}

fn unknown_parameter(schema: &Value) -> String {
    let names = schema["properties"].as_object().into_iter().flat_map(Map::keys);
    match Vec::from_iter(names.map(|name| format!("`{name}`"))).join(", ") {
        names if names.is_empty() => "the function takes no arguments".to_owned(),
        names => format!("unknown parameter; expected one of {names}"),
    }
}

/// Returns a parameter's types, or none if it accepts any.
fn types(parameter: &Value) -> Vec<&str> {
    match &parameter["type"] {
        Value::Array(types) => types.iter().filter_map(Value::as_str).collect(),
        other => Vec::from_iter(other.as_str()),
    }
}

fn value(text: &str, types: &[&str]) -> Result<Value, String> {
    // Also accept the literals as Python spells them.
    let json = match text {
        "True" => "true",
        "False" => "false",
        "None" => "null",
        other => other,
    };
    let accepts = |name: &str| types.is_empty() || types.contains(&name);
    let accepts_number = accepts("number") || accepts("integer");
    match json::read(json.as_bytes(), JsonLimits::VALUE) {
        // With a string as the alternative, a spelling that JSON would not preserve is ambiguous:
        // `1.10` may be a price or a version.
        Ok(value)
            if has_type(&value, accepts) && accepts("string") && is_respelled(&value, text) =>
        {
            Err(format!(
                "{} is ambiguous: write {value}, or '\"{text}\"' for a string",
                quoted(text)
            ))
        }
        Ok(value) if types.is_empty() && is_literal(&value) => {
            Err(format!("{UNKNOWN_TYPE}; send the JSON value {value}, or quote it for a string"))
        }
        Ok(value) if has_type(&value, accepts) => Ok(value),
        // Well-formed but unsupported JSON, such as 1e999 or duplicate keys.
        Err(errors)
            if (accepts_number || accepts("object") || accepts("array"))
                && serde_json::from_str::<IgnoredAny>(json).is_ok() =>
        {
            let reasons = Vec::from_iter(errors.into_iter().map(|error| error.message));
            Err(reasons.join("; "))
        }
        Ok(_) | Err(_) if accepts("string") => Ok(text.into()),
        Ok(_) | Err(_) => {
            let expected = TYPES.iter().filter(|(name, _)| accepts(name)).map(|(_, text)| *text);
            let expected = Vec::from_iter(expected).join(" or ");
            Err(format!("expected {expected}, found {}", quoted(text)))
        }
    }
}

fn has_type(value: &Value, accepts: impl Fn(&str) -> bool) -> bool {
    match value {
        Value::Null => accepts("null"),
        Value::Bool(_) => accepts("boolean"),
        Value::Number(number) => accepts("number") || (!number.is_f64() && accepts("integer")),
        Value::String(_) => accepts("string"),
        Value::Array(_) => accepts("array"),
        Value::Object(_) => accepts("object"),
    }
}

/// Returns true for a value whose text could also be meant as a string.
fn is_literal(value: &Value) -> bool {
    matches!(value, Value::Null | Value::Bool(_) | Value::Number(_))
}

fn is_respelled(value: &Value, text: &str) -> bool {
    let canonical = value.to_string();
    is_literal(value) && canonical != text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_takes_the_type_of_its_parameter() {
        for (text, types, expected) in [
            ("17", &["string"][..], json!("17")),
            ("1.10", &["string", "null"], json!("1.10")),
            ("1e999", &["string"], json!("1e999")),
            ("False", &["string"], json!("False")),
            ("\"17\"", &["string"], json!("17")),
            ("null", &["string", "null"], json!(null)),
            ("19.90", &["number"], json!(19.9)),
            ("-3", &["integer"], json!(-3)),
            ("False", &["boolean"], json!(false)),
            ("None", &["object", "null"], json!(null)),
            ("[1, {\"a\": null}]", &["array"], json!([1, { "a": null }])),
            ("[17]", &[], json!([17])),
        ] {
            assert_eq!(value(text, types), Ok(expected), "{text} as {types:?}");
        }
        for text in ["", "Order 17", "01234", "+4915", "[draft] notes", "${{ x }}", "1.2.3"] {
            assert_eq!(value(text, &[]), Ok(json!(text)));
        }
    }

    #[test]
    fn a_value_that_does_not_fit_or_would_be_altered_is_rejected() {
        for (text, types, expected) in [
            ("two", &["integer"][..], "expected an integer, found"),
            ("2.5", &["integer"], "expected an integer, found"),
            ("19,90", &["number", "null"], "expected a number or null, found"),
            ("yes", &["boolean"], "expected true or false, found"),
            ("a,b", &["array"], "expected a JSON array, found"),
            ("1.10", &[], "is ambiguous: write 1.1, or '\"1.10\"'"),
            ("False", &[], "is ambiguous: write false"),
            ("17", &[], UNKNOWN_TYPE),
            ("true", &[], UNKNOWN_TYPE),
        ] {
            let error = value(text, types).unwrap_err();
            assert!(error.contains(expected), "{text} as {types:?}: {error}");
        }
        for text in ["1e999", "99999999999999999999", "{\"a\":1,\"a\":2}"] {
            assert!(value(text, &[]).is_err(), "{text}");
        }
    }

    #[test]
    fn arguments_replace_the_input_and_cannot_be_combined_with_it() {
        let convert =
            |plan: Value| to_input(&plan, &Definitions::NONE, |_| true).map(Cow::into_owned);
        let converted = convert(json!({ "function": "f", "arguments": { "n": 1 } }));
        assert_eq!(converted, Ok(json!({ "function": "f", "input": { "n": 1 } })));
        assert!(convert(json!({ "function": "f", "arguments": {}, "input": {} })).is_err());
        assert!(convert(json!({ "function": "f", "arguments": ["1"] })).is_err());
    }

    #[test]
    fn unknown_and_missing_arguments_are_named() {
        let schema = json!({ "properties": { "order": {}, "note": {} }, "required": ["order"],
                             "additionalProperties": false });
        let errors = convert(&json!({ "ordr": "17", "note": 1 }), &schema).unwrap_err();
        let pointers = Vec::from_iter(errors.iter().map(|error| error.pointer.as_str()));
        assert_eq!(pointers, ["/arguments/order", "/arguments/ordr"]);
        assert_eq!(convert(&json!({ "any": "a" }), &Value::Null), Ok(json!({ "any": "a" })));
    }
}
