//! The fields of limits, singletons, delayed starts, schedules and triggers.

use super::{ObjectSpec, field, form};

const LIMIT_KEY: &str = "The key that steps share, across all tasks. Templates can read the \
    step's input as `args`. Defaults to the handler's name.";
const TASK_KEY: &str = "The key, which may contain templates. It is scoped to the submitter and \
    the task's `kind`. By default, all tasks of the kind share one.";

pub(in crate::plan) const CONCURRENCY: ObjectSpec = ObjectSpec {
    what: "a concurrency limit",
    fields: &[
        field("key", LIMIT_KEY, form::key),
        field(
            "max",
            "The maximum number of running attempts with this key.",
            form::concurrency_max,
        ),
    ],
    required: &["max"],
};

pub(in crate::plan) const RATE: ObjectSpec = ObjectSpec {
    what: "a rate limit",
    fields: &[
        field("key", LIMIT_KEY, form::key),
        field("limit", "The total weight that may start within any period.", form::rate_limit),
        field("per", "The period, such as `1m`.", form::period),
        field("burst", "The weight that may start at once. Defaults to `limit`.", form::rate_limit),
        field("weight", "The weight of one attempt, or a template. Defaults to 1.", form::weight),
    ],
    required: &["limit", "per"],
};

pub(in crate::plan) const START: ObjectSpec = ObjectSpec {
    what: "a start",
    fields: &[
        field("in", "A delay, measured from submission.", form::span),
        field("at", "An RFC 3339 time. Seconds are optional.", form::time),
        field(
            "expires",
            "The task is cancelled if no step has started this long after its start time.",
            form::span,
        ),
    ],
    required: &[],
};

pub(in crate::plan) const SINGLETON: ObjectSpec = ObjectSpec {
    what: "a singleton",
    fields: &[
        field("key", TASK_KEY, form::key),
        field(
            "mode",
            "If another task has the key: reject the submission (`skip`, the default), cancel that \
             task (`replace`), or return it (`join`).",
            form::singleton_mode,
        ),
    ],
    required: &[],
};

pub(in crate::plan) const DEBOUNCE: ObjectSpec = ObjectSpec {
    what: "a debounce",
    fields: &[
        field("key", TASK_KEY, form::key),
        field("period", "How long a task waits for a newer one to replace it.", form::span),
        field("max", "The longest delay after the first submission of a series.", form::span),
    ],
    required: &["period"],
};

pub(in crate::plan) const SCHEDULE: ObjectSpec = ObjectSpec {
    what: "a schedule",
    fields: &[
        field("cron", "A cron expression.", form::text),
        field("every", "An interval.", form::span),
        field("timezone", "An IANA time zone. Defaults to `UTC`.", form::text),
        field("overlap", "What to do while the previous run is unfinished.", form::text),
        field("catch_up", "Which missed runs to start.", form::text),
        field("jitter", "The maximum delay that is added to each run.", form::span),
        field("function", "The function to start.", form::name),
        field("plan", "The plan to start.", form::any_object),
        field("input", "The input of each run. May contain templates.", form::any_object),
    ],
    required: &[],
};

pub(in crate::plan) const TRIGGER: ObjectSpec = ObjectSpec {
    what: "a trigger",
    fields: &[
        field("exchange", "An existing RabbitMQ exchange.", form::text),
        field("routing_key", "The binding key.", form::text),
        field("if", "A CEL expression. Other messages are ignored.", form::expression),
        field("key", "The deduplication key. Defaults to the message ID.", form::key),
        field("function", "The function to start.", form::name),
        field("plan", "The plan to start.", form::any_object),
        field("input", "The task's input. Defaults to the message body.", form::any_object),
    ],
    required: &["exchange", "routing_key"],
};
