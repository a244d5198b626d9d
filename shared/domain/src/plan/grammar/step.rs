//! The fields of a step: their schema, the steps that may have them, and who may announce them.

use super::{AnnouncedBy, ObjectSpec, StepKind, field, form};
use crate::flow::LimitKind;

/// One step.
pub(in crate::plan) const STEP: ObjectSpec = ObjectSpec {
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
        field("queue", "The queue that the step is sent to. Defaults to `default`.", form::name)
            .announced(AnnouncedBy::All, |_, _| { /* the queue selects the definition */ })
            .only_in(StepKind::Handler),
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
        )
        .announced(AnnouncedBy::Functions, |step, it| step.timeout = it.timeout)
        .only_in(StepKind::Handler),
        field("retry", "The retry policy. A number is shorthand for `max_attempts`.", form::retry)
            .announced(AnnouncedBy::Functions, |step, it| step.retry = it.retry)
            .only_in(StepKind::Handler),
        field(
            "artifact",
            "A file or directory to store, relative to the attempt's directory.",
            form::artifact,
        )
        .only_in(StepKind::Handler),
        field(
            "checkpoint",
            "A name for the checkpoint created when the step succeeds.",
            form::name,
        ),
        field(
            "on_failure",
            "The action when the step fails and has no retries left.",
            form::on_failure,
        )
        .announced(AnnouncedBy::Functions, |step, it| step.on_failure.clone_from(&it.on_failure)),
        field(
            "join",
            "How many child tasks must complete, or `none` to continue once they have started. \
             Defaults to `all`.",
            form::join,
        )
        .only_in(StepKind::Task),
        field(
            "on_child_failure",
            "The action when a child task fails or is cancelled. Defaults to `fail` with `join: \
             all`, otherwise `continue`.",
            form::on_child_failure,
        )
        .only_in(StepKind::Task),
        field(
            "on_stop",
            "What happens to unfinished child tasks when the parent fails or is cancelled. \
             Defaults to `stop`.",
            form::on_stop,
        )
        .only_in(StepKind::Task),
        field("effect", "The step's side effect. A string is shorthand for `class`.", form::effect)
            .announced(AnnouncedBy::Steps, |step, it| step.effect.clone_from(&it.effect))
            .only_in(StepKind::Handler),
        field(
            "once",
            "Sends the side effect at most once for a key, across all tasks. A string is shorthand \
             for `key`. Without an `effect`, the step is `irreversible`.",
            form::once,
        )
        .announced(AnnouncedBy::Steps, |_, _| { /* the definition's key always applies */ })
        .only_in(StepKind::Handler),
        field(
            "undo",
            "A compensating action, run for each confirmed side effect when an undo is requested.",
            form::undo,
        )
        .announced(AnnouncedBy::Steps, |step, it| step.undo.clone_from(&it.undo))
        .only_in(StepKind::Handler),
        field(
            "approval",
            "Requires approval before the step runs. `true` uses the default settings.",
            form::approval,
        )
        .announced(AnnouncedBy::All, |step, it| step.approval.clone_from(&it.approval))
        .only_in(StepKind::Handler),
        field("cost", "The estimated cost, reserved before each attempt.", form::cost)
            .only_in(StepKind::Handler),
        field(
            "concurrency",
            "Limits how many steps with the same key run at once. A number is shorthand for `max`.",
            form::concurrency,
        )
        .announced(AnnouncedBy::All, |step, it| step.inherit_limit(it, LimitKind::Concurrency))
        .only_in(StepKind::Handler),
        field("rate", "Limits how often steps with the same key start.", form::rate)
            .announced(AnnouncedBy::All, |step, it| step.inherit_limit(it, LimitKind::Rate))
            .only_in(StepKind::Handler),
        field("priority", "Overrides the task's priority for this step.", form::priority)
            .announced(AnnouncedBy::All, |step, it| step.priority = it.priority)
            .only_in(StepKind::Handler),
        field(
            "workspace",
            "Runs the step in the task's shared directory, which is saved when the step succeeds.",
            form::boolean,
        )
        .announced(AnnouncedBy::Steps, |step, it| step.workspace = it.workspace)
        .only_in(StepKind::Handler),
        field(
            "sensitive",
            "Masks fields with these names in the arguments and result. `args` and `result` stand \
             for all of either, and `true` for both.",
            form::sensitive,
        )
        .announced(AnnouncedBy::All, |_, _| { /* the definition's names are always added */ }),
        field("encoding", "Set by SDKs, to tell a worker how the input is encoded.", form::name)
            .announced(AnnouncedBy::Functions, |step, it| step.encoding.clone_from(&it.encoding)),
    ],
    required: &["id", "uses"],
};
