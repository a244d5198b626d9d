# Generated from the OpenAPI document by tests/scripts/sdk-clients. Do not edit.
"""The operations that only pass their arguments to a route."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, cast

from .. import types
from .delegating import binds_at_call
from .plans import idempotency_key
from .requests import Requests, _delete, _get, _post
from .wrappers import Blocking, _iterator, _method


@binds_at_call
class Routes(Requests):
    async def get(self, task: str) -> types.Task:
        """Returns a task."""
        call = _get("tasks", task)
        return await self._send(types.Task, call)

    async def status(self, task: str, *, follow: bool = True) -> types.TaskResult:
        """Returns a task's status, with its output or error if it has one. Does not wait.

        After `continue_as_new`, it is the status of the latest task, unless `follow` is false.
        """
        call = _get("tasks", task, "result", follow=follow)
        return await self._send(types.TaskResult, call)

    async def explain(self, task: str) -> types.Explanation:
        """Explains a task's state, what happens next, and what stopping it would do."""
        call = _get("tasks", task, "explain")
        return await self._send(types.Explanation, call)

    async def step(self, task: str, step: str) -> types.Step:
        """Returns a step with its input and output."""
        call = _get("tasks", task, "steps", step)
        return await self._send(types.Step, call)

    def steps(self, task: str) -> AsyncIterator[types.Step]:
        """Yields a task's steps in plan order."""
        return self._items("steps", "tasks", task, "steps")

    def step_children(self, task: str, step: str) -> AsyncIterator[types.Child]:
        """Yields the child tasks and detached tasks that one step has started."""
        return self._items("children", "tasks", task, "steps", step, "children")

    def effects(self, task: str) -> AsyncIterator[types.Effect]:
        """Yields a task's side effects, with their requests and receipts."""
        return self._items("effects", "tasks", task, "effects")

    async def artifacts(self, task: str) -> list[types.Artifact]:
        """Lists a task's artifacts."""
        call = _get("tasks", task, "artifacts")
        return cast(list[types.Artifact], (await self._send(types.Json, call))["artifacts"])

    async def artifact(self, task: str, step: str, name: str) -> bytes:
        """Downloads an artifact."""
        call = _get("tasks", task, "artifacts", step, name)
        call.raw = True
        return await self._send(bytes, call)

    async def lease(self, task: str) -> types.Lease:
        """Returns a task's permissions, budget and spending."""
        call = _get("tasks", task, "lease")
        return await self._send(types.Lease, call)

    async def change_lease(
        self,
        task: str,
        action: str,
        lease: Mapping[str, Any] | None = None,
        *,
        reason: str | None = None,
    ) -> types.Lease:
        """Changes a task's lease. `action` is `renew`, `narrow` or `revoke`.

        `lease` has the same form as in a plan. Omitted fields keep their values.
        """
        call = _post("tasks", task, "lease", action=action, lease=lease, reason=reason)
        return await self._send(types.Lease, call)

    async def amend(
        self,
        task: str,
        *,
        deadline: str | None = None,
        goal: str | None = None,
        inputs: Any = None,
        reason: str | None = None,
    ) -> types.Amended:
        """Changes a task's `goal`, its `deadline`, or the `inputs` of its pending steps.

        `deadline` is a duration from now, such as `48h`, or a timestamp. `inputs` has the complete
        new input of each step, by step ID.
        """
        call = _post(
            "tasks", task, "amend", deadline=deadline, goal=goal, inputs=inputs, reason=reason
        )
        return await self._send(types.Amended, call)

    async def pause(self, task: str, *, reason: str | None = None) -> types.TaskChange:
        """Pauses a task: running attempts finish, and no new ones start."""
        call = _post("tasks", task, "pause", reason=reason)
        return await self._send(types.TaskChange, call)

    async def resume(self, task: str, *, reason: str | None = None) -> types.TaskChange:
        """Resumes a paused task."""
        call = _post("tasks", task, "resume", reason=reason)
        return await self._send(types.TaskChange, call)

    async def hand_over(self, task: str, to: str, *, reason: str | None = None) -> types.HandedOver:
        """Makes a principal such as `user:ben` the task's owner. Idempotent."""
        call = _post("tasks", task, "hand-over", to=to, reason=reason)
        return await self._send(types.HandedOver, call)

    async def purge(self, task: str) -> types.Purged:
        """Permanently deletes a finished task and its child tasks. Requires an admin token.

        Its idempotency key becomes free.
        """
        call = _delete("tasks", task)
        call.idempotent = False
        return await self._send(types.Purged, call)

    async def verify(self, task: str) -> types.VerifyReport:
        """Checks a task's records against its history."""
        call = _get("tasks", task, "verify")
        return await self._send(types.VerifyReport, call)

    async def repair(self, task: str) -> types.RepairReport:
        """Rebuilds a task's damaged records from its history. Requires the admin role."""
        call = _post("tasks", task, "repair")
        return await self._send(types.RepairReport, call)

    async def stop_plan(self, task: str, *, mode: str = "halt") -> types.StopPlan:
        """Previews a `stop` and returns the digest that confirms it."""
        call = _get("tasks", task, "stop-plan", mode=mode)
        return await self._send(types.StopPlan, call)

    async def stop(
        self, task: str, *, mode: str = "halt", reason: str | None = None, digest: str | None = None
    ) -> types.TaskChange:
        """Cancels a task. `mode` is `halt`, `drain` or `undo`. Idempotent.

        With the `digest` from `stop_plan`, it fails with `ApiError` (`plan_moved`) and cancels
        nothing if the preview is outdated.
        """
        call = _post("tasks", task, "stop", mode=mode, reason=reason, digest=digest)
        return await self._send(types.TaskChange, call)

    async def count_stops(
        self, filter: Mapping[str, Any], *, mode: str | None = None
    ) -> types.StopCount:
        """Previews `stop_many`. Its `tasks` is the number to pass as `expected`."""
        return cast(types.StopCount, await self._total("stops", "count", filter=filter, mode=mode))

    async def stop_many(
        self,
        filter: Mapping[str, Any],
        expected: int,
        *,
        mode: str | None = None,
        reason: str | None = None,
    ) -> types.StoppedMany:
        """Cancels the tasks that match `filter`, such as `{"kind": "import"}`.

        It cancels at most `expected`, and fails with `ApiError` if more match. If the call is
        interrupted, repeat it to continue.
        """
        return cast(
            types.StoppedMany,
            await self._total("stops", filter=filter, expected=expected, mode=mode, reason=reason),
        )

    async def checkpoints(
        self, task: str, *, limit: int | None = None, cursor: str | None = None
    ) -> types.CheckpointPage:
        """Returns one page of a task's checkpoints. `limit` and `cursor` select it."""
        call = _get("tasks", task, "checkpoints", limit=limit, cursor=cursor)
        return await self._send(types.CheckpointPage, call)

    async def rewind_plan(
        self,
        task: str,
        to: str | None = None,
        *,
        all_tasks: str | None = None,
        digest: str | None = None,
        input: Any = None,
        keep: Sequence[str] | None = None,
        output: Mapping[str, Any] | None = None,
        reason: str | None = None,
        tasks: Mapping[str, Any] | None = None,
        undo: Sequence[str] | None = None,
        undo_all: bool | None = None,
    ) -> types.RewindPlan:
        """Previews a `rewind` and returns the digest that confirms it."""
        call = _post(
            "tasks",
            task,
            "rewind",
            "plan",
            to=to,
            all_tasks=all_tasks,
            digest=digest,
            input=input,
            keep=keep,
            output=output,
            reason=reason,
            tasks=tasks,
            undo=undo,
            undo_all=undo_all,
        )
        return await self._send(types.RewindPlan, call)

    async def rewind(
        self,
        task: str,
        digest: str,
        to: str | None = None,
        reason: str | None = None,
        *,
        all_tasks: str | None = None,
        input: Any = None,
        keep: Sequence[str] | None = None,
        output: Mapping[str, Any] | None = None,
        tasks: Mapping[str, Any] | None = None,
        undo: Sequence[str] | None = None,
        undo_all: bool | None = None,
    ) -> types.TaskChange:
        """Reruns a task from a step or checkpoint, by default from its failed steps. Idempotent.

        `digest` comes from `rewind_plan` with the same arguments. To correct a value, pass `input`
        (new task inputs) or `output` (`step` and `value`) instead of `to`. `undo`, `undo_all` and
        `keep` select the effects to undo first.
        """
        call = _post(
            "tasks",
            task,
            "rewind",
            digest=digest,
            to=to,
            reason=reason,
            all_tasks=all_tasks,
            input=input,
            keep=keep,
            output=output,
            tasks=tasks,
            undo=undo,
            undo_all=undo_all,
        )
        return await self._send(types.TaskChange, call)

    async def count_rewinds(
        self, filter: Mapping[str, Any], *, class_: str | None = None, step: str | None = None
    ) -> types.RewindCount:
        """Previews `rewind_many`. The fields `step` and `class_` select failures."""
        return cast(
            types.RewindCount,
            await self._total("rewinds", "count", filter=filter, class_=class_, step=step),
        )

    async def rewind_many(
        self,
        filter: Mapping[str, Any],
        expected: int,
        *,
        class_: str | None = None,
        limit: int | None = None,
        reason: str | None = None,
        step: str | None = None,
    ) -> types.Rewound:
        """Reruns the failed steps of up to `expected` matching tasks.

        If the call is interrupted, repeat it to continue.
        """
        return cast(
            types.Rewound,
            await self._total(
                "rewinds",
                filter=filter,
                expected=expected,
                class_=class_,
                limit=limit,
                reason=reason,
                step=step,
            ),
        )

    async def fork_plan(
        self,
        task: str,
        from_: str | None = None,
        *,
        input: Any = None,
        plan: Any = None,
        plan_dir: str | None = None,
    ) -> types.ForkPlan:
        """Previews which steps a `fork` would keep and which it would run."""
        call = _post(
            "tasks", task, "forks", "plan", from_=from_, input=input, plan=plan, plan_dir=plan_dir
        )
        return await self._send(types.ForkPlan, call)

    async def fork(
        self,
        task: str,
        from_: str | None = None,
        *,
        key: str | None = None,
        input: Any = None,
        plan: Any = None,
        plan_dir: str | None = None,
    ) -> types.Submission:
        """Starts a new task from this task's state after a step or checkpoint.

        By default, all finished steps are kept. `input` overrides task inputs and `plan` replaces
        the plan. `key` is an idempotency key.
        """
        call = _post("tasks", task, "forks", from_=from_, input=input, plan=plan, plan_dir=plan_dir)
        call.key = idempotency_key(key)
        return await self._send(types.Submission, call)

    def inbox(self) -> AsyncIterator[types.InboxItem]:
        """Yields the approvals and other holds that you can answer, oldest first."""
        return self._items("items", "inbox")

    async def question(self, task: str, step: str) -> types.Question:
        """Returns a step's open request. Unlike `inbox`, it includes the workspace's `diffs`."""
        call = _get("tasks", task, "steps", step, "question")
        return await self._send(types.Question, call)

    async def take(self, task: str, step: str, *, reason: str | None = None) -> types.StepChange:
        """Takes a step over from the workers. It is held until you `answer` with its result."""
        call = _post("tasks", task, "steps", step, "take", reason=reason)
        return await self._send(types.StepChange, call)

    async def escalate(
        self, task: str, step: str, to: str, *, reason: str | None = None
    ) -> types.StepChange:
        """Adds an approver, such as `group:finance`, to a step's open request. Idempotent."""
        call = _post("tasks", task, "steps", step, "escalate", to=to, reason=reason)
        return await self._send(types.StepChange, call)

    async def standing_approvals(self, task: str) -> list[types.StandingApproval]:
        """Lists the tools that are approved for the rest of a task, by `approve` with `always`."""
        call = _get("tasks", task, "standing-approvals")
        return cast(list[types.StandingApproval], (await self._send(types.Json, call))["items"])

    async def revoke_standing_approval(self, task: str, tool: str) -> list[types.StandingApproval]:
        """Makes a tool's later calls ask again, and returns the remaining approvals. Idempotent."""
        call = _delete("tasks", task, "standing-approvals", tool)
        return cast(list[types.StandingApproval], (await self._send(types.Json, call))["items"])

    def signals(self, status: str = "waiting") -> AsyncIterator[types.Message]:
        """Lists your kept signals that are `waiting` or have `expired`, newest first."""
        return self._items("messages", "signals", status=status)

    def conversations(self) -> AsyncIterator[types.ConversationInfo]:
        """Lists your conversations, most recently active first."""
        return self._items("conversations", "conversations")

    async def announce_source(self, name: str, version: str) -> types.Source:
        """Announces the current version of a data source.

        Tasks that have read another version are blocked before their next side effect.
        """
        call = _post("sources", name=name, version=version)
        return await self._send(types.Source, call)

    async def workers(self) -> list[types.WorkerInfo]:
        """Lists the online workers with their host, PID, queues and load."""
        call = _get("workers")
        return cast(list[types.WorkerInfo], (await self._send(types.Json, call))["workers"])

    async def queues(self) -> list[types.Queue]:
        """Lists the queues with their backlog, workers and recent throughput."""
        call = _get("queues")
        return cast(list[types.Queue], (await self._send(types.Json, call))["queues"])

    async def change_queue(
        self, name: str, *, paused: bool | None = None, max_depth: int | None = None
    ) -> types.Queue:
        """Changes the given settings. A `max_depth` of 0 removes it. Requires the admin role."""
        call = _post("queues", name, paused=paused, max_depth=max_depth)
        return await self._send(types.Queue, call)

    async def limits(self) -> types.FlowLimits:
        """Lists the concurrency and rate limits that are in use. Requires the admin role."""
        call = _get("limits")
        return await self._send(types.FlowLimits, call)

    async def schedules(self) -> list[types.Schedule]:
        """Lists the caller's schedules, or all of them for an admin."""
        call = _get("schedules")
        return cast(list[types.Schedule], (await self._send(types.Json, call))["schedules"])

    async def schedule(self, name: str) -> types.Schedule:
        """Returns a schedule with its next and last runs."""
        call = _get("schedules", name)
        return await self._send(types.Schedule, call)

    async def pause_schedule(self, name: str) -> types.Schedule:
        """Pauses a schedule. Tasks that it has started continue."""
        call = _post("schedules", name, "pause")
        return await self._send(types.Schedule, call)

    async def resume_schedule(self, name: str) -> types.Schedule:
        """Resumes a paused schedule."""
        call = _post("schedules", name, "resume")
        return await self._send(types.Schedule, call)

    async def trigger_schedule(self, name: str, *, key: str | None = None) -> types.ScheduledRun:
        """Starts a run of a schedule now, subject to its overlap policy."""
        call = _post("schedules", name, "trigger")
        call.key = idempotency_key(key)
        return await self._send(types.ScheduledRun, call)

    async def delete_schedule(self, name: str) -> bool:
        """Deletes a schedule, and returns whether it existed."""
        call = _delete("schedules", name)
        return cast(bool, (await self._send(types.Json, call))["deleted"])

    async def triggers(self) -> list[types.Trigger]:
        """Lists the event triggers."""
        call = _get("triggers")
        return cast(list[types.Trigger], (await self._send(types.Json, call))["triggers"])

    async def delete_trigger(self, name: str) -> bool:
        """Deletes a trigger, and returns whether it existed."""
        call = _delete("triggers", name)
        return cast(bool, (await self._send(types.Json, call))["deleted"])

    async def add_webhook(
        self, name: str, url: str, *, events: Sequence[str] | None = None
    ) -> types.WebhookSecret:
        """Sends task events to a URL. The signing `secret` is returned only once.

        `events` selects their types. All webhook methods require the admin role.
        """
        call = _post("webhooks", name=name, url=url, events=events)
        call.idempotent = False
        return await self._send(types.WebhookSecret, call)

    async def webhooks(self) -> list[types.Webhook]:
        """Lists the outgoing webhooks."""
        call = _get("webhooks")
        return cast(list[types.Webhook], (await self._send(types.Json, call))["webhooks"])

    async def enable_webhook(self, name: str) -> types.Webhook:
        """Enables a disabled webhook for future events."""
        call = _post("webhooks", name, "enable")
        return await self._send(types.Webhook, call)

    async def rotate_webhook(
        self, name: str, *, overlap_ms: int | None = None
    ) -> types.WebhookSecret:
        """Replaces a webhook's secret. For `overlap_ms`, requests are signed with both."""
        call = _post("webhooks", name, "rotate", overlap_ms=overlap_ms)
        call.idempotent = False
        return await self._send(types.WebhookSecret, call)

    async def remove_webhook(self, name: str) -> bool:
        """Removes a webhook with its undelivered events, and returns whether it existed."""
        call = _delete("webhooks", name)
        return cast(bool, (await self._send(types.Json, call))["removed"])


class BlockingRoutes(Blocking):
    get = _method(Routes.get)
    status = _method(Routes.status)
    explain = _method(Routes.explain)
    step = _method(Routes.step)
    steps = _iterator(Routes.steps)
    step_children = _iterator(Routes.step_children)
    effects = _iterator(Routes.effects)
    artifacts = _method(Routes.artifacts)
    artifact = _method(Routes.artifact)
    lease = _method(Routes.lease)
    change_lease = _method(Routes.change_lease)
    amend = _method(Routes.amend)
    pause = _method(Routes.pause)
    resume = _method(Routes.resume)
    hand_over = _method(Routes.hand_over)
    purge = _method(Routes.purge)
    verify = _method(Routes.verify)
    repair = _method(Routes.repair)
    stop_plan = _method(Routes.stop_plan)
    stop = _method(Routes.stop)
    count_stops = _method(Routes.count_stops)
    stop_many = _method(Routes.stop_many)
    checkpoints = _method(Routes.checkpoints)
    rewind_plan = _method(Routes.rewind_plan)
    rewind = _method(Routes.rewind)
    count_rewinds = _method(Routes.count_rewinds)
    rewind_many = _method(Routes.rewind_many)
    fork_plan = _method(Routes.fork_plan)
    fork = _method(Routes.fork)
    inbox = _iterator(Routes.inbox)
    question = _method(Routes.question)
    take = _method(Routes.take)
    escalate = _method(Routes.escalate)
    standing_approvals = _method(Routes.standing_approvals)
    revoke_standing_approval = _method(Routes.revoke_standing_approval)
    signals = _iterator(Routes.signals)
    conversations = _iterator(Routes.conversations)
    announce_source = _method(Routes.announce_source)
    workers = _method(Routes.workers)
    queues = _method(Routes.queues)
    change_queue = _method(Routes.change_queue)
    limits = _method(Routes.limits)
    schedules = _method(Routes.schedules)
    schedule = _method(Routes.schedule)
    pause_schedule = _method(Routes.pause_schedule)
    resume_schedule = _method(Routes.resume_schedule)
    trigger_schedule = _method(Routes.trigger_schedule)
    delete_schedule = _method(Routes.delete_schedule)
    triggers = _method(Routes.triggers)
    delete_trigger = _method(Routes.delete_trigger)
    add_webhook = _method(Routes.add_webhook)
    webhooks = _method(Routes.webhooks)
    enable_webhook = _method(Routes.enable_webhook)
    rotate_webhook = _method(Routes.rotate_webhook)
    remove_webhook = _method(Routes.remove_webhook)
