//! A validated plan with its defaults filled in.
//!
//! [`crate::plan::read`] parses it. The engine validates and evaluates its expressions.

mod approval_request;
mod args;
pub mod automation;
mod children;
mod conversation;
pub mod definition;
mod effect;
pub mod faults;
mod fields;
mod floor;
pub mod flow;
mod grammar;
pub mod graph;
mod lease;
mod once;
mod overrides;
pub mod read;
mod rules;
pub mod schema;
pub mod sensitive;
mod steps;
pub mod tenant_budget;
mod timer;
pub mod trigger;
mod values;
mod warnings;
mod workspace;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::ids::{HandlerName, Meter, Principal, Queue, StepId, TaskKind};
use crate::state::lease::{Lease, Need};
use crate::time::{Span, Time};

pub use crate::effect_class::EffectClass;
pub use approval_request::ApprovalRequestPlan;
pub use approval_request::OnExpiry;
pub use args::LiteralInput;
pub use children::CHILDREN_MAX;
pub use children::ChildrenInput;
pub use children::ChildrenPlan;
pub use children::Join;
pub use children::OnChildFailure;
pub use children::OnStop;
pub use children::TREE_DEPTH_MAX;
pub use children::nested_plans;
pub use children::nested_steps;
pub use conversation::{BusyPolicy, ConversationOptions};
pub use effect::{EFFECT_LABELS_FIELD, EffectLabels};
pub use once::OncePlan;

/// The input of a function whose step has none of its own.
pub const TASK_INPUT: &str = "${{ input }}";
/// Handlers that are assumed to cost nothing. Only a step can know the cost of the program or
/// request that they run.
pub const FREE_HANDLERS: [&str; 2] = ["exec", "http"];

/// A validation error in a plan or another request body, found before anything is stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fault {
    /// The error's location as a JSON Pointer (RFC 6901). Empty for the whole body.
    pub pointer: String,
    /// What is wrong and what was expected.
    pub message: String,
}

/// A task's plan. It is stored as a whole only when it is the child plan of a `task` step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub kind: TaskKind,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub goal: String,
    /// Values that templates read as `input`; always an object.
    pub input: Value,
    /// `None`: the submitter, or the parent task's owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Principal>,
    /// Principals who can view the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub viewers: Vec<Principal>,
    /// Principals who can control the task, in addition to its owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<Principal>,
    /// The default approvers for the task's approval requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvers: Vec<Principal>,
    /// Key-value pairs for filtering tasks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Submitting the same key and body again returns the existing task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Artifacts required for the task to complete, as `STEP/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Deadline>,
    /// How long the task's data is kept after it ends. `None`: the installation's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Span>,
    /// An expression that must be true for the task to complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_when: Option<String>,
    /// The template of the task's result, which may be `null`.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// Whether steps may use handlers that no worker has announced yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait_for_handlers: bool,
    /// The task's priority and start conditions.
    #[serde(default, skip_serializing_if = "flow::TaskFlow::is_empty")]
    pub flow: flow::TaskFlow,
    /// The task's budget and permissions.
    #[serde(default, skip_serializing_if = "Lease::is_empty")]
    pub lease: Lease,
    /// Effect classes that require approval, even in steps without `approval`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub approve: BTreeSet<EffectClass>,
    /// The steps, in the author's order.
    pub steps: Vec<StepPlan>,
    /// Cleanup steps that run when the task completes, fails or is cancelled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub finally: Vec<StepPlan>,
}

/// Deserializes a field in which `null` differs from absence.
pub(crate) fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(field).map(Some)
}

impl Plan {
    /// Returns an error if the deadline is a time in the past, which would end or pause the task
    /// immediately.
    pub fn passed_deadline(&self, now: Time) -> Option<Fault> {
        match self.deadline?.when {
            TimeSpec::At(at) if at <= now => Some(Fault {
                pointer: "/deadline/at".to_owned(),
                message: format!(
                    "expected a future time (it is now {}), found {}",
                    now.rfc3339(),
                    at.rfc3339()
                ),
            }),
            TimeSpec::At(_) | TimeSpec::In(_) => None,
        }
    }
}

/// A task's time limit, and the action when it passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// A duration from submission, or an absolute time.
    pub when: TimeSpec,
    pub then: DeadlineAction,
}

/// A relative or absolute point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TimeSpec {
    /// A duration, measured from when it was set.
    In(Span),
    /// An absolute time.
    At(Time),
}

/// The action when a deadline passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeadlineAction {
    /// Nothing new starts until an operator resolves the hold.
    Pause,
    /// The task fails.
    Fail,
    /// The task is cancelled in `halt` mode.
    Stop,
}

/// A parsed step with its defaults filled in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepPlan {
    /// Unique within the plan.
    pub id: StepId,
    pub uses: Uses,
    pub queue: Queue,
    /// Steps that must settle before this one starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<StepId>,
    /// Runs only if this expression is true (`if`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The input: `with` and `args` merged. Only [`StepPlan::templates`] may be evaluated.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub with: Value,
    /// The part of the input that came from `args`.
    #[serde(default, skip_serializing_if = "LiteralInput::is_none")]
    pub literal: LiteralInput,
    #[serde(default)]
    pub timeout: Timeouts,
    #[serde(default)]
    pub retry: Retry,
    /// A file or directory to store, relative to the attempt's directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact: Option<String>,
    /// The name of the checkpoint that is created when the step succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The action when the step fails permanently. `None`: the task's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<OnFailure>,
    /// The declared side effect. `None`: the handler's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<EffectPlan>,
    /// The compensating action for confirmed effects. `None`: a cancellation does not undo them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoPlan>,
    /// The approval request that must be approved before the step runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<Box<ApprovalRequestPlan>>,
    /// Has no effect, and no plan can set it. The digest of a stored definition covers it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waives_approval: bool,
    /// The default arguments of its handler. Only kept if the step requires approval.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub defaults: Map<String, Value>,
    /// The maximum cost of one attempt, in millionths of each meter's unit. A missing meter is
    /// unknown, not zero.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub estimate: BTreeMap<Meter, u64>,
    /// Whether the handler is a durable function.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub function: bool,
    /// The concurrency and rate limits that each attempt must pass.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<flow::LimitPlan>,
    /// `None`: the task's priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Whether it runs in the task's workspace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workspace: bool,
    /// How an SDK encoded the input. The server only passes it on to the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// The names of the fields to mask in its arguments and result.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sensitive: BTreeSet<String>,
    /// The options of a function that its caller has set instead of the definition's. They pass to
    /// its continuations, whose other options follow the deployed code.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub overrides: BTreeSet<String>,
}

impl StepPlan {
    /// Creates a step without input, with the default of every option.
    pub fn new(id: StepId, uses: Uses, queue: Queue) -> Self {
        Self {
            id,
            uses,
            queue,
            needs: Vec::new(),
            condition: None,
            with: Value::Null,
            literal: LiteralInput::None,
            timeout: Timeouts::default(),
            retry: Retry::default(),
            artifact: None,
            checkpoint: None,
            on_failure: None,
            effect: None,
            undo: None,
            approval: None,
            waives_approval: false,
            defaults: Map::new(),
            estimate: BTreeMap::new(),
            function: false,
            limits: Vec::new(),
            priority: None,
            workspace: false,
            encoding: None,
            sensitive: BTreeSet::new(),
            overrides: BTreeSet::new(),
        }
    }

    /// Returns the part of the input that may contain templates and references to secrets.
    pub fn templates(&self) -> Cow<'_, Value> {
        self.literal.templates(&self.with)
    }

    /// Returns the settings of the step's approval request, input request or signal wait, if any.
    pub fn approval_request(&self) -> Option<&ApprovalRequestPlan> {
        match &self.uses {
            Uses::Approval(request) | Uses::Input(request) | Uses::Signal(request) => Some(request),
            Uses::Handler(_) | Uses::Timer | Uses::Task(_) => self.approval.as_deref(),
        }
    }

    /// Returns what is known of an attempt's cost before it starts. Built-in handlers cost nothing
    /// unless their step declares a cost.
    pub fn need(&self) -> Need {
        let is_free = match &self.uses {
            Uses::Handler(handler) => FREE_HANDLERS.contains(&handler.as_str()),
            _ => true,
        };
        let is_open = !is_free || self.with.get("cost").is_some();
        Need { estimate: self.estimate.clone(), is_open, span: self.timeout.attempt }
    }

    /// Requires approval for the step, or those of its child tasks, if their effect class is in
    /// `classes`. A step cannot waive this.
    pub fn require_approval(&mut self, classes: &BTreeSet<EffectClass>) {
        if let Uses::Task(children) = &mut self.uses {
            children.plan.approve.extend(classes);
            let steps = children.plan.steps.iter_mut().chain(&mut children.plan.finally);
            steps.for_each(|step| step.require_approval(classes));
        } else if classes.contains(&self.effect_class()) {
            self.approval.get_or_insert_default().conditions.clear();
        }
    }

    /// Makes an approved step run once, unless it declares what repeating it would do.
    pub(crate) fn imply_effect(&mut self) {
        if self.approval.is_some() && self.uses.handler().is_some() && !self.function {
            self.effect.get_or_insert_with(|| EffectPlan::new(EffectClass::Irreversible));
        }
    }

    /// Returns the class of the step's declared effect.
    pub fn effect_class(&self) -> EffectClass {
        self.effect.as_ref().map_or(EffectClass::None, |effect| effect.class)
    }
}

/// The side effect that a step declares. A step declares at most one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EffectPlan {
    pub class: EffectClass,
    /// The system or resource that is changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// A short summary of the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// Only allowed with class `checkable`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckPlan>,
    /// Whether `target` and `says` must be evaluated. Otherwise they are literal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub templated: bool,
    /// The step's `once`. It is stored here, so that it is part of the step's policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub once: Option<Box<OncePlan>>,
}

/// A check that determines whether a side effect happened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckPlan {
    /// The handler that runs the check.
    pub uses: HandlerName,
    /// The check's input: an object that may contain templates.
    pub with: Value,
}

/// A compensating action. It runs once per confirmed effect when an undo is requested.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UndoPlan {
    /// The handler that runs the undo.
    pub uses: HandlerName,
    /// `None`: the step's queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<Queue>,
    /// The undo's input: an object that may contain templates.
    pub with: Value,
    #[serde(default)]
    pub timeout: Timeouts,
    #[serde(default)]
    pub retry: Retry,
    /// The undo's own side effect. `None`: the handler's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<EffectPlan>,
}

/// The type of a step. Only `Handler` occupies a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Uses {
    /// Runs a handler in a worker.
    Handler(HandlerName),
    /// Waits for a timer. `with` has `for` (a duration) or `until` (a time).
    Timer,
    /// Starts child tasks and waits for them. `with` has `input` and `each`.
    Task(Box<ChildrenPlan>),
    /// An approval request. `with` has the `input` to approve, which becomes the step's output.
    Approval(Box<ApprovalRequestPlan>),
    /// An input request, whose response is the step's output. `with` has `schema` and `suggested`.
    Input(Box<ApprovalRequestPlan>),
    /// Waits for a signal from another program. `with` has `name` and `key`.
    Signal(Box<ApprovalRequestPlan>),
}

impl Uses {
    /// Returns the handler, if a worker runs the step.
    pub fn handler(&self) -> Option<&HandlerName> {
        match self {
            Self::Handler(handler) => Some(handler),
            _ => None,
        }
    }

    /// Returns the settings of a `task` step.
    pub fn children(&self) -> Option<&ChildrenPlan> {
        match self {
            Self::Task(children) => Some(children),
            _ => None,
        }
    }

    /// Returns the value of `uses` as written in a plan.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Handler(handler) => handler.as_str(),
            Self::Timer => "timer",
            Self::Task(_) => "task",
            Self::Approval(_) => "approval",
            Self::Input(_) => "input",
            Self::Signal(_) => "signal",
        }
    }
}

/// A step's timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// The maximum wait for an attempt to start, measured each time the step becomes ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<Span>,
    /// The maximum duration of one attempt.
    pub attempt: Span,
    /// The maximum interval between a handler's progress reports. Claim renewals by its worker do
    /// not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<Span>,
    /// The maximum duration from when the step is first ready, including all attempts and waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<Span>,
}

/// The default attempt timeout: long enough for most tools, and short enough that a hung one is
/// noticed within the hour.
pub const ATTEMPT_TIMEOUT_DEFAULT: Span = Span::from_secs(30 * 60);

impl Default for Timeouts {
    fn default() -> Self {
        Self { queue: None, attempt: ATTEMPT_TIMEOUT_DEFAULT, heartbeat: None, total: None }
    }
}

/// A retry policy with exponential backoff.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Retry {
    /// The maximum number of charged attempts, including the first. At least 1.
    pub max_attempts: u32,
    /// The delay before the first retry.
    pub backoff: Span,
    /// The multiplier applied to the delay after each retry. At least 1.
    pub factor: f64,
    /// The maximum delay.
    pub max_backoff: Span,
    /// No retry starts later than this after the step was first ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_elapsed: Option<Span>,
}

impl Default for Retry {
    /// Three attempts, 1 s doubling up to 1 min.
    fn default() -> Self {
        Self {
            max_attempts: 3,
            backoff: Span::from_secs(1),
            factor: 2.0,
            max_backoff: Span::from_secs(60),
            max_elapsed: None,
        }
    }
}

/// The action when a step fails permanently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    /// The task fails.
    Fail,
    /// The step counts as settled.
    Continue,
    /// Nothing new starts in the task until an operator resolves the hold.
    Pause,
    /// Reruns an upstream step, this step and all steps between them in a new round.
    Redo {
        /// The upstream step to rerun from.
        step: StepId,
        /// The maximum number of reruns.
        max: u32,
    },
}
