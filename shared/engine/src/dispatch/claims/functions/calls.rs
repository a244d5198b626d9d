//! Validates the calls of a function like any other added steps.

use std::borrow::Cow;
use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use serde_json::{Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Queue, StepId, TaskId};
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::plan::read::read_added_steps;
use standfast_domain::plan::{Fault, StepPlan};
use standfast_domain::rules::functions::NewCall;
use standfast_domain::state::record::{Call, CallKind, Delta, Key};

use crate::EngineError;
use crate::commands::submission::AddedStepsContext;
use crate::dispatch::claims::ClaimService;

/// The steps that no worker runs.
const WAITS: [&str; 5] = ["timer", "signal", "input", "approval", "task"];

/// A call as the worker sent it.
#[derive(Clone, Debug)]
pub struct RawCall {
    /// The step, written as in a plan.
    pub step: Value,
    /// The call's kind, fingerprint and journal position.
    pub call: Call,
    /// The [`Delta::base`] and [`Delta::shared`] of its arguments.
    pub extends: Option<(StepId, BTreeMap<String, Option<usize>>)>,
}

/// Facts about a function that do not change during an attempt.
#[derive(Clone, Debug)]
pub struct FunctionContext {
    /// Whether it is the only planned step of a task without a parent.
    pub is_root: bool,
    name: String,
    labels: BTreeMap<String, String>,
    queue: Queue,
    steps: AddedStepsContext,
}

impl FunctionContext {
    /// Returns the function's queue.
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Keeps the queue and labels of a function that continues as a new task.
    fn pass_on_options(&self, step: &mut Value) {
        if step["join"] == "none"
            && step["with"]["plan"]["function"] == self.name
            && let Value::Object(plan) = &mut step["with"]["plan"]
        {
            plan.entry("queue").or_insert_with(|| json!(self.queue));
            plan.entry("labels").or_insert_with(|| json!(self.labels));
        }
    }
}

impl ClaimService {
    /// Reads the context of a function.
    #[boxed]
    pub async fn function_context(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<FunctionContext, EngineError> {
        self.engine
            .query(task, |view| {
                view.require([Key::Meta, Key::Order(0), Key::Definition(step.clone())])?;
                let meta = view.meta()?;
                Ok(FunctionContext {
                    is_root: !meta.was_child() && view.names(&Key::Order(0))? == [step.clone()],
                    name: view.definition(step)?.plan.uses.as_str().to_owned(),
                    labels: meta.labels.clone(),
                    queue: view.definition(step)?.plan.queue.clone(),
                    steps: AddedStepsContext {
                        is_call: true,
                        ..AddedStepsContext::new(step, meta)
                    },
                })
            })
            .await
    }

    /// Validates a call.
    #[boxed]
    pub async fn prepare_call(
        &self,
        task: &TaskId,
        context: &FunctionContext,
        mut raw: RawCall,
    ) -> Result<NewCall, EngineError> {
        // A cleanup step prefixes the IDs of its calls with its own, which no plan could contain.
        let id = raw.step["id"].as_str().unwrap_or_default().to_owned();
        let prefix = Some(&context.steps.by).filter(|by| by.is_cleanup());
        let Some(name) = prefix.and_then(|by| id.strip_prefix(by.as_str())?.strip_prefix('.'))
        else {
            return self.read_call(task, context, raw).await;
        };
        raw.step["id"] = name.into();
        let mut call = self.read_call(task, context, raw).await?;
        call.plan.id = StepId::new(&id).map_err(|error| invalid(&id, &error.to_string()))?;
        Ok(call)
    }

    #[boxed]
    async fn read_call(
        &self,
        task: &TaskId,
        context: &FunctionContext,
        RawCall { mut step, call, extends }: RawCall,
    ) -> Result<NewCall, EngineError> {
        let Some(id) = step["id"].as_str().map(str::to_owned) else {
            return Err(invalid("step", "expected an object with an `id`"));
        };
        if call.kind == CallKind::Value {
            let plan = value_step(&id, step, context)?;
            return Ok(NewCall { plan, templated: false, call, delta: None });
        }
        context.pass_on_options(&mut step);
        let uses = step["uses"].as_str().unwrap_or_default();
        let is_wait = WAITS.contains(&uses);
        let is_built_in = is_wait || self.handlers.check(uses, &Value::Null).is_some();
        let mut steps = Cow::Borrowed(&context.steps);
        if call.kind == CallKind::Inline {
            if is_built_in || step.get("queue").is_some_and(|it| it != context.queue.as_str()) {
                return Err(invalid(&id, "an inline step cannot have a built-in name or a queue"));
            }
            if ["concurrency", "rate"].iter().any(|name| step.get(name).is_some()) {
                return Err(invalid(&id, "an inline step cannot have limits; use a named step"));
            }
            step["function"] = false.into(); // a function may have the same name
            steps.to_mut().wait_for_handlers = true;
        }
        if !is_built_in && step.get("queue").is_none() {
            step["queue"] = context.queue.as_str().into();
        }
        let mut delta = extends.map(|(base, shared)| Delta {
            base,
            shared,
            args: step["args"].clone(),
            fingerprint: call.fingerprint.clone(),
        });
        // Built-in steps are validated, and their effects classified, by their whole input.
        if let Some(delta) = delta.take_if(|_| is_built_in || step.get("with").is_some()) {
            step["args"] =
                Box::pin(self.engine.query(task, |view| view.expand(delta.clone()))).await?;
        }
        let prepared = self.prepare_steps(&Value::Array(vec![step]), &steps).await?;
        let (mut plans, info) = prepared.map_err(|errors| invalid_step(&id, &errors))?;
        if call.kind == CallKind::Inline {
            // Only the workspace's limit applies, not those of a step with the same name.
            let kept = usize::from(plans[0].workspace);
            plans[0].limits.truncate(kept);
        }
        Ok(NewCall { plan: plans.remove(0), templated: info[0].templated, call, delta })
    }
}

/// Defines the step of a recorded value. Nothing runs, so no ceiling applies.
fn value_step(
    id: &str,
    mut sent: Value,
    context: &FunctionContext,
) -> Result<StepPlan, EngineError> {
    if standfast_expressions::json_bytes(&sent) > OUTPUT_INLINE_BYTES_MAX {
        return Err(invalid(
            id,
            "a recorded value can have 256 KiB; return it from a step instead",
        ));
    }
    let mut step = json!({ "id": id, "uses": "value", "queue": context.queue });
    if let Some(name) = sent.get("checkpoint") {
        step["checkpoint"] = name.clone();
    }
    let (mut plans, errors) = read_added_steps(&json!([step]), "/then");
    match errors.is_empty() {
        true => Ok(StepPlan { with: sent["args"].take(), ..plans.remove(0) }),
        false => Err(invalid_step(id, &errors)),
    }
}

fn invalid_step(id: &str, errors: &[Fault]) -> EngineError {
    let describe = |Fault { pointer, message }: &Fault| match pointer.strip_prefix("/then/0/") {
        Some(field) => format!("`{}`: {message}", field.replace('/', ".")),
        None => message.clone(),
    };
    invalid(id, &errors.iter().map(describe).collect::<Vec<_>>().join("; "))
}

fn invalid(id: &str, message: &str) -> EngineError {
    CommandRejection::InvalidCall(format!("`{id}`: {message}")).into()
}
