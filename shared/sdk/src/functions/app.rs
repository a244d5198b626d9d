//! The registry of a program's tasks and steps.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::runtime::identity::is_handler_name;
use super::{Step, Task};
use crate::handler::ErasedHandler;

/// A set of tasks and steps. Serve it with [`Worker::app`](crate::Worker::app).
#[derive(Clone, Debug, Default)]
pub struct App {
    pub(crate) tasks: BTreeMap<String, Definition>,
    pub(crate) steps: BTreeMap<String, Definition>,
}

impl App {
    /// Creates an empty app.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a task.
    ///
    /// # Panics
    ///
    /// Panics if its name is invalid, built in or already used.
    #[track_caller]
    pub fn task<I, O>(mut self, task: Task<I, O>) -> Self {
        self.check_name(&task.definition.name);
        self.tasks.insert(task.definition.name.clone(), task.definition);
        self
    }

    /// Adds a step. It is also an ordinary handler, which plans can use. Its approval, effect and
    /// undo options apply there too.
    ///
    /// # Panics
    ///
    /// Panics if its name is invalid, built in or already used.
    #[track_caller]
    pub fn step<I, O>(mut self, step: Step<I, O>) -> Self {
        self.check_name(&step.definition.name);
        self.steps.insert(step.definition.name.clone(), step.definition);
        self
    }

    #[track_caller]
    fn check_name(&self, name: &str) {
        assert!(
            is_handler_name(name),
            "invalid name {name:?}: expected a name such as `send_mail` that is not built in"
        );
        assert!(
            !self.tasks.contains_key(name) && !self.steps.contains_key(name),
            "`{name}` is already defined; each task and step needs its own name"
        );
    }
}

/// A task or step without its types.
#[derive(Clone)]
pub(crate) struct Definition {
    pub name: String,
    /// The options, written as in a plan.
    pub fields: Map<String, Value>,
    pub body: ErasedHandler,
}

impl Definition {
    /// An absent input arrives as `{}`, so the body also accepts that for `()`.
    pub fn new<I: DeserializeOwned + 'static>(name: String, body: ErasedHandler) -> Self {
        let body: ErasedHandler = Arc::new(move |context, input: Value| {
            let is_unit = input.as_object().is_some_and(Map::is_empty)
                && I::deserialize(&input).is_err()
                && I::deserialize(&Value::Null).is_ok();
            body(context, if is_unit { Value::Null } else { input })
        });
        Self { name, fields: Map::new(), body }
    }

    /// Returns the options of a step that the server applies to every use of its handler.
    pub fn step_defaults(&self) -> Map<String, Value> {
        let mut defaults = self.fields.clone();
        defaults.retain(|name, _| {
            ["queue", "approval", "effect", "once", "undo"].contains(&name.as_str())
        });
        defaults
    }
}

impl fmt::Debug for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple(&self.name).field(&self.fields).finish()
    }
}
