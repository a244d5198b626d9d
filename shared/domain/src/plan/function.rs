//! Durable functions in plans: the `function` field of a step, and submission by name.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::faults::FaultCollector;
use super::fields::ObjectFields;
use super::{FREE_HANDLERS, Fault, Uses, values};
use crate::ids::HandlerName;

/// The input of a function whose step has none of its own.
pub const TASK_INPUT: &str = "${{ input }}";
/// The options of a function that apply to its step.
const STEP_OPTIONS: [&str; 8] =
    ["queue", "retry", "timeout", "approval", "on_failure", "concurrency", "rate", "encoding"];
/// The options that a worker may announce for a handler that is not a function.
const GUARDS: [&str; 7] =
    ["approval", "effect", "undo", "concurrency", "rate", "priority", "workspace"];
/// The options that only a task without a parent can have.
const ROOT_OPTIONS: [&str; 4] = ["fairness", "start", "singleton", "debounce"];
/// The plan fields for which a worker may announce defaults.
const PLAN_OPTIONS: [&str; 13] = [
    "priority",
    "kind",
    "goal",
    "lease",
    "deadline",
    "retention",
    "labels",
    "approvers",
    "operators",
    "viewers",
    "owner",
    "complete_when",
    "artifacts",
];

/// The option with the JSON Schema of a function's input.
const PARAMETERS: &str = "parameters";
/// Its stored name. Plans ignore fields with this prefix, so older servers can read the record.
const STORED_PARAMETERS: &str = "x-parameters";

/// The default options of announced handlers, by name. Those of a step include `function: false`.
pub type Functions = BTreeMap<String, Map<String, Value>>;

/// Reads a step's `function` field, and supplies the default input.
pub(super) fn read(
    step: &ObjectFields<'_>,
    uses: &Uses,
    with: &mut Value,
    errors: &mut FaultCollector,
) -> bool {
    if step.read("function", errors, values::boolean) != Some(true) {
        return false;
    }
    if !matches!(uses, Uses::Handler(name) if !FREE_HANDLERS.contains(&name.as_str())) {
        errors.push(step.field_pointer("function"), "a built-in step cannot be a function");
        return false;
    }
    for name in ["effect", "undo", "cost"].into_iter().filter(|name| step.has(name)) {
        let message = format!("a function cannot have `{name}`; set it on the steps that it calls");
        errors.push(step.field_pointer(name), message);
    }
    if !step.has("with") && !step.has("args") {
        *with = TASK_INPUT.into();
    }
    true
}

/// Validates and combines the default options that a worker announces for its handlers.
pub fn read_defaults(
    functions: Functions,
    steps: Functions,
    handlers: &[HandlerName],
) -> (Functions, Vec<Fault>) {
    let function_options =
        [&STEP_OPTIONS[..], &PLAN_OPTIONS, &ROOT_OPTIONS, &[PARAMETERS]].concat();
    let (mut all, mut errors) = (Functions::new(), Vec::new());
    for (list, announced, known) in
        [("functions", functions, &function_options[..]), ("steps", steps, &GUARDS)]
    {
        for (name, mut options) in announced {
            let mut reject = |field: &str, message| {
                errors.push(Fault { pointer: format!("/{list}/{name}{field}"), message });
            };
            if !handlers.iter().any(|handler| handler.as_str() == name) {
                reject("", "must also be listed in `handlers`".to_owned());
            } else if let Some(option) = options.keys().find(|it| !known.contains(&it.as_str())) {
                reject("", format!("unknown option `{option}`; expected {}", known.join(", ")));
            } else {
                if let Some(schema) = options.remove(PARAMETERS) {
                    options.insert(STORED_PARAMETERS.to_owned(), schema);
                }
                options.extend((list == "steps").then(|| ("function".to_owned(), false.into())));
                for error in super::read::read(&plan_of(&name, options.clone())).faults {
                    reject(error.pointer.trim_start_matches("/steps/0"), error.message);
                }
                if all.insert(name.clone(), options).is_some() {
                    reject("", "is also listed in `functions`".to_owned());
                }
            }
        }
    }
    (all, errors)
}

fn is_function(options: &Map<String, Value>) -> bool {
    !options.contains_key("function")
}

fn is_step_field(name: &str) -> bool {
    STEP_OPTIONS.contains(&name) || GUARDS.contains(&name)
}

/// Returns the JSON Schema of a function's input, if its worker announced one.
pub fn parameters<'f>(functions: &'f Functions, name: &str) -> Option<&'f Value> {
    functions.get(name)?.get(STORED_PARAMETERS)
}

/// Replaces `{function: NAME}` by a plan, and applies announced defaults to its steps.
pub fn expand<'p>(plan: &'p Value, functions: &Functions) -> Cow<'p, Value> {
    if let (Some(fields), Some(name)) = (plan.as_object(), plan["function"].as_str())
        && !fields.contains_key("steps")
    {
        let mut options = functions.get(name).cloned().unwrap_or_default();
        options.extend(fields.clone().into_iter().filter(|(field, _)| field != "function"));
        return Cow::Owned(plan_of(name, options));
    }
    let mut expanded = Cow::Borrowed(plan);
    for list in ["steps", "finally"] {
        if let Cow::Owned(steps) = expand_steps(&plan[list], functions) {
            expanded.to_mut()[list] = steps;
        }
    }
    expanded
}

/// Like [`expand`], for an array of steps.
pub fn expand_steps<'s>(steps: &'s Value, functions: &Functions) -> Cow<'s, Value> {
    let mut expanded = Cow::Borrowed(steps);
    for (index, step) in steps.as_array().into_iter().flatten().enumerate() {
        match step["uses"].as_str() {
            Some("task") => {
                if let Cow::Owned(plan) = expand(&step["with"]["plan"], functions) {
                    let plan = without_root_options(plan, step);
                    expanded.to_mut()[index]["with"]["plan"] = plan;
                }
            }
            Some(name) if functions.contains_key(name) => {
                match step.get("function").filter(|_| is_function(&functions[name])) {
                    Some(Value::Bool(false)) => continue,
                    None if is_function(&functions[name]) => {
                        expanded.to_mut()[index]["function"] = true.into();
                    }
                    Some(_) | None => {}
                }
                for (option, value) in &functions[name] {
                    if is_step_field(option) && step.get(option).is_none() {
                        expanded.to_mut()[index][option] = value.clone();
                    }
                }
            }
            _ => {}
        }
    }
    expanded
}

/// Drops the options of a function that do not apply to a child task. A child is kept as long as
/// its parent, inherits its fairness key, and starts at once.
fn without_root_options(mut plan: Value, step: &Value) -> Value {
    if let (Some(fields), Some(_)) = (plan.as_object_mut(), step["with"]["plan"].get("function")) {
        fields.retain(|name, _| {
            let is_retention = name == "retention" && step["join"] != "none";
            !is_retention && !ROOT_OPTIONS.contains(&name.as_str())
        });
    }
    plan
}

fn plan_of(name: &str, options: Map<String, Value>) -> Value {
    let mut step = match is_function(&options) {
        true => json!({ "id": "main", "uses": name, "function": true }),
        false => {
            let input = options.get("input").cloned().unwrap_or_else(|| json!({}));
            json!({ "id": "main", "uses": name, "args": input })
        }
    };
    let mut plan = json!({ "kind": name });
    let is_option = |field: &str| !["function", STORED_PARAMETERS].contains(&field);
    for (field, value) in options.into_iter().filter(|(field, _)| is_option(field)) {
        let is_of_step = is_step_field(&field) && !PLAN_OPTIONS.contains(&field.as_str());
        let owner = if is_of_step { &mut step } else { &mut plan };
        owner[field] = value;
    }
    // The allow-list is meant for the function's calls. One with only queues allows all handlers.
    let is_handler = |tool: &Value| tool.as_str().is_some_and(|it| !it.starts_with("queue:"));
    if let Some(Value::Array(tools)) = plan.pointer_mut("/lease/tools")
        && (tools.is_empty() || tools.iter().any(is_handler))
        && !tools.iter().any(|tool| tool == name)
    {
        tools.push(name.into());
    }
    plan["steps"] = json!([step]);
    plan
}
