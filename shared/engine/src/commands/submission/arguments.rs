//! Converts and validates input by the JSON Schema that its handler has announced. Every entry
//! point that starts a task or replaces an input uses [`InputSchema`].

use std::collections::BTreeSet;

use serde_json::Value;
use standfast_domain::arguments::conversion::{conversions, opaque_parts};
use standfast_domain::plan::definition::Definitions;
use standfast_domain::plan::{Fault, LiteralInput, Plan, StepPlan, TASK_INPUT, Uses};
use standfast_expressions::json_schema::{InputViolation, input_violations};

use super::fault_at;

/// The errors that are reported for one input, to keep the response readable.
const FAULTS_MAX: usize = 20;

/// The schema of a handler's input.
#[derive(Clone, Copy)]
pub(crate) struct InputSchema<'s>(pub &'s Value);

impl<'s> InputSchema<'s> {
    /// Returns the schema that is announced for a step's handler.
    pub fn of(step: &StepPlan, definitions: &'s Definitions) -> Option<Self> {
        let definition = definitions.of(step).filter(|it| it.is_function() == step.function);
        definition?.parameters().map(Self)
    }

    /// Returns the schemas of the functions among `steps` whose input is that of their task.
    pub fn of_task<'p>(
        steps: impl IntoIterator<Item = &'p StepPlan>,
        definitions: &'s Definitions,
    ) -> Vec<Self> {
        let functions = steps.into_iter().filter(|it| takes_task_input(it));
        functions.filter_map(|it| Self::of(it, definitions)).collect()
    }

    /// Converts a new input, and returns its errors.
    pub fn conform(self, input: &mut Value, literal: &LiteralInput) -> Vec<Fault> {
        self.convert(input, literal);
        faults(self.violations(input, literal))
    }

    /// Converts an input that replaces `previous`, and returns the errors that it adds. The others
    /// are tolerated, because the task may run on an earlier build than the schema's.
    pub fn conform_replacement(self, input: &mut Value, previous: &Value) -> Vec<Fault> {
        self.convert(input, &LiteralInput::All);
        let mut found = self.violations(input, &LiteralInput::All);
        let known = BTreeSet::from_iter(self.violations(previous, &LiteralInput::All));
        found.retain(|it| {
            !known.contains(it) || input.pointer(&it.pointer) != previous.pointer(&it.pointer)
        });
        faults(found)
    }

    /// Converts an input if that makes it valid, and otherwise leaves it for another build.
    pub fn conform_if_possible(self, input: &mut Value, literal: &LiteralInput) {
        if !conversions(input, self.0).is_empty() {
            let mut converted = input.clone();
            if self.conform(&mut converted, literal).is_empty() {
                *input = converted;
            }
        }
    }

    fn convert(self, input: &mut Value, literal: &LiteralInput) {
        let all = conversions(input, self.0);
        if all.is_empty() {
            return;
        }
        let opaque = Opaque::of(input, literal);
        for (at, value) in all.into_iter().filter(|(at, _)| !opaque.contains(at)) {
            if let Some(part) = input.pointer_mut(&at) {
                *part = value;
            }
        }
    }

    fn violations(self, input: &Value, literal: &LiteralInput) -> Vec<InputViolation> {
        let mut found = input_violations(self.0, input);
        // SDKs list parameters without stating that they form an object.
        if !input.is_object() && self.0.get("type").is_none() && self.0["properties"].is_object() {
            let message = "expected an object with the arguments".to_owned();
            found.push(InputViolation {
                pointer: String::new(),
                message,
                may_concern_parts: false,
            });
        }
        if !found.is_empty() {
            let opaque = Opaque::of(input, literal);
            found.retain(|it| {
                !(opaque.contains(&it.pointer) || it.may_concern_parts && opaque.is_in(&it.pointer))
            });
        }
        found
    }
}

fn faults(violations: Vec<InputViolation>) -> Vec<Fault> {
    violations.into_iter().take(FAULTS_MAX).map(|it| fault_at(it.pointer, it.message)).collect()
}

/// The JSON Pointers of an input's templates and marked values.
struct Opaque(BTreeSet<String>);

impl Opaque {
    fn of(input: &Value, literal: &LiteralInput) -> Self {
        Self(opaque_parts(input, literal).into_iter().collect())
    }

    /// Returns true if `at` is such a part, or inside one.
    fn contains(&self, at: &str) -> bool {
        let mut ends = at.match_indices('/').map(|(end, _)| end).chain([at.len()]);
        ends.any(|end| self.0.contains(&at[..end]))
    }

    /// Returns true if such a part is inside `at`.
    fn is_in(&self, at: &str) -> bool {
        let start = format!("{at}/");
        self.0.range(start.clone()..).next().is_some_and(|it| it.starts_with(&start))
    }
}

fn takes_task_input(step: &StepPlan) -> bool {
    step.function && step.literal.is_none() && step.with == TASK_INPUT
}

/// Converts and validates the input of a submitted plan and of its steps. `body` is the plan as
/// it was sent.
///
/// With `wait_for_handlers`, as in every start of an SDK's own definition, the input may be meant
/// for a build that has not connected yet, so it is never refused.
pub(super) fn conform_plan(plan: &mut Plan, body: &Value, definitions: &Definitions) -> Vec<Fault> {
    let has_arguments = body.get("arguments").is_some();
    let is_strict = has_arguments || !(plan.wait_for_handlers || body.get("encoding").is_some());
    let mut check = PlanInputs { definitions, is_strict, faults: Vec::new() };
    let place = if has_arguments { "/arguments" } else { "/input" };
    let locate = |at: &str| [place, at].concat();
    for schema in InputSchema::of_task(&plan.steps, definitions) {
        check.input(schema, &mut plan.input, &LiteralInput::All, locate);
    }
    if body.get("steps").is_none()
        && let [step] = &mut plan.steps[..]
        && let Some(schema) = InputSchema::of(step, definitions).filter(|_| !step.function)
    {
        // A step that is started by name has a copy of the task's input.
        check.input(schema, &mut plan.input, &LiteralInput::All, locate);
        step.with.clone_from(&plan.input);
    }
    check.steps(plan, body, "");
    check.faults
}

struct PlanInputs<'d> {
    definitions: &'d Definitions,
    is_strict: bool,
    faults: Vec<Fault>,
}

impl PlanInputs<'_> {
    fn input(
        &mut self,
        schema: InputSchema<'_>,
        input: &mut Value,
        literal: &LiteralInput,
        locate: impl Fn(&str) -> String,
    ) {
        if !self.is_strict {
            return schema.conform_if_possible(input, literal);
        }
        let found = schema.conform(input, literal).into_iter();
        self.faults.extend(found.map(|it| fault_at(locate(&it.pointer), it.message)));
    }

    /// Checks the steps that are written in a plan and in its child plans.
    fn steps(&mut self, plan: &mut Plan, body: &Value, base: &str) {
        let was_strict = self.is_strict;
        self.is_strict &= !plan.wait_for_handlers;
        for (list, steps) in [("steps", &mut plan.steps), ("finally", &mut plan.finally)] {
            let written = body[list].as_array().into_iter().flatten();
            for (index, (step, written)) in steps.iter_mut().zip(written).enumerate() {
                let base = format!("{base}/{list}/{index}");
                if let Uses::Task(children) = &mut step.uses {
                    let (body, base) = (&written["with"]["plan"], format!("{base}/with/plan"));
                    self.steps(&mut children.plan, body, &base);
                } else if let Some(schema) = InputSchema::of(step, self.definitions) {
                    let locate = |at: &str| format!("{base}{}", step.literal.locate(at));
                    self.input(schema, &mut step.with, &step.literal, locate);
                }
            }
        }
        self.is_strict = was_strict;
    }
}
