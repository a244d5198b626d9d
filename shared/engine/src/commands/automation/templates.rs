//! Checks and evaluates the templates of schedules and triggers.

use serde_json::{Map, Value, json};
use standfast_domain::plan::Fault;
use standfast_domain::schedule::Target;
use standfast_expressions::{
    EvaluationContext, Expression, References, find_faults_and_references, resolve_data,
};

use crate::RequestError;
use crate::commands::submission::fault_at;
use crate::commands::submission::flow::check_references;

/// The value that templates can read, and its fields.
pub(super) struct Local {
    pub name: &'static str,
    pub fields: &'static [&'static str],
}

pub(super) const SCHEDULE: Local = Local { name: "schedule", fields: &["time", "name"] };
pub(super) const EVENT: Local = Local {
    name: "event",
    fields: &["body", "id", "type", "correlation_id", "routing_key", "headers", "envelope"],
};

impl Local {
    pub fn context(&self, value: Value) -> EvaluationContext {
        EvaluationContext { local: Some((self.name, value)), ..Default::default() }
    }

    fn readable(&self) -> String {
        Vec::from_iter(self.fields.iter().map(|it| format!("`{}.{it}`", self.name))).join(", ")
    }

    pub fn check(&self, template: &Value, at: &str, errors: &mut Vec<Fault>) {
        let (mut references, found) = find_faults_and_references(template, at);
        errors
            .extend(found.into_iter().map(|(at, error)| fault_at(at, self.reword(error.message))));
        references.input &= !["/labels", "/goal"].contains(&at);
        self.check_reads(&references, at, errors);
    }

    pub fn check_condition(&self, text: &str, errors: &mut Vec<Fault>) {
        match Expression::parse(text) {
            Ok(condition) => self.check_reads(condition.references(), "/if", errors),
            Err(error) => errors.push(fault_at("/if", self.reword(error.message))),
        }
    }

    pub fn check_target(&self, target: &Target, errors: &mut Vec<Fault>) {
        self.check(&json!(target.input), "/input", errors);
        self.check(&target.plan["labels"], "/labels", errors);
        self.check(&target.plan["goal"], "/goal", errors);
    }

    fn check_reads(&self, references: &References, at: &str, errors: &mut Vec<Fault>) {
        check_references(references, at, self.name, &self.readable(), errors);
        for field in references.local_fields.iter().filter(|it| !self.fields.contains(&it.as_str()))
        {
            errors.push(fault_at(
                at,
                format!("unknown field `{field}`, expected one of {}", self.readable()),
            ));
        }
    }

    /// Replaces the names that the parser suggests, which are those of a plan.
    fn reword(&self, message: String) -> String {
        match message.split_once(", expected one of").filter(|(it, _)| it.contains("unknown name"))
        {
            Some((unknown, _)) => format!("{unknown}, expected one of {}", self.readable()),
            None => message,
        }
    }
}

pub(super) fn evaluate(
    template: &Value,
    context: &EvaluationContext,
    at: &str,
) -> Result<Value, RequestError> {
    resolve_data(template, context, at)
        .map_err(|(at, error)| RequestError::invalid(&at, error.message))
}

/// Evaluates the templates of a target's input, if it has one.
pub(super) fn evaluate_input(
    target: &Target,
    context: &EvaluationContext,
) -> Result<Option<Map<String, Value>>, RequestError> {
    match target.input.as_ref().map(|it| evaluate(it, context, "/input")).transpose()? {
        None => Ok(None),
        Some(Value::Object(fields)) => Ok(Some(fields)),
        Some(_) => Err(RequestError::invalid("/input", "expected an object")),
    }
}

/// Returns the submission of a run, with its labels and goal evaluated.
pub(super) fn run_body(
    target: &Target,
    input: Map<String, Value>,
    context: &mut EvaluationContext,
) -> Result<Value, RequestError> {
    let mut body = target.submission(input);
    context.input = body["input"].clone();
    if let Some(labels) = body.get_mut("labels") {
        *labels = evaluate(labels, context, "/labels")?;
    }
    if let Some(goal) = body.get_mut("goal") {
        *goal = match evaluate(goal, context, "/goal")? {
            Value::Number(number) => number.to_string().into(),
            text => text,
        };
    }
    Ok(body)
}
