//! The options of tasks, steps and waits. They can change without affecting replay.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::{Step, Undo};
use crate::EffectClass;
use crate::client::merge;

/// The options of a step.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct StepOptions(pub(super) Map<String, Value>);

impl StepOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sends the step through a queue. Otherwise it runs in its task's process when possible.
    pub fn queue(self, queue: &str) -> Self {
        self.field("queue", queue)
    }

    /// Limits the number of attempts, including the first.
    pub fn max_attempts(self, attempts: u32) -> Self {
        self.field("retry", json!({ "max_attempts": attempts }))
    }

    /// Limits the duration of each attempt.
    pub fn attempt_timeout(self, timeout: Duration) -> Self {
        self.field("timeout", json!({ "attempt": millis(timeout) }))
    }

    /// Requires an approval of the step's input before it runs.
    pub fn approval(self) -> Self {
        self.field("approval", json!({}))
    }

    /// Declares that the step has a side effect.
    pub fn effect(self, class: EffectClass) -> Self {
        self.field("effect", json!({ "class": class }))
    }

    /// Sends the effect at most once for a key such as `refund:${{ args.order }}`, across all tasks
    /// of the tenant. A repeat gets the receipt. The effect is irreversible unless it has a class.
    pub fn once(mut self, key: &str) -> Self {
        self.0.entry("effect").or_insert_with(|| json!({ "class": EffectClass::Irreversible }));
        self.field("once", json!({ "key": key }))
    }

    /// Reserves budget before the step runs, in a meter such as `usd` or `tokens`.
    pub fn cost(self, meter: &str, amount: impl Into<Value>) -> Self {
        let mut estimate = self.0.get("cost").map_or(Value::Null, |cost| cost["estimate"].clone());
        merge(&mut estimate, json!({ meter: amount.into() }));
        self.field("cost", json!({ "estimate": estimate }))
    }

    /// Sets the step that reverses the effect. [`Step::undo`] also checks its type.
    pub fn undo<T, O>(mut self, step: Step<Undo<T>, O>) -> Self {
        let mut undo = step.definition.fields;
        undo.retain(|name, _| ["queue", "retry", "timeout", "effect"].contains(&name.as_str()));
        undo.insert("uses".to_owned(), step.definition.name.into());
        undo.insert("with".to_owned(), json!({ "result": "${{ effect.receipt }}" }));
        self.0.insert("undo".to_owned(), undo.into());
        self
    }

    /// Returns an error to the task when retries are exhausted, instead of waiting for an operator.
    pub fn return_failure(self) -> Self {
        self.field("on_failure", "continue")
    }

    /// Limits how many steps with a key run at once, across all tasks. The key can read the step's
    /// input, as in `customer-${{ args.customer }}`.
    pub fn concurrency(self, key: &str, max: u32) -> Self {
        self.field("concurrency", json!({ "key": key, "max": max }))
    }

    /// Limits how many steps with a key start within any period, across all tasks.
    pub fn rate(self, key: &str, limit: u32, per: Duration) -> Self {
        self.field("rate", json!({ "key": key, "limit": limit, "per": millis(per) }))
    }

    /// Sets any field of a plan's step. An object is merged into the field's current value.
    pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        merge(self.0.entry(name).or_insert(Value::Null), value.into());
        self
    }
}

/// The options of a task.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct TaskOptions(pub(super) Map<String, Value>);

impl TaskOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the queue of the task, and of its steps that have none.
    pub fn queue(self, queue: &str) -> Self {
        self.field("queue", queue)
    }

    /// Limits the number of attempts since the task's last progress.
    pub fn max_attempts(self, attempts: u32) -> Self {
        self.field("retry", json!({ "max_attempts": attempts }))
    }

    /// Limits how long the task's own code may run between calls.
    pub fn attempt_timeout(self, timeout: Duration) -> Self {
        self.field("timeout", json!({ "attempt": millis(timeout) }))
    }

    /// Limits the task's spending in a meter such as `usd` or `tokens`.
    pub fn limit(self, meter: &str, amount: impl Into<Value>) -> Self {
        let mut limits = self.0.get("lease").map_or(Value::Null, |lease| lease["limits"].clone());
        merge(&mut limits, json!({ meter: amount.into() }));
        self.field("lease", json!({ "limits": limits }))
    }

    /// Sets the priority, from 0 (the default) to 9 (most urgent).
    pub fn priority(self, priority: u8) -> Self {
        self.field("priority", priority)
    }

    /// Makes tasks with different keys take turns. The key can read the task's input, as in
    /// `${{ input.tenant }}`.
    pub fn fairness(self, key: &str) -> Self {
        self.field("fairness", key)
    }

    /// Adds a label.
    pub fn label(self, name: &str, value: &str) -> Self {
        self.field("labels", json!({ name: value }))
    }

    /// Sets a field such as `lease`, `deadline`, `singleton`, `debounce` or `retry`, written as in
    /// a plan. An object is merged into the field's current value.
    pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        merge(self.0.entry(name).or_insert(Value::Null), value.into());
        self
    }
}

/// The options of [`wait_for_signal`](super::wait_for_signal).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct SignalOptions {
    pub(super) with: Map<String, Value>,
    pub(super) key: Option<String>,
}

impl SignalOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Accepts only a signal with this key.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Returns [`CallError::Expired`](super::CallError::Expired) after this long.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.with.insert("expires".to_owned(), millis(timeout));
        self
    }

    /// Sets who may send the signal, such as `group:finance`.
    pub fn by(mut self, principals: &[&str]) -> Self {
        self.with.insert("by".to_owned(), principals.into());
        self
    }
}

/// The options of [`request_input`](super::request_input).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct InputOptions {
    pub(super) with: Map<String, Value>,
    pub(super) args: Map<String, Value>,
}

impl InputOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the JSON Schema that the answer must match.
    pub fn schema(mut self, schema: Value) -> Self {
        self.args.insert("schema".to_owned(), schema);
        self
    }

    /// Suggests an answer.
    pub fn suggested(mut self, answer: impl Into<Value>) -> Self {
        self.args.insert("suggested".to_owned(), answer.into());
        self
    }

    /// Returns [`CallError::Expired`](super::CallError::Expired) after this long.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.with.insert("expires".to_owned(), millis(timeout));
        self
    }

    /// Sets who may answer, such as `group:finance`.
    pub fn by(mut self, principals: &[&str]) -> Self {
        self.with.insert("by".to_owned(), principals.into());
        self
    }
}

/// Formats a duration for a plan, which does not accept zero.
pub(super) fn millis(duration: Duration) -> Value {
    format!("{}ms", duration.as_nanos().div_ceil(1_000_000).max(1)).into()
}
