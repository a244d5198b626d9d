//! Starts a task that calls one handler or durable function.

use std::marker::PhantomData;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::{Value, json};

use super::batches::batch_item;
use super::{Client, TaskHandle};
use crate::error::Error;
use crate::functions::{task_id, task_input};

impl Client {
    /// Starts a task that calls a handler whose output has the type `O`. Await the returned
    /// builder to submit it. Concurrent calls are sent in batches.
    ///
    /// The input is literal data: templates in it are not evaluated.
    ///
    /// ```no_run
    /// # use standfast_sdk::{Client, ResultError};
    /// # async fn example(client: Client) -> Result<(), ResultError> {
    /// let sum: i64 = client.start("add", [1, 2]).await?.result(None).await?;
    /// let task = client.start::<()>("mail", "ana").queue("mail").max_attempts(5).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn start<O>(&self, handler: &str, input: impl Serialize) -> Start<O> {
        Start {
            client: self.clone(),
            input: serde_json::to_value(input).map_err(Error::from),
            plan: json!({ "kind": handler }),
            step: Some(json!({ "id": "main", "uses": handler })),
            key: None,
            output: PhantomData,
        }
    }

    /// Starts a durable function by name. Its input must serialize to a JSON object, and each
    /// option replaces the function's default. [`Task::start`](crate::Task::start) is typed.
    pub fn start_function<O>(&self, name: &str, input: impl Serialize) -> Start<O> {
        let input = match task_id() {
            Some(_) => Err("replay would start it again; use `Task::start_detached`".to_owned()),
            None => task_input(name, input).map_err(|error| error.to_string()),
        };
        Start {
            client: self.clone(),
            input: input.map_err(|why| Error::Setup(format!("start `{name}`: {why}"))),
            plan: json!({ "function": name }),
            step: None,
            key: None,
            output: PhantomData,
        }
    }

    /// Submits a plan and returns a handle to its task. Concurrent calls are sent in batches.
    pub async fn start_plan<O>(&self, plan: Value) -> Result<TaskHandle<O>, Error> {
        Ok(self.task(self.submit_item(batch_item(plan)).await?.id))
    }
}

/// The options of [`Client::start`] and [`Client::start_function`].
#[derive(Debug)]
#[must_use = "the task is not submitted until this is awaited"]
pub struct Start<O> {
    client: Client,
    input: Result<Value, Error>,
    plan: Value,
    /// `None` for a function, whose step options are fields of the plan.
    step: Option<Value>,
    key: Option<String>,
    output: PhantomData<fn() -> O>,
}

impl<O> Start<O> {
    /// Makes the call idempotent: the same key, input and options return the same task.
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the queue. The default is `default`.
    pub fn queue(self, queue: &str) -> Self {
        self.step_field("queue", queue)
    }

    /// Limits the number of attempts, including the first.
    pub fn max_attempts(self, attempts: u32) -> Self {
        self.step_field("retry", json!({ "max_attempts": attempts }))
    }

    /// Limits the duration of each attempt.
    pub fn attempt_timeout(self, timeout: Duration) -> Self {
        self.step_field("timeout", json!({ "attempt": format!("{}ms", timeout.as_millis()) }))
    }

    /// Requires an approval before the handler runs.
    pub fn approval(self) -> Self {
        self.step_field("approval", json!({}))
    }

    /// Describes the task for operators and approvers.
    pub fn goal(self, goal: &str) -> Self {
        self.plan_field("goal", goal)
    }

    /// Adds a label.
    pub fn label(self, name: &str, value: &str) -> Self {
        self.plan_field("labels", json!({ name: value }))
    }

    /// Accepts a handler that no worker has announced yet. The step waits for one.
    pub fn wait_for_handlers(self) -> Self {
        self.plan_field("wait_for_handlers", true)
    }

    /// Sets any field of the step, such as `retry`, `approval`, `effect`, `undo` or `cost`. An
    /// object is merged into the field's current value.
    pub fn step_field(mut self, name: &str, value: impl Into<Value>) -> Self {
        merge(&mut self.step.as_mut().unwrap_or(&mut self.plan)[name], value.into());
        self
    }

    /// Sets any field of the plan, such as `lease`, `deadline`, `retention` or `approvers`. An
    /// object is merged into the field's current value.
    pub fn plan_field(mut self, name: &str, value: impl Into<Value>) -> Self {
        merge(&mut self.plan[name], value.into());
        self
    }
}

impl<O: 'static> IntoFuture for Start<O> {
    type Output = Result<TaskHandle<O>, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, input, mut plan, step, key, .. } = self;
        Box::pin(async move {
            if let Some(mut step) = step {
                step["args"] = input?;
                plan["steps"] = Value::Array(vec![step]);
            } else {
                plan["input"] = input?;
            }
            let mut item = batch_item(plan);
            item.idempotency_key = key;
            Ok(client.task(client.submit_item(item).await?.id))
        })
    }
}

pub(crate) fn merge(field: &mut Value, value: Value) {
    match (field, value) {
        (Value::Object(current), Value::Object(added)) => current.extend(added),
        (field, value) => *field = value,
    }
}
