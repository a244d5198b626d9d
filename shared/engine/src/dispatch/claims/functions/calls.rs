//! Parses and validates the calls of a function.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use serde_json::{Map, Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{HandlerName, Queue, StepId, TaskId};
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::patch::SharedPart;
use standfast_domain::plan::definition::Definitions;
use standfast_domain::plan::read::{CallSite, read_call, read_checkpoint};
use standfast_domain::plan::{Fault, StepPlan, Uses};
use standfast_domain::rules::functions::NewCall;
use standfast_domain::state::record::{Call, CallKind, Delta, Key};
use standfast_domain::time::Time;
use standfast_expressions::json_bytes;

use crate::EngineError;
use crate::commands::submission::{AddedStepsContext, Announced, prepare_call};
use crate::dispatch::claims::ClaimService;

/// The steps that no worker runs.
const WAITS: [&str; 5] = ["timer", "signal", "input", "approval", "task"];

/// The maximum size of a tool's context, defaults and schema, which each of its calls stores.
const COVERS_BYTES_MAX: usize = 64 * 1024;

/// A call as the worker sent it.
#[derive(Clone, Debug)]
pub struct RawCall {
    /// The step, written as in a plan.
    pub step: Value,
    /// The call's kind, fingerprint and journal position.
    pub call: Call,
    pub extends: Option<SharedArguments>,
    /// The default arguments of a tool. Those of a named step are in its definition.
    pub defaults: Map<String, Value>,
}

/// The fields of a [`Delta`] that say where the omitted arguments are.
#[derive(Clone, Debug)]
pub struct SharedArguments {
    pub base: StepId,
    pub shared: BTreeMap<String, Option<usize>>,
    pub copies: Vec<SharedPart>,
}

/// Facts about a function that do not change during an attempt.
#[derive(Clone, Debug)]
pub struct FunctionContext {
    /// Whether it is the only planned step of a task without a parent.
    pub is_root: bool,
    /// When its task was created.
    pub created_at: Time,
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

    /// Parses a call only to compare it with its record. Nothing is validated or registered.
    pub fn read_for_trial(
        &self,
        RawCall { step, call, extends, .. }: RawCall,
    ) -> Result<NewCall, EngineError> {
        let id = call_id(&step["id"], &self.steps.by)?;
        let delta = extends.map(|extends| delta(extends, &step, &call));
        let site = CallSite { queue: Some(&self.queue), is_inline: call.kind == CallKind::Inline };
        let plan = match call.kind {
            CallKind::Value => value_step(id, step, &call, self)?,
            _ => read_call(&step, id, &site, &Definitions::NONE).0,
        };
        Ok(NewCall { plan, templated: false, call, delta })
    }

    /// Keeps the queue and labels of a function that continues as, or starts, a task of its name.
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
                    created_at: meta.created_at,
                    labels: meta.labels.clone(),
                    queue: view.definition(step)?.plan.queue.clone(),
                    steps: AddedStepsContext::new(step, meta),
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
        RawCall { mut step, mut call, extends, defaults }: RawCall,
    ) -> Result<NewCall, EngineError> {
        let id = call_id(&step["id"], &context.steps.by)?;
        if call.kind == CallKind::Value {
            let mut plan = value_step(id, step, &call, context)?;
            if let Some(kind) = &mut call.turn {
                plan.with = self.engine.turn_value(task, kind, plan.with.take()).await?;
            }
            return Ok(NewCall { plan, templated: false, call, delta: None });
        }
        if call
            .covers
            .as_ref()
            .is_some_and(|it| json_bytes(&json!([it, defaults])) > COVERS_BYTES_MAX)
        {
            let message = "a tool's context, defaults and schema must have at most 64 KiB together";
            return Err(invalid(id.as_str(), message));
        }
        context.pass_on_options(&mut step);
        let (uses, is_inline) =
            (step["uses"].as_str().unwrap_or_default(), call.kind == CallKind::Inline);
        let is_built_in =
            WAITS.contains(&uses) || self.handlers.check(uses, &Value::Null).is_some();
        check_kind(&step, &call, is_built_in, context).map_err(|why| invalid(id.as_str(), why))?;
        let mut delta = extends.map(|extends| delta(extends, &step, &call));
        // Built-in steps are validated, and their effects classified, by their whole input.
        if let Some(delta) = delta.take_if(|_| is_built_in || step.get("with").is_some()) {
            step["args"] =
                Box::pin(self.engine.query(task, |view| view.expand(delta.clone()))).await?;
        }
        let site = CallSite { queue: (!is_built_in).then_some(&context.queue), is_inline };
        let read = |announced: &dyn Announced| {
            let (mut plan, mut errors) =
                read_call(&step, id.clone(), &site, announced.definitions());
            // A step without a definition belongs to the app of its function.
            let definitions = announced.definitions();
            if definitions.of(&plan).is_none() {
                let function = definitions.on(&context.name, &context.queue);
                plan.scope_once(function.and_then(|it| it.key_app()));
            }
            match prepare_call(&mut plan, is_inline, &context.steps, &*self.handlers, announced) {
                Ok(templated) if errors.is_empty() => return Ok((plan, templated)),
                Ok(_) => {}
                Err(more) => errors.extend(more),
            }
            Err(invalid_step(&id, &errors))
        };
        let (mut plan, templated) = self.registry.check(read).await??;
        if is_inline {
            // Only the workspace's limit applies, not those of a step with the same name.
            plan.limits.truncate(usize::from(plan.workspace));
        }
        if call.covers.is_some() {
            plan.defaults = defaults;
        }
        self.engine.register_queues_of(std::slice::from_ref(&plan)).await?;
        Ok(NewCall { plan, templated, call, delta })
    }
}

fn delta(extends: SharedArguments, step: &Value, call: &Call) -> Delta {
    let SharedArguments { base, shared, copies } = extends;
    Delta {
        base,
        shared,
        copies,
        args: step["args"].clone(),
        fingerprint: call.fingerprint.clone(),
    }
}

/// Parses a call's ID. A cleanup step prefixes the IDs of its calls with its own, which no plan
/// could contain.
fn call_id(id: &Value, function: &StepId) -> Result<StepId, EngineError> {
    let id = id.as_str().ok_or_else(|| invalid("step", "expected an object with an `id`"))?;
    let prefix = Some(function).filter(|it| it.is_cleanup());
    let name = prefix.and_then(|it| id.strip_prefix(it.as_str())?.strip_prefix('.')).unwrap_or(id);
    StepId::from_author(name)
        .and_then(|_| StepId::new(id))
        .map_err(|error| invalid(id, &format!("`id`: {error}")))
}

fn check_kind(
    step: &Value,
    call: &Call,
    is_built_in: bool,
    context: &FunctionContext,
) -> Result<(), &'static str> {
    let is_inline = call.kind == CallKind::Inline;
    let has_other_queue = step.get("queue").is_some_and(|it| it != context.queue.as_str());
    if call.kind.is_in_process() && (is_built_in || has_other_queue) {
        return Err("a step in its function's process cannot have a built-in name or a queue");
    }
    if is_inline && ["concurrency", "rate"].iter().any(|name| step.get(name).is_some()) {
        return Err("an inline step cannot have limits; use a named step");
    }
    if !is_inline && call.covers.is_some() {
        return Err("only an inline call can have `covers`");
    }
    Ok(())
}

/// Defines the step of a recorded value. Nothing runs, so no ceiling applies.
fn value_step(
    id: StepId,
    mut sent: Value,
    call: &Call,
    context: &FunctionContext,
) -> Result<StepPlan, EngineError> {
    if call.turn.is_none() && json_bytes(&sent) > OUTPUT_INLINE_BYTES_MAX {
        let message = "a recorded value can have 256 KiB; return it from a step instead";
        return Err(invalid(id.as_str(), message));
    }
    let checkpoint = sent.get("checkpoint").map(read_checkpoint).transpose();
    let checkpoint =
        checkpoint.map_err(|why| invalid(id.as_str(), &format!("`checkpoint`: {why}")))?;
    let uses = Uses::Handler(HandlerName::new("value").expect("the constant is a valid name"));
    let step = StepPlan::new(id, uses, context.queue.clone());
    Ok(StepPlan { with: sent["args"].take(), checkpoint, ..step })
}

fn invalid_step(id: &StepId, errors: &[Fault]) -> EngineError {
    let describe = |Fault { pointer, message }: &Fault| match pointer.strip_prefix('/') {
        Some(field) => format!("`{}`: {message}", field.replace('/', ".")),
        None => message.clone(),
    };
    invalid(id.as_str(), &errors.iter().map(describe).collect::<Vec<_>>().join("; "))
}

fn invalid(id: &str, message: &str) -> EngineError {
    CommandRejection::InvalidCall(format!("`{id}`: {message}")).into()
}
