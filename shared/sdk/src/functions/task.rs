//! Tasks, and the calls that start them.

use std::borrow::Borrow;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use standfast_protocol::functions::JournalEntry;

use super::call::{decode_output, encode_input, read_output};
use super::runtime::{CallSpec, Scope, Target};
use super::{Call, CallError, Definition, TaskOptions};
use crate::handler::erase;
use crate::{Client, HandlerError, Start, lock};

/// The only field in the output of a task that continues in another one.
const CONTINUED_AS: &str = "$continued_as";

/// A durable function. Its input is `()`, or a struct or map that serializes to a JSON object.
#[derive(Debug)]
#[must_use]
pub struct Task<I, O> {
    pub(crate) definition: Definition,
    types: PhantomData<fn(I) -> O>,
}

impl<I, O> Task<I, O>
where
    I: Serialize + DeserializeOwned + Send + 'static,
    O: Serialize + DeserializeOwned + Send + 'static,
{
    /// Defines a task. Its body must follow [these rules](super#rules-for-a-tasks-code).
    pub fn new<F, Fut>(name: impl Into<String>, body: F) -> Self
    where
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
    {
        let body = erase(move |_, input: I| body(input));
        Self { definition: Definition::new::<I>(name.into(), body), types: PhantomData }
    }

    /// Sets options. Each one replaces its earlier value.
    pub fn options(mut self, options: TaskOptions) -> Self {
        self.definition.fields.extend(options.0);
        self
    }

    /// Starts the task, even if no worker has run yet. Await the returned builder to submit it.
    /// Inside another task, use [`Task::call`] or [`Task::start_detached`].
    pub fn start(&self, client: &Client, input: impl Borrow<I>) -> Start<O> {
        let Definition { name, fields, .. } = &self.definition;
        let input: &I = input.borrow();
        let start = client.start_function(name, input).wait_for_handlers();
        fields.iter().fold(start, |start, (name, value)| start.plan_field(name, value.clone()))
    }

    /// Runs the task as a child of the current one, and returns its result.
    pub fn call(&self, input: impl Borrow<I>) -> Call<O> {
        let input: &I = input.borrow();
        Call::new(task_call(&self.definition, input, "all", Target::BuiltIn), read_result)
    }

    /// Starts the task from the current one without waiting for it, and returns its ID.
    pub fn start_detached(&self, input: impl Borrow<I>) -> Call<String> {
        let input: &I = input.borrow();
        Call::new(task_call(&self.definition, input, "none", Target::BuiltIn), read_id)
    }
}

impl<I, O> Clone for Task<I, O> {
    fn clone(&self) -> Self {
        Self { definition: self.definition.clone(), types: PhantomData }
    }
}

/// Ends this task and continues in a new one with an empty journal. That keeps the lease with its
/// spending, the people, the deadline and the unread signals. Handles follow it.
///
/// It returns only on failure, so write `return continue_as_new(input).await`. It is not available
/// in a child task or in a step of a larger plan.
pub async fn continue_as_new<O>(input: impl Serialize) -> Result<O, HandlerError> {
    let scope = Scope::current("continue_as_new")?;
    // The server supplies the options, including those that were set at the start.
    let definition = Definition { fields: Map::new(), ..Definition::clone(&scope.definition) };
    let target = Target::Continuation { unread: lock(&scope.journal).unread_waits() };
    let id = Call::new(task_call(&definition, input, "none", target), read_successor).await?;
    lock(&scope.journal).ending = Some(Ok(json!({ CONTINUED_AS: id })));
    std::future::pending().await
}

/// Returns the ID of the task in which the one with this output continues.
pub(crate) fn continuation(output: &Value) -> Option<&str> {
    output.as_object().filter(|fields| fields.len() == 1)?.get(CONTINUED_AS)?.as_str()
}

pub(crate) fn task_input(name: &str, input: impl Serialize) -> Result<Value, CallError> {
    match encode_input(name, input)? {
        Value::Null => Ok(json!({})),
        input @ Value::Object(_) => Ok(input),
        _ => Err(CallError::Invalid(format!(
            "the input of `{name}` must be a JSON object; use a struct with named fields"
        ))),
    }
}

fn task_call(
    Definition { name, fields, .. }: &Definition,
    input: impl Serialize,
    join: &str,
    target: Target,
) -> Result<CallSpec, CallError> {
    let input = task_input(name, input)?;
    let mut plan = Value::Object(fields.clone());
    plan["function"] = name.as_str().into();
    plan["wait_for_handlers"] = true.into();
    let (with, args) = (json!({ "plan": plan }), json!({ "input": input }));
    let step = json!({ "uses": "task", "join": join, "with": with, "args": args });
    Ok(CallSpec::new(name, target, step, &format!("task:{name}"), input))
}

/// The output of a `task` step.
#[derive(Deserialize)]
struct Children {
    results: (Child,),
}

#[derive(Deserialize)]
struct Child {
    task: String,
    #[serde(default)]
    output: Value,
}

fn read_child(entry: JournalEntry) -> Result<Child, CallError> {
    match read_output::<Children>(entry) {
        Err(CallError::StepFailed { step, message, .. }) => {
            Err(CallError::ChildFailed { step, task: failed_child(&message), message })
        }
        children => Ok(children?.results.0),
    }
}

/// Reads the child's ID from the server's message, `task ID, 1 of 1, failed: …`.
fn failed_child(message: &str) -> Option<String> {
    let (id, _) = message.strip_prefix("task ")?.split_once(", 1 of 1, ")?;
    Some(id.to_owned())
}

fn read_id(entry: JournalEntry) -> Result<String, CallError> {
    Ok(read_child(entry)?.task)
}

/// A stored journal may have recorded the successor as a detached task.
fn read_successor(entry: JournalEntry) -> Result<String, CallError> {
    if entry.output.is_object() { read_id(entry) } else { read_output(entry) }
}

fn read_result<O: DeserializeOwned>(entry: JournalEntry) -> Result<O, CallError> {
    let step = entry.step.clone();
    decode_output(&step, read_child(entry)?.output)
}
