//! The `sensitive` option of a step.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::definition::Definitions;
use super::faults::found;
use super::{StepPlan, values};
use crate::ids::Queue;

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

/// The names that workers' definitions declare sensitive. They apply to a task before it has
/// reached the step, and also if it was submitted before they were announced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeclaredNames {
    /// The names of each handler on each queue.
    own: BTreeMap<(Queue, String), BTreeSet<String>>,
    /// The sensitive fields of all steps on each queue, which its functions may call.
    of_steps: BTreeMap<Queue, BTreeSet<String>>,
}

impl DeclaredNames {
    pub fn of(definitions: &Definitions) -> Self {
        let mut all = Self::default();
        for (handler, queue, definition) in definitions.all() {
            let mut names = definition.step().sensitive.clone();
            if names.is_empty() {
                continue;
            }
            all.own.insert((queue.clone(), handler.to_owned()), names.clone());
            if definition.is_function() {
                continue;
            }
            names.remove(RESULT);
            if names.remove(EVERYTHING) | names.remove(ARGUMENTS) {
                let parameters =
                    definition.parameters().and_then(|it| it["properties"].as_object());
                names.extend(parameters.into_iter().flat_map(|it| it.keys().cloned()));
            }
            all.of_steps.entry(queue.clone()).or_default().extend(names);
        }
        all
    }

    pub fn is_empty(&self) -> bool {
        self.own.is_empty()
    }

    /// Returns the names in the definition of a step's handler.
    pub(crate) fn of_handler(&self, step: &StepPlan) -> impl Iterator<Item = &str> + use<'_> {
        let own = self.own.get(&(step.queue.clone(), step.uses.as_str().to_owned()));
        own.into_iter().flatten().map(String::as_str)
    }

    /// Returns the sensitive fields of the steps that a function may call.
    pub(crate) fn of_calls(&self, step: &StepPlan) -> impl Iterator<Item = &str> + use<'_> {
        let callable = self.of_steps.get(&step.queue).filter(|_| step.function);
        callable.into_iter().flatten().map(String::as_str)
    }
}
