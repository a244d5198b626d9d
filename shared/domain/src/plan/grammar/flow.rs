//! The fields of limits, singletons, delayed starts, schedules and triggers.

use super::{ObjectSpec, field, form};

const LIMIT_KEY: &str = "The key that steps share, across all tasks. Templates can read the \
    step's input as `args`. Defaults to the handler's name, or `APP/NAME` in a named app.";
const LIMIT_SHARED: &str = "Applies one limit to all tenants together, instead of one to each.";
const TASK_KEY: &str = "The key, which may contain templates. It is scoped to the submitter, and \
    the task's app and `kind`. It defaults to the task's arguments, except that all tasks of a \
    singleton with the mode `skip` share one.";

pub(in crate::plan) const CONCURRENCY: ObjectSpec = ObjectSpec {
    what: "a concurrency limit",
    fields: &[
        field("key", LIMIT_KEY, form::key),
        field("shared", LIMIT_SHARED, form::boolean),
        field(
            "max",
            "The maximum number of running attempts and open functions with this key.",
            form::concurrency_max,
        ),
    ],
    required: &["max"],
};

pub(in crate::plan) const RATE: ObjectSpec = ObjectSpec {
    what: "a rate limit",
    fields: &[
        field("key", LIMIT_KEY, form::key),
        field("shared", LIMIT_SHARED, form::boolean),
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
        field("queue", "The queue of the function.", form::name),
        field("declared", "Set by SDKs: it exists while the code declares it.", form::boolean),
        field("app", "The named app that declares it.", form::name),
        field("build", "The build that declares it.", form::text),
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
        field("queue", "An existing RabbitMQ queue.", form::text),
        field("webhook", "Receives events at a URL.", form::any_object),
        field("unwrap", "The envelope's format, or a template for its content.", form::text),
        field("id", "A template for the event's ID.", form::key),
        field("signal", "The signal to send.", form::any_object),
        field("labels", "The task's labels. May contain templates.", form::any_object),
        field("goal", "The task's goal. May contain templates.", form::text),
    ],
    required: &[],
};

pub(in crate::plan) const TRIGGER_SIGNAL: ObjectSpec = ObjectSpec {
    what: "a signal",
    fields: &[
        field("name", "The signal's name. A message for a conversation has none.", form::key),
        field("key", "The receiver's key.", form::key),
        field("payload", "Defaults to the message body.", form::anything),
        field("keep", "How long it waits for its receiver.", form::span),
        field("to", "The principal whose tasks receive it.", form::text),
    ],
    required: &["key"],
};

pub(in crate::plan) const WEBHOOK: ObjectSpec = ObjectSpec {
    what: "a webhook",
    fields: &[
        field("verify", "The signature scheme.", form::text),
        field("secret", "The signing secret, or several during a rotation.", form::anything),
    ],
    required: &["verify"],
};

pub(in crate::plan) const CONVERSATION: ObjectSpec = ObjectSpec {
    what: "a conversation",
    fields: &[
        field("busy", "What a message does while a turn is running.", form::busy),
        field("budget", "The limits that all turns share, by meter.", form::limits),
        field("expires", "How long it may be idle before it closes.", form::span),
    ],
    required: &[],
};

pub(in crate::plan) const TENANT_BUDGET: ObjectSpec = ObjectSpec {
    what: "a tenant's budget",
    fields: &[
        field("limits", "The limits that all of the tenant's tasks share.", form::any_object),
        field("per", "The period after which spending starts from zero.", form::name),
    ],
    required: &["limits", "per"],
};
