//! Parses steps that start one child task, or one per list item.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::definition::Definitions;
use super::faults::{FaultCollector, found};
use super::fields::ObjectFields;
use super::flow::TaskFlow;
use super::grammar::{QUORUM, TASK};
use super::{Fault, Plan, StepPlan, Uses, read, values};
use crate::ids::StepId;

/// The maximum depth of a task tree below its root. A claim checks the gate of every ancestor.
pub const TREE_DEPTH_MAX: usize = 8;
/// The maximum number of children of a task.
pub const CHILDREN_MAX: u32 = 100_000;
/// The opening delimiter of a template. The engine evaluates templates when the step is released.
const TEMPLATE: &str = "${{";

/// The settings of a `task` step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChildrenPlan {
    /// The plan of each child task.
    pub plan: Plan,
    #[serde(default)]
    pub join: Join,
    pub on_child_failure: OnChildFailure,
    #[serde(default, skip_serializing_if = "OnStop::is_default")]
    pub on_stop: OnStop,
    /// The child plan's steps that have an `if` or contain templates. The engine fills this in when
    /// it validates the plan.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub templated: BTreeSet<StepId>,
    /// For each step of the child plan with an `if`, the steps that the condition references.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub named_in_if: BTreeMap<StepId, BTreeSet<StepId>>,
}

/// How many children must complete for their step to succeed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Join {
    /// Every child must complete.
    #[default]
    All,
    /// One child must complete. The rest are then cancelled.
    Any,
    /// This many children must complete. The rest are then cancelled.
    Quorum(u32),
    /// The step succeeds once all children have ended, whatever their outcomes.
    Settled,
    /// The step succeeds once all children have started. They run as independent tasks.
    None,
}

/// The action when a child task fails or is cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnChildFailure {
    /// The step fails immediately. No more children start, and running ones continue.
    Fail,
    /// The other children continue. If too few complete, the step fails once all have ended.
    Continue,
    /// The step fails immediately, and the other children are cancelled.
    StopSiblings,
}

/// What happens to unfinished children when their parent fails or is cancelled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnStop {
    /// They are cancelled.
    #[default]
    Stop,
    /// Running children continue, and the parent ends after them.
    Wait,
    /// Running children continue as independent tasks.
    Detach,
}

impl OnStop {
    /// Returns true for the default, `stop`.
    pub fn is_default(&self) -> bool {
        *self == Self::Stop
    }
}

impl Join {
    /// Returns how many of `total` children must complete.
    pub fn needed(self, total: u32) -> u32 {
        match self {
            Self::All => total,
            Self::Any => total.min(1),
            Self::Quorum(number) => number,
            Self::Settled | Self::None => 0,
        }
    }

    /// Returns the default `on_child_failure`. Unless all children must complete, the others can
    /// still satisfy the join after one fails.
    fn usual_failure_policy(self) -> OnChildFailure {
        match self {
            Self::All => OnChildFailure::Fail,
            Self::Any | Self::Quorum(_) | Self::Settled | Self::None => OnChildFailure::Continue,
        }
    }
}

impl Plan {
    /// Returns the depth of the plan's descendants, excluding those started with `join: none`.
    pub fn descendant_depth(&self) -> usize {
        let awaited = self.steps.iter().filter_map(|step| step.uses.children());
        let awaited = awaited.filter(|children| children.join != Join::None);
        awaited.map(|children| 1 + children.plan.descendant_depth()).max().unwrap_or(0)
    }

    /// Returns this plan and all nested child plans, with their JSON Pointers.
    pub fn with_nested(&self) -> Vec<(String, &Plan)> {
        let mut plans = vec![(String::new(), self)];
        plans.extend(nested_plans(&self.steps, "/steps"));
        plans
    }
}

/// Returns the child plans of `steps`, recursively, with their JSON Pointers. `base` is the pointer
/// to `steps`.
pub fn nested_plans<'a>(steps: &'a [StepPlan], base: &str) -> Vec<(String, &'a Plan)> {
    let mut plans = Vec::new();
    for (n, step) in steps.iter().enumerate() {
        if let Uses::Task(children) = &step.uses {
            let at = format!("{base}/{n}/with/plan");
            let below = nested_plans(&children.plan.steps, &format!("{at}/steps"));
            plans.push((at, &children.plan));
            plans.extend(below);
        }
    }
    plans
}

/// Returns `steps` and the step lists of all nested child plans, with their JSON Pointers.
pub fn nested_steps<'a>(steps: &'a [StepPlan], base: &str) -> Vec<(&'a [StepPlan], String)> {
    let mut lists = vec![(steps, base.to_owned())];
    for (at, plan) in nested_plans(steps, base) {
        lists.push((&plan.steps, format!("{at}/steps")));
        lists.push((&plan.finally, format!("{at}/finally")));
    }
    lists
}

/// Parses a `task` step. Also returns the `each` and `input` of its `with`, which are evaluated in
/// the parent task.
pub(super) fn read(
    step: &ObjectFields<'_>,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> (ChildrenPlan, Value) {
    let none = Value::Object(Map::new());
    let with = step.value("with").unwrap_or(&none);
    let with = ObjectFields::open(with, step.field_pointer("with"), &TASK, faults);
    let join = join(step, faults).unwrap_or_default();
    let plan = match with.value("plan") {
        Some(plan) => child_plan(plan, with.field_pointer("plan"), join, definitions, faults),
        None => read::read_at(&json!({}), String::new(), definitions, &mut FaultCollector::new()),
    };
    let each = with.value("each");
    if let Some(each) = each.filter(|each| !each.is_array() && !has_template(each)) {
        let message = format!("expected an array or a template, found {}", found(each));
        faults.push(with.field_pointer("each"), message);
    }
    let input = with.value("input");
    if let Some(input) = input.filter(|input| !input.is_object()) {
        let message =
            format!("expected an object as the child task's input, found {}", found(input));
        faults.push(with.field_pointer("input"), message);
    }
    if let (Join::Quorum(number), Some(Value::Array(items))) =
        (join, each.or_else(|| step.value("args")?.get("each")))
        && number as usize > items.len()
    {
        let message = format!("expected at most {}, the number of child tasks", items.len());
        faults.push(step.field_pointer("join"), format!("{message}, found {number}"));
    }
    let policy = step.read("on_child_failure", faults, |value| {
        let words = [
            ("fail", OnChildFailure::Fail),
            ("continue", OnChildFailure::Continue),
            ("stop_siblings", OnChildFailure::StopSiblings),
        ];
        values::one_of(value, &words)
    });
    let on_stop = step.read("on_stop", faults, |value| {
        let words = [("stop", OnStop::Stop), ("wait", OnStop::Wait), ("detach", OnStop::Detach)];
        values::one_of(value, &words)
    });
    if join == Join::None {
        for name in ["on_child_failure", "on_stop"].into_iter().filter(|name| step.has(name)) {
            let message = "not allowed with `join: none`, which starts independent tasks";
            faults.push(step.field_pointer(name), message.to_owned());
        }
    }
    let kept = [("each", each), ("input", input)].into_iter();
    let kept = kept.filter_map(|(name, value)| Some((name.to_owned(), value?.clone())));
    let children = ChildrenPlan {
        plan,
        join,
        on_child_failure: policy.unwrap_or_else(|| join.usual_failure_policy()),
        on_stop: on_stop.unwrap_or_default(),
        templated: BTreeSet::new(),
        named_in_if: BTreeMap::new(),
    };
    (children, Value::Object(kept.collect()))
}

fn has_template(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.contains(TEMPLATE))
}

fn child_plan(
    value: &Value,
    at: String,
    join: Join,
    definitions: &Definitions,
    faults: &mut FaultCollector,
) -> Plan {
    // A function has the same options wherever it is started, so none of them is refused.
    let is_start = read::started_handler(value).is_some();
    let refused = [
        ("idempotency_key", "it is already started only once", true),
        ("retention", "it is retained as long as its parent", !is_start && join != Join::None),
        ("start", "begin its plan with a `timer` step instead", !is_start && join != Join::None),
        (
            "singleton",
            "use a `concurrency` limit on its steps instead",
            !is_start && join != Join::None,
        ),
        ("debounce", "its parent waits for it", !is_start && join != Join::None),
        ("fairness", "it inherits its parent's key", !is_start),
    ];
    for (name, why, is_refused) in refused {
        if is_refused && value.get(name).is_some() {
            let message = format!("a child task cannot have `{name}`: {why}");
            faults.push(super::faults::join(&at, name), message);
        }
    }
    let mut plan = read::read_at(value, at, definitions, faults);
    plan.flow.app.take_if(|_| plan.flow.singleton.is_none()); // it has no other key to scope
    plan.flow = match join {
        Join::None => TaskFlow { fairness: None, ..plan.flow },
        _ => TaskFlow {
            priority: plan.flow.priority,
            app: plan.flow.app,
            singleton: plan.flow.singleton.filter(|it| !it.exclusion.is_debounce()),
            ..TaskFlow::default()
        },
    };
    plan.retention = plan.retention.filter(|_| join == Join::None);
    plan
}

fn join(step: &ObjectFields<'_>, faults: &mut FaultCollector) -> Option<Join> {
    let value = step.value("join")?;
    if value.is_object() {
        let fields = ObjectFields::open(value, step.field_pointer("join"), &QUORUM, faults);
        let number = |value: &Value| values::integer(value, 1..=CHILDREN_MAX);
        return fields.read("quorum", faults, number).map(Join::Quorum);
    }
    step.read("join", faults, |value| match value.as_str() {
        Some("all") => Ok(Join::All),
        Some("any") => Ok(Join::Any),
        Some("settled") => Ok(Join::Settled),
        Some("none") => Ok(Join::None),
        Some(_) | None => Err(format!(
            "expected `all`, `any`, `settled`, `none` or an object `{{quorum: N}}`, found {}",
            found(value)
        )),
    })
}

/// The evaluated `with` of a `task` step.
#[derive(Clone, Debug, PartialEq)]
pub struct ChildrenInput {
    /// Values merged into the `input` of each child's plan.
    pub input: Map<String, Value>,
    /// One item per child. `None`: a single child without an item.
    pub items: Option<Vec<Value>>,
}

impl ChildrenInput {
    /// Parses an evaluated `with`. An error's pointer is relative to `with`.
    pub fn read(with: &Value) -> Result<Self, Fault> {
        let fault = |name: &str, expected: &str, value: &Value| Fault {
            pointer: format!("/{name}"),
            message: format!("expected {expected}, found {}", found(value)),
        };
        let items = match with.get("each") {
            None => None,
            Some(Value::Array(items)) => Some(items.clone()),
            Some(other) => return Err(fault("each", "an array", other)),
        };
        let input = match with.get("input") {
            None => Map::new(),
            Some(Value::Object(input)) => input.clone(),
            Some(other) => return Err(fault("input", "an object", other)),
        };
        Ok(Self { input, items })
    }

    /// Validates a `with` before evaluation, skipping the fields that are templates.
    pub fn fault(with: &Value) -> Option<Fault> {
        let mut resolved = with.clone();
        if let Value::Object(fields) = &mut resolved {
            fields.retain(|_, value| !has_template(value));
        }
        Self::read(&resolved).err()
    }

    /// Returns the number of child tasks.
    pub fn count(&self) -> usize {
        self.items.as_ref().map_or(1, Vec::len)
    }
}

impl ChildrenPlan {
    /// Returns the input of the task that a step starts with this evaluated `with`.
    pub(crate) fn input(&self, with: &Value) -> Value {
        let mut input = self.plan.input.clone();
        if let (Value::Object(own), Some(Value::Object(given))) = (&mut input, with.get("input")) {
            own.extend(given.clone());
        }
        input
    }
}
