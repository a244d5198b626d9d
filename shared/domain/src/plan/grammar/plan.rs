//! The fields of a plan, and those that a function may announce.

use super::{ObjectSpec, field, form};

/// The whole plan.
pub(in crate::plan) const PLAN: ObjectSpec = ObjectSpec {
    what: "a plan",
    fields: &[
        field("$schema", "The location of this schema, for editors. Ignored.", form::text),
        field("kind", "The type of task, such as `release-notes`.", form::name)
            .announced_for_task(|task, it| task.kind.clone_from(&it.kind)),
        field("goal", "A description of the task's goal, up to 4 KiB.", form::text)
            .announced_for_task(|task, it| task.goal.clone_from(&it.goal)),
        field("input", "Values that templates read as `input`.", form::any_object),
        field("owner", "The task's owner. Defaults to the submitter.", form::principal)
            .announced_for_task(|task, it| task.owner.clone_from(&it.owner)),
        field("viewers", "Principals who can view the task.", form::principals)
            .announced_for_task(|task, it| task.viewers.clone_from(&it.viewers)),
        field(
            "operators",
            "Principals who can control the task, in addition to its owner.",
            form::principals,
        )
        .announced_for_task(|task, it| task.operators.clone_from(&it.operators)),
        field("approvers", "The default approvers for the task's steps.", form::principals)
            .announced_for_task(|task, it| task.approvers.clone_from(&it.approvers)),
        field("labels", "Up to 32 key-value pairs for filtering tasks.", form::labels)
            .announced_for_task(|task, it| task.labels.clone_from(&it.labels)),
        field(
            "idempotency_key",
            "Submitting the same key and plan again returns the existing task.",
            form::idempotency_key,
        ),
        field(
            "artifacts",
            "Artifacts required for the task to complete, as `STEP/NAME`.",
            form::artifact_list,
        )
        .announced_for_task(|task, it| task.artifacts.clone_from(&it.artifacts)),
        field(
            "deadline",
            "The task's time limit, excluding `finally` steps. A string is shorthand for `in` or \
             `at`.",
            form::deadline,
        )
        .announced_for_task(|task, it| task.deadline = it.deadline),
        field("retention", "How long the task's data is kept after it ends.", form::span)
            .announced_for_task(|task, it| task.retention = it.retention),
        field(
            "complete_when",
            "A CEL expression that must be true for the task to complete.",
            form::expression,
        )
        .announced_for_task(|task, it| task.complete_when.clone_from(&it.complete_when)),
        field("steps", "The task's steps. Each runs after the steps in its `needs`.", form::steps),
        field(
            "finally",
            "Cleanup steps that run when the task completes, fails or is cancelled.",
            form::finally,
        ),
        field("lease", "The task's budget and permissions.", form::lease)
            .announced_for_task(|task, it| task.lease.clone_from(&it.lease)),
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
        )
        .announced_for_task(|task, it| task.flow.priority = it.flow.priority),
        field(
            "fairness",
            "A key such as a tenant's ID, which may contain templates. Tasks with different keys \
             take turns.",
            form::key,
        )
        .announced_for_task(|task, it| task.flow.fairness.clone_from(&it.flow.fairness)),
        field("start", "Delays the start. A string is shorthand for `in` or `at`.", form::start)
            .announced_for_task(|task, it| {
                (task.flow.start, task.flow.expires) = (it.flow.start, it.flow.expires)
            }),
        field(
            "singleton",
            "Allows one unfinished task per key. A string is shorthand for `mode` or `key`.",
            form::singleton,
        )
        .announced_for_task(|task, it| task.flow.inherit_key(&it.flow)),
        field(
            "debounce",
            "Runs only the last of several submissions in quick succession. A duration is \
             shorthand for `period`.",
            form::debounce,
        )
        .announced_for_task(|task, it| task.flow.inherit_key(&it.flow)),
        field(
            "publish_result",
            "Includes the result in the `task.completed` event.",
            form::boolean,
        )
        .announced_for_task(|task, it| task.flow.publish_result = it.flow.publish_result),
        field("conversation", "The options of a conversation. SDKs set it.", form::conversation)
            .announced_for_task(|task, it| {
                task.flow.conversation.clone_from(&it.flow.conversation)
            }),
    ],
    required: &["kind", "steps"],
};
