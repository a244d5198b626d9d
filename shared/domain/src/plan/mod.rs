//! A validated plan with its defaults filled in.
//!
//! [`crate::plan::read`] parses it. The engine validates and evaluates its expressions.

mod args;
mod ask;
pub mod automation;
mod children;
mod effect;
pub mod faults;
mod fields;
pub mod flow;
pub mod function;
mod grammar;
pub mod graph;
mod lease;
pub mod read;
mod rules;
pub mod schema;
mod steps;
mod timer;
mod values;
mod warnings;
mod workspace;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::ids::{HandlerName, Meter, Principal, Queue, StepId, TaskKind};
use crate::state::lease::{Lease, Need};
use crate::time::{Span, Time};

pub use crate::effect_class::EffectClass;
pub use args::LiteralInput;
pub use ask::AskPlan;
pub use ask::CARD_FIELDS;
pub use ask::OnExpiry;
pub use children::CHILDREN_MAX;
pub use children::ChildrenInput;
pub use children::ChildrenPlan;
pub use children::Join;
pub use children::OnChildFailure;
pub use children::OnStop;
pub use children::TREE_DEPTH_MAX;
pub use children::nested_plans;
pub use children::nested_steps;
pub use effect::{CARD_EFFECT, EffectLabels};

/// Handlers that run programs and send requests: what those cost, only their steps know.
const FREE_HANDLERS: [&str; 2] = ["exec", "http"];

/// One fault of a plan or another body, found before anything was stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fault {
    /// Where, as a JSON Pointer (RFC 6901); empty for the whole body.
    pub pointer: String,
    /// What is wrong and what was expected.
    pub message: String,
}

/// A task's plan. It is stored whole only within a step that runs tasks by it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// What the task is for.
    pub kind: TaskKind,
    /// The goal in the author's words.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub goal: String,
    /// Values that templates read as `input`; always an object.
    pub input: Value,
    /// Who owns the task; `None`: who submits it, or the parent's owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Principal>,
    /// Who may see it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub viewers: Vec<Principal>,
    /// Who may act on it besides the owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<Principal>,
    /// Who decides its approvals.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvers: Vec<Principal>,
    /// Names and values to filter by.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The author's key: the same key and body give the same task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Artifacts that must exist at the end, as `STEP/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<String>,
    /// When the task must have ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Deadline>,
    /// How long everything is kept after the end; `None`: the installation's setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Span>,
    /// The condition of completion, an expression.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_when: Option<String>,
    /// The template of the task's result, which may be `null`.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// Whether steps may use handlers that no worker has announced yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait_for_handlers: bool,
    /// Its priority and the conditions of its start.
    #[serde(default, skip_serializing_if = "flow::TaskFlow::is_empty")]
    pub flow: flow::TaskFlow,
    /// What the task may do.
    #[serde(default, skip_serializing_if = "Lease::is_empty")]
    pub lease: Lease,
    /// Classes of effects that a person must approve, whatever their steps say.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub approve: BTreeSet<EffectClass>,
    /// The steps, in the author's order.
    pub steps: Vec<StepPlan>,
    /// Steps that run at every end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub finally: Vec<StepPlan>,
}

/// Deserializes a field in which `null` differs from absence.
pub(crate) fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(field).map(Some)
}

impl Plan {
    /// Says that the deadline is a time that is past: the plan would end, or be paused, at once.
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

/// When a task must have ended, and what happens if it has not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// From submission on, or at a fixed time.
    pub when: TimeSpec,
    /// What happens then.
    pub then: DeadlineAction,
}

/// A moment, given as a span or as a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TimeSpec {
    /// So long after it was set.
    In(Span),
    /// At this time.
    At(Time),
}

/// What a passed deadline does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeadlineAction {
    /// Nothing new starts until a person answers.
    Pause,
    /// The task fails.
    Fail,
    /// The task is stopped (`halt`).
    Stop,
}

/// One step as its author wrote it, defaults filled in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepPlan {
    /// Its name within the plan.
    pub id: StepId,
    /// What runs.
    pub uses: Uses,
    /// Where it waits for a worker.
    pub queue: Queue,
    /// Steps that must be settled first.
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
    /// How long it may take.
    #[serde(default)]
    pub timeout: Timeouts,
    /// How often and when it is tried again.
    #[serde(default)]
    pub retry: Retry,
    /// A file or directory in the attempt's directory that is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact: Option<String>,
    /// The name of the checkpoint that its success makes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// What follows when it has failed for good; `None`: the default of the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<OnFailure>,
    /// What it changes outside; `None`: what its handler does unless told otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<EffectPlan>,
    /// How to undo its effects once they are confirmed; `None`: a stop leaves them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoPlan>,
    /// Who must approve it before it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<Box<AskPlan>>,
    /// What one attempt costs at most, in millionths; what is not there, nobody has said.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub estimate: BTreeMap<Meter, u64>,
    /// Whether the handler is a durable function.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub function: bool,
    /// The concurrency and rate limits that each attempt must pass.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<flow::LimitPlan>,
    /// Its priority; `None`: that of its task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Whether it runs in the task's workspace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workspace: bool,
}

impl StepPlan {
    /// Returns the part of the input that may contain templates and references to secrets.
    pub fn templates(&self) -> Cow<'_, Value> {
        self.literal.templates(&self.with)
    }

    /// Gives whom it asks, if it asks anybody.
    pub fn ask(&self) -> Option<&AskPlan> {
        match &self.uses {
            Uses::Approval(ask) | Uses::Input(ask) | Uses::Signal(ask) => Some(ask),
            Uses::Handler(_) | Uses::Timer | Uses::Task(_) => self.approval.as_deref(),
        }
    }

    /// Says what an attempt may spend, as far as that is known before it starts. The built-in
    /// handlers spend nothing unless their step says so.
    pub fn need(&self) -> Need {
        let is_free = match &self.uses {
            Uses::Handler(handler) => FREE_HANDLERS.contains(&handler.as_str()),
            _ => true,
        };
        let is_open = !is_free || self.with.get("cost").is_some();
        Need { estimate: self.estimate.clone(), is_open, span: self.timeout.attempt }
    }

    /// Gives the class of the step's one declared effect.
    pub fn effect_class(&self) -> EffectClass {
        self.effect.as_ref().map_or(EffectClass::None, |effect| effect.class)
    }
}

/// The one effect that a step declares.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EffectPlan {
    /// Its class.
    pub class: EffectClass,
    /// Whom or what it touches, in the author's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// What it does, in the author's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// How to find out whether it has happened; only with `checkable`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckPlan>,
    /// Whether `target` and `says` must be evaluated. In older stored plans they are literal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub templated: bool,
}

/// What finds out whether an effect has happened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckPlan {
    /// The handler that asks.
    pub uses: HandlerName,
    /// Its input, with templates; an object.
    pub with: Value,
}

/// What undoes a confirmed effect. It runs once for each, when a stop asks for it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UndoPlan {
    /// The handler that undoes it.
    pub uses: HandlerName,
    /// Where it waits for a worker; `None`: where its step does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<Queue>,
    /// Its input, with templates; an object.
    pub with: Value,
    /// How long it may take.
    #[serde(default)]
    pub timeout: Timeouts,
    /// How often and when it is tried again.
    #[serde(default)]
    pub retry: Retry,
    /// What it changes outside itself; `None`: what its handler does unless told otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<EffectPlan>,
}

/// Attempts of one undo: the allowance of a stop.
pub const UNDO_ATTEMPTS_MAX: u32 = 3;

/// What a step uses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Uses {
    /// Code in a worker.
    Handler(HandlerName),
    /// Nothing: it waits, holding no worker. `with` has `for` (a span) or `until` (a time).
    Timer,
    /// Tasks: it waits for them, holding no worker. `with` has their `input` and `each`.
    Task(Box<ChildrenPlan>),
    /// People: it waits until enough have approved. `with` is what they approve, and its output.
    Approval(Box<AskPlan>),
    /// A person: it waits for an output. `with` has its `schema`, and what is `suggested`.
    Input(Box<AskPlan>),
    /// Another program: it waits for a signal. `with` has its `name` and `key`.
    Signal(Box<AskPlan>),
}

impl Uses {
    /// Gives the tasks that it runs, if it runs any.
    pub fn children(&self) -> Option<&ChildrenPlan> {
        match self {
            Self::Task(children) => Some(children),
            _ => None,
        }
    }

    /// Gives the word that a plan has for it.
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

/// Limits of a step's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// From each time it becomes ready to the start of an attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<Span>,
    /// One attempt.
    pub attempt: Span,
    /// Between two signs of life of an attempt's handler; its worker's claim is another matter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<Span>,
    /// From the first time it was ready to its end, all attempts and waits included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<Span>,
}

/// An attempt's time unless the plan says otherwise: long enough for most tools, short
/// enough that a hung one is noticed the same hour.
pub const ATTEMPT_TIMEOUT_DEFAULT: Span = Span::from_secs(30 * 60);

impl Default for Timeouts {
    fn default() -> Self {
        Self { queue: None, attempt: ATTEMPT_TIMEOUT_DEFAULT, heartbeat: None, total: None }
    }
}

/// How a failed attempt is followed by another.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Retry {
    /// Charged attempts, the first included; at least 1.
    pub max_attempts: u32,
    /// The wait after the first.
    pub backoff: Span,
    /// What each further wait is multiplied by; at least 1.
    pub factor: f64,
    /// The longest wait.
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

/// What follows when a step has failed for good.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    /// The task fails.
    Fail,
    /// The step counts as settled.
    Continue,
    /// Nothing new starts in the whole task until a person answers.
    Pause,
    /// STEP and all between it and this step run once more.
    Redo {
        /// Where the new round begins.
        step: StepId,
        /// How many rounds may be opened.
        max: u32,
    },
}
