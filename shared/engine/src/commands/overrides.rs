//! Validates inputs and outputs that an operator or approver supplies.

use std::collections::{BTreeMap, BTreeSet};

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
            let schemas = InputSchema::of_task(steps, announced.definitions());
            replace_fields(&mut input, fields, &schemas)?;
            for schema in schemas {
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

/// Replaces fields of an input. They must exist, or be parameters that were left at their defaults.
fn replace_fields(
    input: &mut Value,
    fields: &BTreeMap<String, Value>,
    schemas: &[InputSchema<'_>],
) -> Result<(), RequestError> {
    let declared = schemas.iter().map(|schema| &schema.0["properties"]);
    let objects = declared.chain([&*input]).filter_map(Value::as_object);
    let known = BTreeSet::from_iter(objects.flat_map(|it| it.keys().map(String::as_str)));
    if known.is_empty() || !(input.is_object() || input.is_null()) {
        return Err(RequestError::invalid("/input", "the task has no input"));
    }
    if fields.is_empty() {
        let message = "expected at least one field with its new value";
        return Err(RequestError::invalid("/input", message));
    }
    if let Some(name) = fields.keys().find(|name| !known.contains(name.as_str())) {
        let known = Vec::from_iter(known).join(", ");
        let message = format!("expected one of the task's inputs: {known}");
        return Err(RequestError::invalid(&format!("/input/{name}"), message));
    }
    fields.iter().for_each(|(name, value)| input[name] = value.clone());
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
