//! The `sensitive` option of a step.

use std::collections::BTreeSet;

use serde_json::Value;

use super::faults::found;
use super::{StepPlan, values};

/// Stands for all arguments and the result, and in a function also for those of its calls.
pub const EVERYTHING: &str = "*";
/// Stands for all arguments.
pub const ARGUMENTS: &str = "args";
/// Stands for the whole result.
pub const RESULT: &str = "result";
pub(super) const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 200;

pub(super) fn read(value: &Value) -> Result<BTreeSet<String>, String> {
    let name = |value| match values::text(value, "a field name", NAME_BYTES_MAX)? {
        // Such a name would silently match nothing.
        name if name.is_empty() || name.contains(['.', '/', ',']) => {
            Err(format!("expected one field name, which applies at any depth, found `{name}`"))
        }
        name => Ok(name),
    };
    match value {
        Value::Bool(is_set) => Ok(is_set.then(|| EVERYTHING.to_owned()).into_iter().collect()),
        Value::String(_) => Ok([name(value)?].into()),
        Value::Array(names) if names.len() <= NAMES_MAX => names.iter().map(name).collect(),
        _ => {
            Err(format!("expected `true` or up to {NAMES_MAX} field names, found {}", found(value)))
        }
    }
}

impl StepPlan {
    /// Returns the names of its sensitive fields, including those of its child tasks.
    pub fn sensitive_names(&self) -> BTreeSet<&str> {
        let below = self.uses.children().into_iter().flat_map(|it| &it.plan.steps);
        let own = self.sensitive.iter().map(String::as_str);
        own.chain(below.flat_map(Self::sensitive_names)).collect()
    }

    pub fn is_sensitive(&self) -> bool {
        !self.sensitive_names().is_empty()
    }
}
