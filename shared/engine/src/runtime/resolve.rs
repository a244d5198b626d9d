//! Evaluates a step's templates and condition when it becomes ready, and the completion checks.
//!
//! It reads only the view, and requests missing records like a domain decision.

use serde_json::{Value, json};
use standfast_domain::commit::batch::Evaluator;
use standfast_domain::error::DecideError;
use standfast_domain::flow::LimitRequest;
use standfast_domain::ids::StepId;
use standfast_domain::plan::TASK_INPUT;
use standfast_domain::plan::read::timer_due;
use standfast_domain::plan::{ChildrenInput, EFFECT_LABELS_FIELD, StepPlan, Uses};
use standfast_domain::rules::{Resolution, StepReads, to_resolve};
use standfast_domain::state::record::{Definition, Key, Payload, Record, StepStatus, UndoOf};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;
use standfast_expressions::json_schema::schema_fault;

use standfast_expressions::{
    EvaluationContext, Expression, ExpressionError, References, Template,
    find_faults_and_references, resolve, resolve_data,
};

pub(crate) use approval_conditions::reads_only_args;
pub(crate) use batch_evaluator::BatchEvaluator;
use context::context;
pub(crate) use once::once_key;
pub use standfast_expressions::secrets::{secret_names, secret_references};

mod approval_conditions;
mod batch_evaluator;
mod call_description;
mod context;
mod limits;
mod once;
mod reads;

/// The path of an effect check's input within its step.
const CHECK_WITH: &str = "effect/check/with";
/// The path of the approval request within its step.
const APPROVAL_PATH: &str = "approval";
/// Maximum bytes of an approval request after templates are resolved. Approvers will not read more
/// than a few pages.
const DESCRIPTION_BYTES_MAX: usize = 32 * 1024;

/// The handlers that substitute secrets. All others receive their input as it was evaluated.
pub(crate) const SECRET_HANDLERS: [&str; 2] = ["exec", "http"];

/// All values of `steps.ID.status`, as [`status_word`] returns them.
pub(crate) const STATUS_WORDS: [&str; 7] =
    ["succeeded", "failed", "skipped", "pending", "ready", "retrying", "held"];
/// The fields of `failure`.
pub(crate) const FAILURE_FIELDS: [&str; 5] = ["step", "class", "message", "output", "round"];
/// The fields of `each`.
pub(crate) const EACH_FIELDS: [&str; 2] = ["value", "index"];
/// The fields of `effect`.
pub(crate) const EFFECT_FIELDS: [&str; 4] = ["receipt", "key", "name", "generation"];

/// Evaluates the CEL expressions and templates of plans.
pub(crate) struct ExpressionEvaluator;

impl Evaluator for ExpressionEvaluator {
    fn resolve_step(
        &self,
        view: &View,
        step: &StepId,
        now: Time,
    ) -> Result<Resolution, DecideError> {
        let mut resolution = resolve_step(view, step, now)?;
        if let Resolution::Run { with, is_exempt, .. } = &mut resolution {
            *is_exempt = approval_conditions::are_false(view, step, with.as_ref())?;
        }
        Ok(resolution)
    }

    fn reads(&self, step: &StepPlan) -> StepReads {
        reads::of(step)
    }

    fn limits(
        &self,
        view: &View,
        step: &StepId,
    ) -> Result<Result<Vec<LimitRequest>, String>, DecideError> {
        limits::evaluate(view, step)
    }

    fn completion_fault(&self, view: &View) -> Result<Option<String>, DecideError> {
        completion_fault(view)
    }

    fn task_output(&self, view: &View) -> Result<Option<Result<Payload, String>>, DecideError> {
        view.meta()?.output.as_ref().map(|template| task_output(view, template)).transpose()
    }
}

/// Evaluates a step that is about to be released. Other steps are not evaluated.
fn resolve_step(view: &View, step: &StepId, now: Time) -> Result<Resolution, DecideError> {
    let Some(definition) = to_resolve(view, step)? else {
        return Ok(Resolution::PLAIN);
    };
    // A policy that a worker presented may have added templates to the step's description.
    let is_templated =
        definition.templated || (definition.call.is_none() && definition.original_policy.is_some());
    if !is_templated && view.step(step)?.amended.is_none() {
        if definition.call.is_some() && definition.plan.uses.handler().is_some() {
            return call_description::resolve(view, definition);
        }
        return Ok(match definition.plan.uses {
            Uses::Handler(_) | Uses::Approval(_) | Uses::Input(_) | Uses::Signal(_) => {
                Resolution::PLAIN
            }
            Uses::Timer => timer(&definition.plan.with, now),
            Uses::Task(_) => children(&definition.plan.with, None),
        });
    }
    let plan = &definition.plan;
    let takes_task_input = plan.function && plan.literal.is_none() && plan.with == TASK_INPUT;
    if takes_task_input
        && plan.condition.is_none()
        && plan.approval.is_none()
        && view.step(step)?.amended.is_none()
    {
        return Ok(Resolution::Run {
            with: Some(view.input()?.clone()),
            check: None,
            description: None,
            is_exempt: false,
        });
    }
    evaluate(view, definition, now)
}

/// Counts a step's child tasks. `resolved` is its input if templates were resolved.
fn children(with: &Value, resolved: Option<Value>) -> Resolution {
    match ChildrenInput::read(with) {
        Ok(input) => Resolution::Children { with: resolved, count: input.count() },
        Err(fault) => {
            Resolution::Fault { message: format!("with{}: {}", fault.pointer, fault.message) }
        }
    }
}

fn timer(with: &Value, now: Time) -> Resolution {
    match timer_due(with, now) {
        Ok(due) => Resolution::Timer { due },
        Err(fault) => {
            Resolution::Fault { message: format!("with{}: {}", fault.pointer, fault.message) }
        }
    }
}

fn condition_error(error: &ExpressionError) -> Resolution {
    Resolution::Fault { message: format!("if: {}", error.message) }
}

fn evaluate(view: &View, definition: &Definition, now: Time) -> Result<Resolution, DecideError> {
    let plan = &definition.plan;
    let condition = match plan.condition.as_deref().map(Expression::parse).transpose() {
        Ok(condition) => condition,
        Err(fault) => return Ok(condition_error(&fault)),
    };
    let check = plan.effect.as_ref().and_then(|effect| effect.check.as_ref());
    let mut references = References::default();
    let description = plan.approval_request().map(|request| &request.card);
    let given = given_input(view, &plan.id)?;
    let (templates, labels) = (plan.templates(), plan.effect_templates());
    let inputs = [
        given.is_none().then_some((&*templates, "with")),
        check.map(|check| (&check.with, CHECK_WITH)),
        description.map(|description| (description, APPROVAL_PATH)),
        labels.as_ref().map(|labels| (labels, EFFECT_LABELS_FIELD)),
    ];
    for (input, place) in inputs.iter().flatten() {
        let (found, faults) = find_faults_and_references(input, place);
        if let Some((pointer, fault)) = faults.first() {
            return Ok(Resolution::Fault { message: format!("{pointer}: {}", fault.message) });
        }
        references.merge(&found);
    }
    if let Some(expression) = &condition {
        references.merge(expression.references());
    }
    let context = match step_context(view, definition, &references)? {
        Ok(context) => context,
        Err(message) => return Ok(Resolution::Fault { message }),
    };
    if let Some(expression) = &condition {
        match expression.evaluate_bool(&context) {
            Ok(true) => {}
            Ok(false) => return Ok(Resolution::Skip),
            Err(fault) => return Ok(condition_error(&fault)),
        }
    }
    let check = check.map(|it| resolve_input(it.uses.as_str(), &it.with, CHECK_WITH, &context));
    let check = match check.transpose() {
        Ok(check) => check.flatten(),
        Err(message) => return Ok(Resolution::Fault { message }),
    };
    let with = match given {
        Some(given) => Ok(Some(given)),
        None => resolve_input(plan.uses.as_str(), &templates, "with", &context)
            .map(|with| with.map(|with| plan.literal.merge(&plan.with, with))),
    };
    let mut context = context;
    if references.locals.contains("args") {
        let input = with.as_ref().ok().and_then(Option::as_ref).unwrap_or(&plan.with);
        context.local = Some(("args", call_description::arguments(plan, input)));
    }
    let description = match resolve_description(plan, &context) {
        Ok(description) => description,
        Err(message) => return Ok(Resolution::Fault { message }),
    };
    Ok(match (with, &plan.uses) {
        (Ok(with), Uses::Handler(_) | Uses::Approval(_) | Uses::Signal(_)) => {
            Resolution::Run { with, check, description, is_exempt: false }
        }
        (Ok(with), Uses::Input(_)) => match input_fault(with.as_ref().unwrap_or(&plan.with)) {
            Some(message) => Resolution::Fault { message },
            None => Resolution::Run { with, check, description, is_exempt: false },
        },
        (Ok(with), Uses::Timer) => timer(with.as_ref().unwrap_or(&plan.with), now),
        (Ok(Some(with)), Uses::Task(_)) => children(&with.clone(), Some(with)),
        (Ok(None), Uses::Task(_)) => children(&plan.with, None),
        (Err(message), _) => Resolution::Fault { message },
    })
}

/// Loads the values that a step's expressions refer to, including the effect that it undoes.
fn step_context(
    view: &View,
    definition: &Definition,
    references: &References,
) -> Result<Result<EvaluationContext, String>, DecideError> {
    let (round, undo_of) = (view.step(&definition.plan.id)?.round, definition.undo_of.as_ref());
    let context = context(view, references, round, undo_of)?;
    let effect = undo_of.map(|of| undone_effect(view, of)).transpose()?.transpose();
    Ok(context.and_then(|context| Ok(EvaluationContext { effect: effect?, ..context })))
}

/// Returns the input that an approver or operator set before the step started. It has no templates.
fn given_input(view: &View, step: &StepId) -> Result<Option<Value>, DecideError> {
    let Some(number) = view.step(step)?.amended.as_ref().map(|given| given.number) else {
        return Ok(None);
    };
    Ok(match view.get(&Key::ModifiedInput(step.clone(), number))? {
        Some(Record::Value(input)) => Some(input.clone()),
        _ => None,
    })
}

/// Returns the `effect` value of an undo's templates, which describes the effect being undone.
fn undone_effect(view: &View, of: &UndoOf) -> Result<Result<Value, String>, DecideError> {
    let (step, name) = (of.step.clone(), of.name.clone());
    let key = match of.output_round {
        Some(round) => Key::Output(step.clone(), round),
        None => Key::Receipt(step.clone(), name.clone(), of.generation),
    };
    let receipt = match view.get(&key)? {
        Some(Record::Payload(Payload::Inline(receipt))) => receipt.clone(),
        Some(Record::Payload(Payload::Blob { name: blob, .. })) => {
            match Key::blob(blob).map(|key| view.get(&key)).transpose()?.flatten() {
                Some(Record::Blob(receipt)) => Value::clone(receipt),
                _ => return Ok(Err(format!("the receipt in blob `{blob}` is missing or damaged"))),
            }
        }
        _ => Value::Null,
    };
    Ok(Ok(json!({
        "name": name,
        "generation": of.generation,
        "key": of.key(view.task()),
        "receipt": receipt,
    })))
}

/// Resolves the approval request's content and the effect's labels. Returns `None` if they have no
/// templates.
fn resolve_description(
    plan: &StepPlan,
    context: &EvaluationContext,
) -> Result<Option<Value>, String> {
    let own = plan.approval_request().map_or(&Value::Null, |request| &request.card);
    let mut description = resolve_input("approval", own, APPROVAL_PATH, context)?;
    if let Some(labels) = plan.effect_templates() {
        let resolved = resolve_input("approval", &labels, EFFECT_LABELS_FIELD, context)?;
        description.get_or_insert_with(|| own.clone())[EFFECT_LABELS_FIELD] =
            resolved.unwrap_or(labels);
    }
    let bytes = description.as_ref().map_or(0, |description| description.to_string().len());
    match bytes > DESCRIPTION_BYTES_MAX {
        true => Err(format!(
            "{APPROVAL_PATH}: expected at most {DESCRIPTION_BYTES_MAX} bytes, found {bytes}"
        )),
        false => Ok(description),
    }
}

/// Returns the error in an input request's schema, if any.
fn input_fault(with: &Value) -> Option<String> {
    let fault = schema_fault(with.get("schema")?)?;
    Some(format!("with/schema: {fault}"))
}

/// Resolves an input. Returns `None` if it has no templates.
fn resolve_input(
    handler: &str,
    input: &Value,
    place: &str,
    context: &EvaluationContext,
) -> Result<Option<Value>, String> {
    if !standfast_expressions::has_templates(input) {
        return Ok(None);
    }
    let resolve = if SECRET_HANDLERS.contains(&handler) { resolve } else { resolve_data };
    let resolved = resolve(input, context, place).map(Some);
    resolved.map_err(|(pointer, fault)| format!("{pointer}: {}", fault.message))
}

/// Runs the completion checks: required artifacts, then `complete_when`. Returns the first failure.
fn completion_fault(view: &View) -> Result<Option<String>, DecideError> {
    let meta = view.meta()?;
    let named = || meta.artifacts.iter().filter_map(|name| name.split_once('/'));
    let steps = || named().filter_map(|(step, name)| Some((StepId::new(step).ok()?, name)));
    view.require(steps().map(|(step, _)| Key::Artifacts(step)))?;
    for (step, name) in steps() {
        if !view.artifacts(&step)?.iter().any(|artifact| artifact.name == name) {
            return Ok(Some(format!("the required artifact `{step}/{name}` does not exist")));
        }
    }
    let Some(text) = &meta.complete_when else { return Ok(None) };
    let expression = match Expression::parse(text) {
        Ok(expression) => expression,
        Err(fault) => return Ok(Some(format!("`complete_when`: {}", fault.message))),
    };
    let round = view.header()?.round;
    // It may name a call that the function did not make.
    let mut references = expression.references().clone();
    let named = Vec::from_iter(references.steps.iter().filter_map(|it| StepId::new(it).ok()));
    view.require_steps(&named)?;
    for missing in named.iter().filter(|step| view.definition(step).is_err()) {
        references.steps.remove(missing.as_str());
    }
    let context = match context(view, &references, round, None)? {
        Ok(context) => context,
        Err(message) => return Ok(Some(format!("`complete_when`: {message}"))),
    };
    Ok(match expression.evaluate_bool(&context) {
        Ok(true) => None,
        Ok(false) => Some(format!("`complete_when` is false: {text}")),
        Err(fault) => Some(format!("`complete_when`: {}", fault.message)),
    })
}

/// Evaluates the plan's `output`.
fn task_output(view: &View, template: &Value) -> Result<Result<Payload, String>, DecideError> {
    // A step's whole output is passed on without being read, so it may be a blob.
    if let Some(Ok(Some(parsed))) = template.as_str().map(Template::parse)
        && let Some(Ok(step)) = parsed.whole_output_of().map(StepId::new)
        && let Some(output) = view.output(&step, view.step(&step)?.round)?
    {
        return Ok(Ok(output.clone()));
    }
    let (references, _) = find_faults_and_references(template, "output");
    let context = match context(view, &references, view.header()?.round, None)? {
        Ok(context) => context,
        Err(message) => return Ok(Err(format!("`output`: {message}"))),
    };
    Ok(resolve_data(template, &context, "output")
        .map(Payload::Inline)
        .map_err(|(pointer, error)| format!("`{pointer}`: {}", error.message)))
}

/// Returns the value of `failure` in a round that a failure has opened.
pub fn failure_value(view: &View, round: u32) -> Result<Option<Value>, DecideError> {
    Ok(match view.get(&Key::Failure(round))? {
        Some(Record::Failure(failure)) if failure.rewind_sha256.is_none() => Some(json!({
            "step": failure.step,
            "class": failure.class,
            "message": failure.message,
            "output": failure.output,
            "round": failure.round,
        })),
        _ => None,
    })
}

/// Returns the name of a step's status, as expressions and the API use it.
pub fn status_word(status: &StepStatus) -> &'static str {
    match status {
        StepStatus::Pending => "pending",
        StepStatus::Ready { .. } => "ready",
        StepStatus::Retrying { .. } => "retrying",
        StepStatus::Held { .. } => "held",
        StepStatus::Succeeded { .. } => "succeeded",
        StepStatus::Failed { .. } => "failed",
        StepStatus::Skipped { .. } => "skipped",
    }
}

#[cfg(test)]
mod tests;
