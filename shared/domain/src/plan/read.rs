//! Parses a plan and reports all of its errors at once.
//!
//! An invalid plan still yields a draft, so that the checks of expressions and handlers can add
//! their errors to the same response.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

pub use super::lease::{METERS_MAX, SOURCE_BYTES_MAX, TOOLS_MAX, check_source};
pub use super::rules::REDO_STEPS_MAX;
pub use super::steps::{ATTEMPTS_MAX, CallSite, QUEUE_DEFAULT};
pub use super::timer::{timer_due, timer_faults};
pub use super::values::{
    ARTIFACT_BYTES_MAX, EXPRESSION_BYTES_MAX, GOAL_BYTES_MAX, IDEMPOTENCY_KEY_BYTES_MAX,
    LABEL_BYTES_MAX, WORDS_BYTES_MAX,
};

use super::definition::{Definitions, HandlerDefinition};
use super::faults::{FaultCollector, found, join};
use super::fields::ObjectFields;
use super::grammar::{DEADLINE, PLAN, STEP};
use super::steps::ParsedStep;
use super::{
    Deadline, DeadlineAction, Fault, LiteralInput, Plan, StepPlan, TimeSpec, Uses, rules, steps,
    values,
};
use crate::ids::{Principal, Queue, StepId, TaskKind, check_name};
use crate::state::lease::Lease;

/// The maximum number of steps in a task, including `finally` steps.
pub const STEPS_MAX: usize = 10_000;
/// The maximum number of `finally` steps. They are all opened in one commit.
pub const FINALLY_MAX: usize = 100;
/// The maximum number of principals in one list. Each is an index entry, so larger sets should use
/// a group.
pub const PRINCIPAL_LIST_MAX: usize = 32;
/// The maximum number of labels of a task. Each is an index entry.
pub const LABELS_MAX: usize = 32;

/// A partially parsed plan and its errors.
///
/// Invalid parts are omitted, but an invalid step keeps its index and its valid fields. An invalid
/// `id` is replaced by a unique placeholder, and an invalid `uses` by `timer`, so that later checks
/// report no errors about the placeholders.
#[derive(Clone, Debug, PartialEq)]
pub struct PlanDraft {
    /// The valid parts of the plan.
    pub plan: Plan,
    /// All errors, sorted by path.
    pub faults: Vec<Fault>,
}

impl PlanDraft {
    /// Returns the plan if it has no errors.
    pub fn into_plan(self) -> Result<Plan, Vec<Fault>> {
        if self.faults.is_empty() { Ok(self.plan) } else { Err(self.faults) }
    }
}

/// Parses and validates a plan whose handlers have no definitions.
pub fn read(value: &Value) -> PlanDraft {
    read_with(value, &Definitions::NONE)
}

/// Parses and validates a plan or a start by name, and applies the definitions of its handlers.
pub fn read_with(value: &Value, definitions: &Definitions) -> PlanDraft {
    let mut faults = FaultCollector::new();
    let plan = read_at(value, String::new(), definitions, &mut faults);
    rules::check_levels(&plan, &mut faults);
    PlanDraft { plan, faults: faults.into_sorted() }
}

/// Parses a standalone lease at the JSON Pointer `at`. `null` is an empty lease.
pub fn read_lease(value: &Value, at: &str) -> Result<Lease, Vec<Fault>> {
    let mut faults = FaultCollector::new();
    let lease = match value {
        Value::Null => Lease::default(),
        value => super::lease::read_terms(value, at.to_owned(), &mut faults).0,
    };
    if value.get("approve").is_some() {
        let message = "`approve` cannot be changed after submission; to hold steps for a decision, \
                       remove their effect class from `effects`";
        faults.push(format!("{at}/approve"), message);
    }
    let faults = faults.into_sorted();
    if faults.is_empty() { Ok(lease) } else { Err(faults) }
}

/// Parses a plan at the JSON Pointer `at` of an enclosing document.
pub(super) fn read_at(
    value: &Value,
    at: String,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> Plan {
    if let Some(name) = started_handler(value) {
        let fields = open_start(value, at, faults);
        steps::require_unambiguous(&fields, name, definitions, faults);
        let queue = steps::queue(
            &fields,
            definitions.route(name).or_else(|| definitions.step_queue(name)),
            faults,
        );
        let definition = definitions.on(name, &queue);
        let is_function = definition.is_none_or(HandlerDefinition::is_function);
        let finally = read_steps(&fields, "finally", 1, definitions, faults);
        return start(&fields, Started { name, queue, is_function, definition }, finally, faults);
    }
    let fields = ObjectFields::open(value, at, &PLAN, faults);
    let steps = read_steps(&fields, "steps", 0, definitions, faults);
    let finally = read_steps(&fields, "finally", steps.len(), definitions, faults);
    let mut plan = plan(&fields, steps, finally, faults);
    if let [step] = &plan.steps[..]
        && step.function
        && let Some(definition) = definitions.of(step)
    {
        definition.apply_to_task(&mut plan, &fields, faults);
    }
    super::flow::check(&plan.flow, &fields, faults);
    plan
}

/// Returns the name in a start by name: `{function: NAME, …}` in place of a plan.
pub(super) fn started_handler(value: &Value) -> Option<&str> {
    value["function"].as_str().filter(|_| value.get("steps").is_none())
}

/// Opens a start by name. It has the fields of a plan, and the options that a definition may have.
fn open_start<'v>(value: &'v Value, at: String, faults: &mut FaultCollector) -> ObjectFields<'v> {
    let is_exempt = |name: &str| {
        ["function", "kind", "steps"].contains(&name)
            || STEP.fields.iter().any(|field| field.name == name && field.inherited.is_some())
    };
    ObjectFields::open_with(value, at, &PLAN, is_exempt, faults)
}

/// The handler of a start by name.
struct Started<'a> {
    name: &'a str,
    queue: Queue,
    is_function: bool,
    definition: Option<&'a HandlerDefinition>,
}

/// Builds the plan of a start by name, whose only step is `main`.
fn start(
    fields: &ObjectFields<'_>,
    started: Started<'_>,
    finally: Vec<ParsedStep>,
    faults: &mut FaultCollector,
) -> Plan {
    let Started { name, queue, is_function, definition } = started;
    let handler = steps::handler(&name.into());
    let handler = handler.map_err(|message| faults.push(fields.field_pointer("function"), message));
    let uses = Uses::Handler(handler.unwrap_or_else(|()| steps::unreadable_handler()));
    let main = StepId::new("main").expect("the constant is a valid ID");
    let mut step = StepPlan { function: is_function, ..StepPlan::new(main, uses, queue) };
    if !is_function {
        step.with = fields.value("input").cloned().unwrap_or_else(|| Value::Object(Map::new()));
        step.literal = LiteralInput::All;
    }
    let step = steps::read_options(fields, step, definition, false, faults);
    let priority = step.priority;
    let main = ParsedStep {
        step: StepPlan { priority: None, ..step },
        pointer: fields.pointer().to_owned(),
        named: true,
        need_indexes: Vec::new(),
        has_artifact: false,
    };
    let mut plan = plan(fields, vec![main], finally, faults);
    plan.flow.priority = priority;
    if let (false, Ok(kind)) = (fields.has("kind"), TaskKind::new(name)) {
        plan.kind = kind;
    }
    // The allow-list is meant for the function's calls.
    plan.lease.allow_handler(&plan.steps[0]);
    if let Some(definition) = definition {
        definition.apply_to_task(&mut plan, fields, faults);
    }
    super::flow::check(&plan.flow, fields, faults);
    plan
}

/// Parses the options that a worker announces for a handler.
pub fn read_definition(
    name: &str,
    is_function: bool,
    mut options: Map<String, Value>,
) -> Result<HandlerDefinition, Vec<Fault>> {
    let mut faults = FaultCollector::new();
    let parameters = options.remove("parameters");
    let defaults = options.remove("defaults").map_or(Ok(Map::new()), serde_json::from_value);
    let defaults = defaults.map_err(|_| faults.push("/defaults", "expected an object"));
    let fields = STEP.fields.iter().chain(PLAN.fields).filter(|it| it.is_announced(is_function));
    let known = BTreeSet::from_iter(fields.map(|field| field.name));
    if let Some(option) = options.keys().find(|option| !known.contains(option.as_str())) {
        let known = Vec::from_iter(known).join(", ");
        faults.push("", format!("unknown option `{option}`; expected {known}"));
        return Err(faults.into_sorted());
    }
    let given = known.into_iter().filter(|option| options.contains_key(*option)).collect();
    let options = Value::Object(options);
    let fields = open_start(&options, String::new(), &mut faults);
    let queue = steps::queue(&fields, None, &mut faults);
    let plan = start(
        &fields,
        Started { name, queue, is_function, definition: None },
        Vec::new(),
        &mut faults,
    );
    let plan = PlanDraft { plan, faults: faults.into_sorted() }.into_plan()?;
    Ok(HandlerDefinition::new(plan, given, parameters, defaults.unwrap_or_default()))
}

/// Parses the step of a function's call. The pointers of its errors are relative to that step.
pub fn read_call(
    value: &Value,
    id: StepId,
    site: &CallSite<'_>,
    definitions: &Definitions,
) -> (StepPlan, Vec<Fault>) {
    let mut faults = FaultCollector::new();
    let step = steps::read_call(value, id, site, definitions, &mut faults);
    (step, faults.into_sorted())
}

/// Parses a positive duration.
pub fn read_duration(value: &Value) -> Result<crate::time::Span, String> {
    values::positive_span(value)
}

/// Parses the name of a checkpoint.
pub fn read_checkpoint(value: &Value) -> Result<String, String> {
    steps::plain_name(value)
}

/// Parses the steps that an outcome adds (`then`). `pointer` is their location in the outcome.
///
/// IDs are only checked among the new steps. The caller must check that other dependencies exist in
/// the task, and that a redo target among those is upstream.
pub fn read_added_steps(value: &Value, pointer: &str) -> (Vec<StepPlan>, Vec<Fault>) {
    read_added_steps_with(value, pointer, &Definitions::NONE)
}

/// Like [`read_added_steps`], and applies the definitions of their handlers.
pub fn read_added_steps_with(
    value: &Value,
    pointer: &str,
    definitions: &Definitions,
) -> (Vec<StepPlan>, Vec<Fault>) {
    let mut faults = FaultCollector::new();
    let mut added = Vec::new();
    match value {
        Value::Array(list) if list.len() > STEPS_MAX => {
            faults
                .push(pointer, format!("expected at most {STEPS_MAX} steps, found {}", list.len()));
        }
        Value::Array(list) => {
            added = steps::read_all(list, pointer, 0, definitions, &mut faults);
            rules::check_added(&added, &mut faults);
        }
        other => {
            faults.push(pointer, format!("expected an array of steps, found {}", found(other)))
        }
    }
    (added.into_iter().map(|read| read.step).collect(), faults.into_sorted())
}

fn plan(
    fields: &ObjectFields<'_>,
    steps: Vec<ParsedStep>,
    finally: Vec<ParsedStep>,
    faults: &mut FaultCollector,
) -> Plan {
    fields.read("$schema", faults, values::annotation);
    let count = steps.len() + finally.len();
    let artifacts = fields.list("artifacts", "`STEP/NAME`", faults, required_artifact);
    if fields.value("steps").and_then(Value::as_array).is_some_and(Vec::is_empty) {
        faults.push(fields.field_pointer("steps"), "expected at least one step, found none");
    }
    if finally.len() > FINALLY_MAX {
        let found = finally.len();
        let message = format!("expected at most {FINALLY_MAX} `finally` steps, found {found}");
        faults.push(fields.field_pointer("finally"), message);
    }
    if count > STEPS_MAX {
        let message =
            format!("expected at most {STEPS_MAX} steps including `finally`, found {count}");
        faults.push(fields.field_pointer("steps"), message);
    } else {
        rules::check(&steps, &finally, fields.field_pointer("steps"), faults);
        rules::check_artifacts(&artifacts, fields, &steps, faults);
    }
    let bare = |steps: Vec<ParsedStep>| steps.into_iter().map(|read| read.step).collect();
    let kind = fields.read("kind", faults, |value| values::name(value, TaskKind::new));
    let (lease, approve) = super::lease::read(fields, faults);
    let goal = fields.read("goal", faults, |value| values::text(value, "a goal", GOAL_BYTES_MAX));
    Plan {
        kind: kind.unwrap_or_else(unreadable_kind),
        goal: goal.unwrap_or_default(),
        input: fields.read("input", faults, input).unwrap_or_else(|| Value::Object(Map::new())),
        owner: fields.read("owner", faults, values::principal),
        viewers: principals(fields, "viewers", faults),
        operators: principals(fields, "operators", faults),
        approvers: principals(fields, "approvers", faults),
        labels: labels(fields, faults),
        idempotency_key: fields.read("idempotency_key", faults, values::idempotency_key),
        artifacts: artifacts.into_iter().map(|(_, entry)| entry).collect(),
        deadline: deadline(fields, faults),
        retention: fields.read("retention", faults, values::span),
        complete_when: fields.read("complete_when", faults, values::expression),
        output: fields.value("output").cloned(),
        wait_for_handlers: fields
            .read("wait_for_handlers", faults, values::boolean)
            .unwrap_or(false),
        flow: super::flow::read(fields, faults),
        lease,
        approve,
        steps: bare(steps),
        finally: bare(finally),
    }
}

fn unreadable_kind() -> TaskKind {
    TaskKind::new("unreadable").expect("the constant is a valid name")
}

fn read_steps(
    fields: &ObjectFields<'_>,
    name: &str,
    before: usize,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> Vec<ParsedStep> {
    match fields.value(name) {
        Some(Value::Array(list)) => {
            steps::read_all(list, &fields.field_pointer(name), before, definitions, faults)
        }
        Some(other) => {
            let message = format!("expected an array of steps, found {}", found(other));
            faults.push(fields.field_pointer(name), message);
            Vec::new()
        }
        None => Vec::new(),
    }
}

fn input(value: &Value) -> Result<Value, String> {
    if value.is_object() {
        return Ok(value.clone());
    }
    Err(format!("expected an object as the task's input, found {}", found(value)))
}

fn principals(
    fields: &ObjectFields<'_>,
    name: &str,
    faults: &mut FaultCollector,
) -> Vec<Principal> {
    let list = fields.list(name, "principals", faults, values::principal);
    if list.len() > PRINCIPAL_LIST_MAX {
        let message =
            format!("expected at most {PRINCIPAL_LIST_MAX} principals, found {}", list.len());
        faults.push(fields.field_pointer(name), message);
    }
    list.into_iter().map(|(_, principal)| principal).collect()
}

/// Validates a label, and returns its value as a string.
pub(crate) fn read_label(name: &str, value: &Value) -> Result<String, String> {
    check_name(name).map_err(|fault| fault.to_string())?;
    values::label(value)
}

fn labels(fields: &ObjectFields<'_>, faults: &mut FaultCollector) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    let Some(value) = fields.value("labels") else {
        return labels;
    };
    let Value::Object(map) = value else {
        let message =
            format!("expected an object of label names and values, found {}", found(value));
        faults.push(fields.field_pointer("labels"), message);
        return labels;
    };
    if map.len() > LABELS_MAX {
        let message = format!("expected at most {LABELS_MAX} labels, found {}", map.len());
        faults.push(fields.field_pointer("labels"), message);
    }
    for (key, value) in map {
        match read_label(key, value) {
            Ok(text) => {
                labels.insert(key.clone(), text);
            }
            Err(message) => faults.push(join(&fields.field_pointer("labels"), key), message),
        }
    }
    labels
}

fn required_artifact(value: &Value) -> Result<String, String> {
    match value.as_str().and_then(|text| text.split_once('/')) {
        Some((step, name)) if check_name(step).is_ok() && !name.is_empty() => {
            Ok(format!("{step}/{name}"))
        }
        Some(_) | None => Err(format!("expected `STEP/NAME`, found {}", found(value))),
    }
}

fn deadline(fields: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<Deadline> {
    let value = fields.value("deadline")?;
    let (at, field) = (fields.field_pointer("deadline"), values::time_field(value));
    let fields = ObjectFields::open_or_shorthand(value, at, &DEADLINE, field, faults);
    match (fields.has("in"), fields.has("at")) {
        (true, true) => faults.push(fields.pointer(), "expected one of `in` and `at`, found both"),
        (false, false) if fields.is_object() => {
            faults.push(fields.pointer(), "expected one of `in` and `at`, found neither");
        }
        (false, false) | (true, false) | (false, true) => {}
    }
    let span = fields.read("in", faults, values::span).map(TimeSpec::In);
    let time = fields.read("at", faults, values::time).map(TimeSpec::At);
    let then = fields.read("then", faults, |value| {
        values::one_of(
            value,
            &[
                ("pause", DeadlineAction::Pause),
                ("fail", DeadlineAction::Fail),
                ("stop", DeadlineAction::Stop),
            ],
        )
    });
    Some(Deadline { when: span.or(time)?, then: then.unwrap_or(DeadlineAction::Pause) })
}

#[cfg(test)]
mod tests;
