//! Validates answers and inputs against a self-contained JSON Schema.

use jsonschema::error::ValidationErrorKind;
use jsonschema::paths::Location;
use jsonschema::{PatternOptions, Validator};
use serde_json::Value;

/// The maximum number of errors reported for one answer, to keep the response readable.
const FAULTS_SHOWN: usize = 20;

/// One way in which an answer does not match its schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A JSON Pointer into the answer.
    pub pointer: String,
    pub message: String,
}

fn validator(schema: &Value) -> Result<Validator, String> {
    // Use the linear-time regex engine, because a backtracking pattern could run indefinitely.
    let options = jsonschema::options().with_pattern_options(PatternOptions::regex());
    options.build(schema).map_err(|error| {
        let place = error.instance_path().as_str();
        let place = if place.is_empty() { String::new() } else { format!("{place}: ") };
        format!("expected a JSON Schema without external references; {place}{error}")
    })
}

/// Returns an error message if the schema itself is invalid.
pub fn schema_fault(schema: &Value) -> Option<String> {
    validator(schema).err()
}

/// Returns the errors from validating an answer against its schema.
pub fn answer_faults(schema: &Value, answer: &Value) -> Vec<Violation> {
    let validator = match validator(schema) {
        Ok(validator) => validator,
        Err(message) => return vec![Violation { pointer: String::new(), message }],
    };
    let errors = validator.iter_errors(answer).take(FAULTS_SHOWN);
    let fault = |error: jsonschema::ValidationError<'_>| Violation {
        pointer: error.instance_path().as_str().to_owned(),
        message: error.to_string(),
    };
    errors.map(fault).collect()
}

/// One way in which a handler's input does not match its schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InputViolation {
    /// A JSON Pointer to the field, also if it is missing.
    pub pointer: String,
    /// It does not quote the value, which may be large or sensitive.
    pub message: String,
    /// False if it is only about the value's type or presence.
    pub may_concern_parts: bool,
}

/// Returns all errors in an input. A schema that is not supported, for example because of its
/// patterns, leaves validation to the handler.
pub fn input_violations(schema: &Value, input: &Value) -> Vec<InputViolation> {
    let Ok(validator) = validator(schema) else { return Vec::new() };
    let mut found = Vec::new();
    for error in validator.iter_errors(input) {
        let mut push = |at: &Location, message: String, may_concern_parts| {
            let pointer = at.as_str().to_owned();
            found.push(InputViolation { pointer, message, may_concern_parts });
        };
        let at = error.instance_path();
        match error.kind() {
            ValidationErrorKind::Required { property: Value::String(name) } => {
                push(&at.join(name), "missing required field".to_owned(), false);
            }
            ValidationErrorKind::AdditionalProperties { unexpected } => {
                for name in unexpected {
                    push(&at.join(name), "unknown field".to_owned(), false);
                }
            }
            kind => {
                let is_type = matches!(kind, ValidationErrorKind::Type { .. });
                push(at, error.masked_with("the value").to_string(), !is_type);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_answer_is_validated_against_its_schema() {
        let schema = json!({ "type": "object", "required": ["region"],
                             "properties": { "region": { "enum": ["eu", "us"] } } });
        assert!(answer_faults(&schema, &json!({ "region": "eu" })).is_empty());
        let faults = answer_faults(&schema, &json!({ "region": "asia" }));
        assert_eq!(faults[0].pointer, "/region");
        assert_eq!(answer_faults(&schema, &json!({})).len(), 1);
    }

    #[test]
    fn invalid_schemas_and_external_references_are_rejected() {
        assert_eq!(schema_fault(&json!({ "type": "string" })), None);
        assert!(schema_fault(&json!({ "type": 5 })).is_some());
        for place in ["https://example.com/schema.json", "file:///etc/passwd"] {
            assert!(schema_fault(&json!({ "$ref": place })).is_some(), "{place}");
        }
    }
}
