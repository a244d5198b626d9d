//! Validates answers against a self-contained JSON Schema.

use jsonschema::{PatternOptions, Validator};
use serde_json::Value;
use standfast_domain::plan::Fault;

/// Faults of an answer that are told; more would be a wall of text.
const FAULTS_SHOWN: usize = 20;

fn validator(schema: &Value) -> Result<Validator, String> {
    // Patterns that backtrack could take for ever.
    let options = jsonschema::options().with_pattern_options(PatternOptions::regex());
    options.build(schema).map_err(|error| {
        let place = error.instance_path().as_str();
        let place = if place.is_empty() { String::new() } else { format!("{place}: ") };
        format!("expected a JSON Schema without external references; {place}{error}")
    })
}

/// Says what is wrong with a schema itself, if anything is.
pub fn schema_fault(schema: &Value) -> Option<String> {
    validator(schema).err()
}

/// Says where an answer does not follow its schema.
pub fn answer_faults(schema: &Value, answer: &Value) -> Vec<Fault> {
    let validator = match validator(schema) {
        Ok(validator) => validator,
        Err(message) => return vec![Fault { pointer: String::new(), message }],
    };
    let errors = validator.iter_errors(answer).take(FAULTS_SHOWN);
    let fault = |error: jsonschema::ValidationError<'_>| Fault {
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
    fn an_answer_is_held_to_its_schema() {
        let schema = json!({ "type": "object", "required": ["region"],
                             "properties": { "region": { "enum": ["eu", "us"] } } });
        assert!(answer_faults(&schema, &json!({ "region": "eu" })).is_empty());
        let faults = answer_faults(&schema, &json!({ "region": "asia" }));
        assert_eq!(faults[0].pointer, "/region");
        assert_eq!(answer_faults(&schema, &json!({})).len(), 1);
    }

    #[test]
    fn a_schema_refers_to_nothing_outside() {
        assert_eq!(schema_fault(&json!({ "type": "string" })), None);
        assert!(schema_fault(&json!({ "type": 5 })).is_some());
        for place in ["https://example.com/schema.json", "file:///etc/passwd"] {
            assert!(schema_fault(&json!({ "$ref": place })).is_some(), "{place}");
        }
    }
}
