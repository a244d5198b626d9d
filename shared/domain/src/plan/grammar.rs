//! The fields of a plan, shared by the parser and the JSON Schema.

mod flow;
mod requests;

use serde_json::Value;

pub(super) use self::flow::{CONCURRENCY, DEBOUNCE, RATE, SCHEDULE, SINGLETON, START, TRIGGER};
pub(super) use self::requests::{
    APPROVAL, APPROVAL_STEP, CONSEQUENCES, ESCALATION, INPUT_STEP, SIGNAL_STEP,
};
use super::schema as form;

/// One field of an object.
pub(super) struct FieldSpec {
    pub(super) name: &'static str,
    /// The field's description in the JSON Schema.
    pub(super) description: &'static str,
    /// The schema of its value.
    pub(super) schema: fn() -> Value,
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
    FieldSpec { name, description: says, schema: form }
}

/// Fields with this prefix are ignored. They hold YAML anchors and data for other tools.
pub(super) const EXTENSION_PREFIX: &str = "x-";

/// Fields that are not allowed in a step that no worker runs.
pub(super) const NOT_OF_WAITS: &[&str] = &[
    "queue",
    "timeout",
    "retry",
    "artifact",
    "effect",
    "undo",
    "approval",
    "cost",
    "concurrency",
    "rate",
    "priority",
    "workspace",
];
/// Fields that are only allowed in a `task` step.
pub(super) const OF_TASKS: &[&str] = &["join", "on_child_failure", "on_stop"];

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

/// The whole plan.
pub(super) const PLAN: ObjectSpec = ObjectSpec {
    what: "a plan",
    fields: &[
        field("$schema", "The location of this schema, for editors. Ignored.", form::text),
        field("kind", "The type of task, such as `release-notes`.", form::name),
        field("goal", "A description of the task's goal, up to 4 KiB.", form::text),
        field("input", "Values that templates read as `input`.", form::any_object),
        field("owner", "The task's owner. Defaults to the submitter.", form::principal),
        field("viewers", "Principals who can view the task.", form::principals),
        field(
            "operators",
            "Principals who can control the task, in addition to its owner.",
            form::principals,
        ),
        field("approvers", "The default approvers for the task's steps.", form::principals),
        field("labels", "Up to 32 key-value pairs for filtering tasks.", form::labels),
        field(
            "idempotency_key",
            "Submitting the same key and plan again returns the existing task.",
            form::idempotency_key,
        ),
        field(
            "artifacts",
            "Artifacts required for the task to complete, as `STEP/NAME`.",
            form::artifact_list,
        ),
        field(
            "deadline",
            "The task's time limit, excluding `finally` steps. A string is shorthand for `in` or \
             `at`.",
            form::deadline,
        ),
        field("retention", "How long the task's data is kept after it ends.", form::span),
        field(
            "complete_when",
            "A CEL expression that must be true for the task to complete.",
            form::expression,
        ),
        field("steps", "The task's steps. Each runs after the steps in its `needs`.", form::steps),
        field(
            "finally",
            "Cleanup steps that run when the task completes, fails or is cancelled.",
            form::finally,
        ),
        field("lease", "The task's budget and permissions.", form::lease),
        field(
            "output",
            "The task's result: any value, in which strings may contain templates.",
            form::anything,
        ),
        field(
            "wait_for_handlers",
            "Accepts handlers that no worker has announced yet; their steps wait for one.",
            form::boolean,
        ),
        field(
            "priority",
            "The priority of the task's steps, from 0 (default) to 9 (most urgent).",
            form::priority,
        ),
        field(
            "fairness",
            "A key such as a tenant's ID, which may contain templates. Tasks with different keys \
             take turns.",
            form::key,
        ),
        field("start", "Delays the start. A string is shorthand for `in` or `at`.", form::start),
        field(
            "singleton",
            "Allows one unfinished task per key. A string is shorthand for `mode` or `key`.",
            form::singleton,
        ),
        field(
            "debounce",
            "Runs only the last of several submissions in quick succession. A duration is \
             shorthand for `period`.",
            form::debounce,
        ),
    ],
    required: &["kind", "steps"],
};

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

/// One step.
pub(super) const STEP: ObjectSpec = ObjectSpec {
    what: "a step",
    fields: &[
        field("id", "The step's ID, unique within the plan.", form::name),
        field("name", "A title for readers of the plan. Not stored.", form::text),
        field("description", "A note for readers of the plan. Not stored.", form::text),
        field(
            "uses",
            "A handler name, or a step type that needs no worker: `timer`, `approval`, `input`, \
             `signal` or `task`.",
            form::uses,
        ),
        field(
            "function",
            "Runs `uses` as a durable function. Implied once a worker has announced it as one.",
            form::boolean,
        ),
        field("queue", "The queue that the step is sent to. Defaults to `default`.", form::name),
        field("needs", "The steps that must finish before this one starts.", form::needs),
        field("if", "A CEL expression; the step is skipped unless it is true.", form::expression),
        field(
            "with",
            "The handler's input. Strings may contain `${{ }}` templates.",
            form::any_object,
        ),
        field(
            "args",
            "Literal input, never evaluated. If `with` is also set, the two objects are merged.",
            form::anything,
        ),
        field(
            "timeout",
            "The step's timeouts. A duration is shorthand for `attempt`.",
            form::timeout,
        ),
        field("retry", "The retry policy. A number is shorthand for `max_attempts`.", form::retry),
        field(
            "artifact",
            "A file or directory to store, relative to the attempt's directory.",
            form::artifact,
        ),
        field(
            "checkpoint",
            "A name for the checkpoint created when the step succeeds.",
            form::name,
        ),
        field(
            "on_failure",
            "The action when the step fails and has no retries left.",
            form::on_failure,
        ),
        field(
            "join",
            "How many child tasks must complete, or `none` to continue once they have started. \
             Defaults to `all`.",
            form::join,
        ),
        field(
            "on_child_failure",
            "The action when a child task fails or is cancelled. Defaults to `fail` with `join: \
             all`, otherwise `continue`.",
            form::on_child_failure,
        ),
        field(
            "on_stop",
            "What happens to unfinished child tasks when the parent fails or is cancelled. \
             Defaults to `stop`.",
            form::on_stop,
        ),
        field("effect", "The step's side effect. A string is shorthand for `class`.", form::effect),
        field(
            "undo",
            "A compensating action, run for each confirmed side effect when an undo is requested.",
            form::undo,
        ),
        field(
            "approval",
            "Requires approval before the step runs. `true` uses the default settings.",
            form::approval,
        ),
        field("cost", "The estimated cost, reserved before each attempt.", form::cost),
        field(
            "concurrency",
            "Limits how many steps with the same key run at once. A number is shorthand for `max`.",
            form::concurrency,
        ),
        field("rate", "Limits how often steps with the same key start.", form::rate),
        field("priority", "Overrides the task's priority for this step.", form::priority),
        field(
            "workspace",
            "Runs the step in the task's shared directory, which is saved when the step succeeds.",
            form::boolean,
        ),
        field("encoding", "Set by SDKs, to tell a worker how the input is encoded.", form::name),
    ],
    required: &["id", "uses"],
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
pub(super) const RETRY: ObjectSpec =
    ObjectSpec { what: "a retry policy", fields: &retry(form::attempts), required: &[] };

/// The fields of `retry`. The schema of `max_attempts` differs between steps and undos.
const fn retry(attempts: fn() -> Value) -> [FieldSpec; 5] {
    [
        field(
            "max_attempts",
            "The maximum number of attempts, including the first. Defaults to 3.",
            attempts,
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
    ]
}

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
        field("retry", "The undo's retry policy, with at most 3 attempts.", form::retry_undo),
        field("effect", "The undo's own side effect.", form::effect),
    ],
    required: &["uses", "with"],
};

/// An undo's `retry`.
pub(super) const RETRY_UNDO: ObjectSpec =
    ObjectSpec { what: RETRY.what, fields: &retry(form::attempts_undo), required: &[] };
