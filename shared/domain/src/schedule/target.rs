//! What a schedule or event trigger starts.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The task that a schedule or trigger starts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Target {
    /// The submission, which is validated for each run.
    pub plan: Value,
    /// Templates for the fields of its input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Value>,
}

impl Target {
    /// Returns the submission, with fields added to its input.
    pub fn submission(&self, input: Map<String, Value>) -> Value {
        let mut plan = self.plan.clone();
        match &mut plan["input"] {
            Value::Object(own) => own.extend(input),
            own @ Value::Null => *own = Value::Object(input),
            _ => {} // its validation reports that
        }
        plan
    }

    /// Returns the function that it starts by name.
    pub fn function(&self) -> Option<&str> {
        self.plan["function"].as_str()
    }

    /// Returns the function's name or the plan's kind.
    pub fn name(&self) -> &str {
        self.function().or(self.plan["kind"].as_str()).unwrap_or_default()
    }
}
