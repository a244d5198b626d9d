//! Validates inputs and outputs that an operator or approver supplies.

use std::collections::BTreeMap;

use serde_json::Value;
use standfast_domain::arguments::conversion::schema_like;
use standfast_domain::error::DecideError;
use standfast_domain::ids::TaskId;
use standfast_domain::json::VALUE_BYTES_MAX;
use standfast_domain::plan::{Fault, LiteralInput, StepPlan, Uses};
use standfast_domain::state::record::{CallKind, Definition, Record};
use standfast_domain::state::view::View;

use crate::RequestError;
use crate::commands::submission::{Announced, HandlerCatalog, InputSchema, checkable_input};
use crate::commands::submitter::Submitter;

impl Submitter<'_> {
    /// Converts and validates a step's new input, which is at the JSON Pointer `at` of a request.
    pub(crate) async fn replace_step_input(
        &self,
        task: &TaskId,
        step: &Definition,
        input: &Value,
        at: &str,
    ) -> Result<Value, RequestError> {
        reject_faults(at, modification_faults(self.handlers, step, input))?;
        let previous = self.engine.query(task, |view| current_input(view, step)).await?;
        let conform = |announced: &dyn Announced| {
            let mut input = input.clone();
            let schema = match step.is_call(CallKind::Inline) {
                true => tool_parameters(step).map(InputSchema),
                false => InputSchema::of(&step.plan, announced.definitions()),
            };
            let faults = match schema {
                Some(schema) => pairs(schema.conform_replacement(&mut input, &previous)),
                None if step.call.is_some() && matches!(step.plan.uses, Uses::Handler(_)) => {
                    conform_without_schema(&mut input, &previous)
                }
                None => Vec::new(),
            };
            reject_faults(at, faults).map(|()| input)
        };
        self.registry.check(conform).await?
    }

    /// Returns a task's input with some fields replaced, converted and validated for the functions
    /// among its `steps`.
    pub(crate) async fn replace_task_input(
        &self,
        steps: &[StepPlan],
        previous: &Value,
        fields: &BTreeMap<String, Value>,
    ) -> Result<Value, RequestError> {
        let conform = |announced: &dyn Announced| {
            let mut input = previous.clone();
            replace_fields(&mut input, fields.clone())?;
            for schema in InputSchema::of_task(steps, announced.definitions()) {
                reject_faults("/input", pairs(schema.conform_replacement(&mut input, previous)))?;
            }
            // The other fields stay as they are, because steps may have run with them.
            let mut result = previous.clone();
            fields.keys().for_each(|name| result[name] = input[name].take());
            Ok(result)
        };
        self.registry.check(conform).await?
    }
}

/// Converts and validates the new input of a call whose types the server does not know.
fn conform_without_schema(input: &mut Value, previous: &Value) -> Vec<(String, String)> {
    let rule = "without a schema, a new input keeps the fields and types of the current one";
    let faults = InputSchema(&schema_like(previous)).conform_replacement(input, previous);
    faults.into_iter().map(|it| (it.pointer, format!("{}; {rule}", it.message))).collect()
}

/// Returns the schema that an inline call has declared. A handler of the same name is unrelated.
fn tool_parameters(step: &Definition) -> Option<&Value> {
    step.call.as_ref()?.covers.as_ref()?.parameters.as_ref()
}

/// Returns the input with which a step would run.
pub(crate) fn current_input(view: &View, step: &Definition) -> Result<Value, DecideError> {
    let key = view.step(&step.plan.id)?.input_key(&step.plan.id);
    match key.map(|key| view.get(&key)).transpose()?.flatten() {
        Some(Record::Value(input)) => Ok(input.clone()),
        _ => Ok(view.defined_input(step)?.into_owned()),
    }
}

fn pairs(faults: Vec<Fault>) -> Vec<(String, String)> {
    faults.into_iter().map(|it| (it.pointer, it.message)).collect()
}

/// Validates a step's new input, which must keep the step's side effect class.
fn modification_faults(
    handlers: &dyn HandlerCatalog,
    definition: &Definition,
    input: &Value,
) -> Vec<(String, String)> {
    if !input.is_object() && definition.plan.literal != LiteralInput::All {
        return vec![(String::new(), "expected an object".to_owned())];
    }
    let Uses::Handler(handler) = &definition.plan.uses else { return Vec::new() };
    let name = handler.as_str();
    let checkable = |input| checkable_input(input, &definition.plan.literal);
    let Some(mut faults) = handlers.check(name, &checkable(input)) else { return Vec::new() };
    let class = |with: &Value| handlers.effect_class(name, with);
    if faults.is_empty() && class(input) != class(&definition.plan.with) {
        let message = "the new input would change the step's side effect class";
        faults.push((String::new(), message.to_owned()));
    }
    faults
}

/// Returns an error if a supplied output is larger than a step's can be.
pub(crate) fn output_size_fault(output: &Value) -> Option<(String, String)> {
    let bytes = standfast_expressions::json_bytes(output);
    let message = || format!("expected at most {VALUE_BYTES_MAX} bytes, found {bytes}");
    (bytes > VALUE_BYTES_MAX).then(|| (String::new(), message()))
}

/// Replaces existing fields of an input.
fn replace_fields(input: &mut Value, fields: BTreeMap<String, Value>) -> Result<(), RequestError> {
    let known = input.as_object_mut().filter(|known| !known.is_empty());
    let known = known.ok_or_else(|| RequestError::invalid("/input", "the task has no input"))?;
    if fields.is_empty() {
        return Err(RequestError::invalid(
            "/input",
            "expected at least one field with its new value",
        ));
    }
    for (name, value) in fields {
        let Some(field) = known.get_mut(&name) else {
            let known: Vec<&str> = known.keys().map(String::as_str).collect();
            let message = format!("expected one of the task's inputs: {}", known.join(", "));
            return Err(RequestError::invalid(&format!("/input/{name}"), message));
        };
        *field = value;
    }
    Ok(())
}

/// Fails if there are errors, whose pointers are relative to `prefix`.
pub(crate) fn reject_faults(
    prefix: &str,
    faults: Vec<(String, String)>,
) -> Result<(), RequestError> {
    if faults.is_empty() {
        return Ok(());
    }
    let fault = |(at, message)| Fault { pointer: format!("{prefix}{at}"), message };
    Err(RequestError::Invalid(faults.into_iter().map(fault).collect()))
}
