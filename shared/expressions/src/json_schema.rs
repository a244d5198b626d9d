//! Validates answers against a self-contained JSON Schema.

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
