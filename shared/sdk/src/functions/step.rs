//! Steps: the calls that run a handler or a closure.

use std::borrow::Borrow;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::call::{decode_output, encode_input, read_output};
use super::runtime::identity::is_handler_name;
use super::runtime::{CallSpec, Target};
use super::{Call, CallError, Definition, StepOptions};
use crate::handler::erase;
use crate::testing::TestAttempt;
use crate::{Context, HandlerError};

/// A handler with a name and options, whose results are recorded when a task calls it.
#[derive(Debug)]
#[must_use]
pub struct Step<I, O> {
    pub(super) definition: Definition,
    types: PhantomData<fn(I) -> O>,
}

/// The input of a step that reverses another step's side effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo<T> {
    /// The original step's result.
    pub result: T,
}

impl<I, O> Step<I, O>
where
    I: Serialize + DeserializeOwned + Send + 'static,
    O: Serialize + DeserializeOwned + Send + 'static,
{
    /// Defines a step. Add it to the [`App`](super::App) of the tasks that call it.
    pub fn new<F, Fut>(name: impl Into<String>, body: F) -> Self
    where
        F: Fn(Context, I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
    {
        Self { definition: Definition::new::<I>(name.into(), erase(body)), types: PhantomData }
    }

    /// Sets options. Each one replaces its earlier value.
    pub fn options(mut self, options: StepOptions) -> Self {
        self.definition.fields.extend(options.0);
        self
    }

    /// Sets the step that reverses the [effect](StepOptions::effect). Add it to the app too.
    pub fn undo<U>(self, step: Step<Undo<O>, U>) -> Self {
        self.options(StepOptions::new().undo(step))
    }

    /// Calls the step from a task. Anywhere else this returns an error, so that a misplaced call
    /// cannot bypass an approval.
    pub fn call(&self, input: impl Borrow<I>) -> Call<O> {
        let Definition { name, fields, .. } = &self.definition;
        let input: &I = input.borrow();
        Call::new(handler_call(name, input, fields.clone(), Target::Step), read_output)
    }

    /// Runs the step as a plain function, as in a unit test. Its options do not apply, and nothing
    /// is recorded.
    pub async fn run(&self, input: I) -> Result<O, HandlerError> {
        let Definition { name, body, .. } = &self.definition;
        let input = encode_input(name, input)?;
        let output = body(TestAttempt::default().context(), input).await?;
        Ok(decode_output(name, output)?)
    }
}

impl<I, O> Clone for Step<I, O> {
    fn clone(&self) -> Self {
        Self { definition: self.definition.clone(), types: PhantomData }
    }
}

/// Calls any handler, in any language and on any queue.
pub fn call<O: DeserializeOwned>(
    handler: &str,
    input: impl Serialize,
    options: StepOptions,
) -> Call<O> {
    Call::new(handler_call(handler, input, options.0, Target::Handler), read_output)
}

/// Runs a closure as a step, in this process. Replay skips the closure. Its captured variables are
/// not recorded, so it cannot require an approval.
pub fn run_step<O, F, Fut>(name: &str, closure: F, options: StepOptions) -> Call<O>
where
    O: Serialize + DeserializeOwned + Send + 'static,
    F: Fn(Context) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
{
    if options.0.contains_key("queue") {
        let message = format!("the closure `{name}` cannot have a queue; define a `Step` instead");
        return Call::new(Err(CallError::Invalid(message)), read_output);
    }
    if options.0.contains_key("approval") {
        let message = format!(
            "the closure `{name}` cannot require an approval, because an approver could not see \
             its values; define a `Step`, and pass them as its input"
        );
        return Call::new(Err(CallError::Invalid(message)), read_output);
    }
    let mut step = Value::Object(options.0);
    step["uses"] = Value::from(if is_handler_name(name) { name } else { "inline" });
    let body = Target::Inline(erase(move |context, _: IgnoredAny| closure(context)));
    let spec = CallSpec::new(name, body, step, &format!("inline:{name}"), Value::Null);
    Call::new(Ok(spec), read_output)
}

fn handler_call(
    name: &str,
    input: impl Serialize,
    mut fields: Map<String, Value>,
    target: Target,
) -> Result<CallSpec, CallError> {
    fields.insert("uses".to_owned(), name.into());
    Ok(CallSpec::new(name, target, fields.into(), name, encode_input(name, input)?))
}
