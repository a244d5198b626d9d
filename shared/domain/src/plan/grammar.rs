//! The fields of a plan, shared by the parser and the JSON Schema.

mod flow;
mod plan;
mod requests;
mod step;

use serde_json::Value;

pub(super) use self::flow::{
    CONCURRENCY, CONVERSATION, DEBOUNCE, RATE, SCHEDULE, SINGLETON, START, TENANT_BUDGET, TRIGGER,
    TRIGGER_SIGNAL, WEBHOOK,
};
pub(super) use self::plan::PLAN;
pub(super) use self::requests::{
    APPROVAL, APPROVAL_STEP, CONSEQUENCES, ESCALATION, INPUT_STEP, SIGNAL_STEP,
};
pub(super) use self::step::STEP;
use super::schema as form;
use super::{Plan, StepPlan};

/// One field of an object.
pub(super) struct FieldSpec {
    pub(super) name: &'static str,
    /// The field's description in the JSON Schema.
    pub(super) description: &'static str,
    /// The schema of its value.
    pub(super) schema: fn() -> Value,
    /// The only kind of step that may have it.
    only_in: Option<StepKind>,
    /// Set if a worker may announce it as part of a handler's definition.
    pub(super) inherited: Option<Inherited>,
}

/// The kinds of step that have fields of their own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StepKind {
    /// A worker runs it.
    Handler,
    /// It starts child tasks.
    Task,
}

/// The handlers whose definitions may have a step option.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AnnouncedBy {
    Functions,
    Steps,
    All,
}

/// Copies an option from a definition (the second argument) to a step or task that omits it.
#[derive(Clone, Copy)]
pub(super) enum Inherited {
    Step(AnnouncedBy, fn(&mut StepPlan, &StepPlan)),
    Task(fn(&mut Plan, &Plan)),
}

impl FieldSpec {
    const fn only_in(self, kind: StepKind) -> Self {
        Self { only_in: Some(kind), ..self }
    }

    const fn announced(self, by: AnnouncedBy, copy: fn(&mut StepPlan, &StepPlan)) -> Self {
        Self { inherited: Some(Inherited::Step(by, copy)), ..self }
    }

    const fn announced_for_task(self, copy: fn(&mut Plan, &Plan)) -> Self {
        Self { inherited: Some(Inherited::Task(copy)), ..self }
    }

    /// Returns true if the definition of a function, or of another handler, may have the field.
    pub(super) fn is_announced(&self, is_function: bool) -> bool {
        match self.inherited {
            Some(Inherited::Task(_) | Inherited::Step(AnnouncedBy::Functions, _)) => is_function,
            Some(Inherited::Step(AnnouncedBy::Steps, _)) => !is_function,
            Some(Inherited::Step(AnnouncedBy::All, _)) => true,
            None => false,
        }
    }
}

impl StepKind {
    /// Returns the fields that only this kind of step may have.
    pub(super) fn own_fields(self) -> impl Iterator<Item = &'static str> {
        STEP.fields.iter().filter(move |field| field.only_in == Some(self)).map(|field| field.name)
    }
}

/// One kind of object.
pub(super) struct ObjectSpec {
    /// The object's name in error messages, as in "expected a plan, found …".
    pub(super) what: &'static str,
    /// The allowed fields.
    pub(super) fields: &'static [FieldSpec],
    /// The names of the required fields.
    pub(super) required: &'static [&'static str],
}

const fn field(name: &'static str, says: &'static str, form: fn() -> Value) -> FieldSpec {
    FieldSpec { name, description: says, schema: form, only_in: None, inherited: None }
}

/// Fields with this prefix are ignored. They hold YAML anchors and data for other tools.
pub(super) const EXTENSION_PREFIX: &str = "x-";

/// Returns the fields that `args` may have in a step that no worker runs; `None` for a handler.
pub(super) fn args_of_wait(uses: &str) -> Option<&'static [&'static str]> {
    match uses {
        "timer" => Some(&[]),
        "task" => Some(&["each", "input"]),
        "approval" => Some(&["input"]),
        "input" => Some(&["schema", "suggested"]),
        "signal" => Some(&["key"]),
        _ => None,
    }
}

/// A plan's `lease`: the task's budget and permissions.
pub(super) const LEASE: ObjectSpec = ObjectSpec {
    what: "a lease",
    fields: &[
        field("for", "How long the lease is valid after submission.", form::span),
        field(
            "tools",
            "Allowed handlers, and allowed queues as `queue:NAME`. A trailing `*` matches any \
             suffix.",
            form::tools,
        ),
        field("effects", "Allowed side effect classes.", form::effect_classes),
        field("approve", "Side effect classes that always require approval.", form::effect_classes),
        field(
            "limits",
            "Limits by meter. Handlers report meters such as `usd`, `tokens` and `calls`. The \
             built-in meters are `seconds`, `attempts`, `failures`, `repeats` and `idle_steps`.",
            form::limits,
        ),
        field(
            "data",
            "The data sources that steps may declare. A trailing `*` matches any suffix.",
            form::sources,
        ),
        field(
            "standing",
            "The handlers that an approver may allow for the rest of the task. A trailing `*` \
             matches any suffix.",
            form::standing,
        ),
    ],
    required: &[],
};

/// One of the limits of a lease, as an object.
pub(super) const LIMIT: ObjectSpec = ObjectSpec {
    what: "a limit",
    fields: &[
        field("ask", "A soft limit. Spending more requires confirmation.", form::amount),
        field("limit", "The hard limit.", form::amount),
        field(
            "then",
            "The action when the hard limit is reached. Defaults to `pause`.",
            form::deadline_then,
        ),
    ],
    required: &[],
};

/// A step's `cost`.
pub(super) const COST: ObjectSpec = ObjectSpec {
    what: "a cost",
    fields: &[field(
        "estimate",
        "The maximum expected cost of one attempt, by meter.",
        form::estimate,
    )],
    required: &["estimate"],
};

/// A step's `timeout`.
pub(super) const TIMEOUT: ObjectSpec = ObjectSpec {
    what: "timeouts",
    fields: &[
        field(
            "queue",
            "The maximum wait for a worker before each attempt. Exceeding it fails the step \
             without a retry.",
            form::span,
        ),
        field("attempt", "The maximum duration of one attempt. Defaults to `30m`.", form::span),
        field(
            "heartbeat",
            "The attempt times out if the handler reports no progress for this long.",
            form::span,
        ),
        field(
            "total",
            "The maximum duration of the step, including all attempts and waits.",
            form::span,
        ),
    ],
    required: &[],
};

/// A step's `retry`.
pub(super) const RETRY: ObjectSpec = ObjectSpec {
    what: "a retry policy",
    fields: &[
        field(
            "max_attempts",
            "The maximum number of attempts, including the first. Defaults to 3.",
            form::attempts,
        ),
        field("backoff", "The delay before the first retry. Defaults to `1s`.", form::span),
        field(
            "factor",
            "The multiplier applied to the delay after each retry. Defaults to 2.",
            form::factor,
        ),
        field(
            "max_backoff",
            "The maximum delay. Defaults to `1m`, or to `backoff` if that is longer.",
            form::span,
        ),
        field(
            "max_elapsed",
            "Retries stop this long after the step first became ready.",
            form::span,
        ),
    ],
    required: &[],
};

/// A plan's `deadline`.
pub(super) const DEADLINE: ObjectSpec = ObjectSpec {
    what: "a deadline",
    fields: &[
        field("in", "A duration, measured from submission.", form::span),
        field("at", "An RFC 3339 time. Seconds are optional.", form::time),
        field(
            "then",
            "The action when the deadline passes. Defaults to `pause`.",
            form::deadline_then,
        ),
    ],
    required: &[],
};

/// A step's `on_failure` as an object.
pub(super) const REDO: ObjectSpec = ObjectSpec {
    what: "a redo",
    fields: &[
        field("redo", "The upstream step to rerun from.", form::name),
        field("max", "The maximum number of reruns.", form::attempts),
    ],
    required: &["redo", "max"],
};

/// The `with` of a timer.
pub(super) const TIMER: ObjectSpec = ObjectSpec {
    what: "a timer's `with`",
    fields: &[
        field("for", "How long to wait after the step becomes ready.", form::span_or_template),
        field(
            "until",
            "An RFC 3339 time to wait for. Seconds are optional.",
            form::time_or_template,
        ),
    ],
    required: &[],
};

/// The `with` of a `task` step.
pub(super) const TASK: ObjectSpec = ObjectSpec {
    what: "a `task` step's `with`",
    fields: &[
        field("plan", "The plan of each child task.", form::child_plan),
        field(
            "each",
            "Starts one child task per item, available in its templates as `each.value` and \
             `each.index`. If omitted, a single child task runs.",
            form::list_or_template,
        ),
        field(
            "input",
            "Values merged into each child task's `input`. May contain templates.",
            form::any_object,
        ),
    ],
    required: &["plan"],
};

/// A step's `join` as an object.
pub(super) const QUORUM: ObjectSpec = ObjectSpec {
    what: "a join",
    fields: &[field("quorum", "The number of child tasks that must complete.", form::children)],
    required: &["quorum"],
};

/// A step's `effect`.
pub(super) const EFFECT: ObjectSpec = ObjectSpec {
    what: "an effect",
    fields: &[
        field(
            "class",
            "How to recover when the outcome is unknown: rerun the step (`none`), resend the same \
             request (`idempotent`), run the check (`checkable`), or wait for an operator \
             (`irreversible`).",
            form::effect_class,
        ),
        field(
            "target",
            "The system or resource that is changed. May contain templates.",
            form::short_text,
        ),
        field("says", "A short summary of the change. May contain templates.", form::short_text),
        field("check", "Determines whether the side effect happened.", form::check),
    ],
    required: &["class"],
};

/// The `check` of a checkable effect.
pub(super) const CHECK: ObjectSpec = ObjectSpec {
    what: "a check",
    fields: &[
        field("uses", "The handler that runs the check: `exec` or `http`.", form::name),
        field(
            "with",
            "The check's input. Strings may contain `${{ }}` templates.",
            form::any_object,
        ),
    ],
    required: &["uses", "with"],
};

/// A step's `undo`.
pub(super) const UNDO: ObjectSpec = ObjectSpec {
    what: "an undo",
    fields: &[
        field("uses", "The handler that undoes an effect of the step.", form::handler),
        field(
            "queue",
            "The queue that the undo is sent to. Defaults to the step's queue.",
            form::name,
        ),
        field(
            "with",
            "The handler's input. Templates can read this step, upstream steps, `effect.receipt`, \
             `effect.key`, `effect.name` and `effect.generation`.",
            form::any_object,
        ),
        field(
            "timeout",
            "The undo's timeouts. A cancellation allows 10 minutes for all undos.",
            form::timeout,
        ),
        field("retry", "The undo's retry policy.", form::retry),
        field("effect", "The undo's own side effect.", form::effect),
    ],
    required: &["uses", "with"],
};

/// A step's `once`.
pub(super) const ONCE: ObjectSpec = ObjectSpec {
    what: "a `once`",
    fields: &[
        field(
            "key",
            "The business key. Templates can read the step's input as `args`. It is scoped to the \
             app and the tenant.",
            form::key,
        ),
        field("for", "How long a sent effect keeps its key. Defaults to for ever.", form::span),
    ],
    required: &["key"],
};
