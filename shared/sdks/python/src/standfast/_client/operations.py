"""The API's operations. `AsyncClient` inherits them and `Client` wraps them."""

from __future__ import annotations

import builtins
import contextlib
import dataclasses
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from datetime import datetime
from typing import Any, Literal, cast

from typing_extensions import Unpack

from .. import types
from .._codec import dumps
from .._delegation import Id, id_text
from .._tracing import trace_fields
from .._transport.session import Call, path
from ..errors import ApiError
from ..types import Json
from .delegating import binds_at_call
from .message_ids import message_id
from .plans import (
    duration_field,
    encode_plan,
    idempotency_key,
    schedule_fields,
    time_field,
)
from .requests import _accumulate, _field, _get, _given, _post
from .results import WAIT_SECONDS
from .routes import Routes
from .streams import read_stream


def _task_query(labels: Mapping[str, str] | None = None, **filters: Any) -> Json:
    """Converts `labels` to the API's repeated `label=name=value` parameter."""
    if labels is None:
        return filters
    if not isinstance(labels, Mapping) or not all(isinstance(it, str) for it in labels.values()):
        raise TypeError('labels: expected a mapping of strings, such as {"team": "billing"}')
    label = filters.get("label") or []
    pairs = [label] if isinstance(label, str) else label
    return filters | {"label": [*pairs, *("=".join(it) for it in labels.items())]}


@binds_at_call
class Operations(Routes):
    """Adds the operations that encode values or take several requests."""

    async def submit(self, plan: Mapping[str, Any], *, key: str | None = None) -> types.Submission:
        """Submits a plan. Repeating a `key` with the same plan returns the existing task."""
        body = dumps({"plan": encode_plan(plan)})
        key = None if plan.get("idempotency_key") else idempotency_key(key)
        call = Call("POST", path("tasks"), body, key=key, headers=trace_fields())
        return await self._send(types.Submission, call)

    async def events(self, task: str, after: str | None = None) -> AsyncIterator[types.Event]:
        """Yields a task's past and future events until it ends."""
        while True:
            page = await self._send(
                Json, _get("tasks", task, "events", after=after, wait_ms=WAIT_SECONDS * 1000)
            )
            for event in page["events"]:
                yield event
            if page.get("ended"):
                return
            after = page["next"]

    async def stream(
        self, task: str, after: int | None = None
    ) -> AsyncGenerator[types.StreamEvent, None]:
        """Yields the chunks that a task's steps emit, past and future, and then an `end` event.

        `after` is the `id` of the last event that you have. Reconnects automatically.
        """
        async with contextlib.aclosing(read_stream(self, task, after)) as events:
            async for event in events:
                yield event

    async def wait(self, task: str) -> types.Task:
        """Waits until a task ends, and returns it, or its last continuation.

        Unlike a handle's `result`, this keeps waiting while the task is blocked and does not raise
        if it fails.
        """
        while True:
            try:
                result = await self._result(task, None)
            except ApiError as error:
                if error.status != 403:
                    raise
                result = await self._masked_status(task)
            if result["state"] in ("completed", "failed", "cancelled"):
                return await self.get(result["task"])
            async for _ in self.events(result["task"]):
                pass

    async def children(self, task: str) -> AsyncIterator[types.Child]:
        """Yields the child tasks and detached tasks that a task's steps have started."""
        async for step in self.steps(task):
            if step.get("children"):
                async for child in self.step_children(task, step["id"]):
                    yield child

    async def journal(self, task: str, step: str = "main") -> types.Journal:
        """Returns a function's whole journal, for example for `standfast.testing.replay`."""
        entries: builtins.list[Json] = []
        while True:
            call = _get("tasks", task, "steps", step, "journal", **{"from": len(entries)})
            page = await self._send(Json, call)
            entries += page.get("entries", ())
            if len(entries) >= page.pop("length"):
                return cast(types.Journal, {"open": [], **page, "entries": entries, "step": step})

    async def logs(self, task: str, step: str = "main", *, attempt: int | None = None) -> str:
        """Returns what an attempt has logged so far. The default is the latest attempt."""
        return "".join([text async for text in self._log(task, step, attempt, wait_ms=0)])

    def follow_logs(
        self, task: str, step: str = "main", *, attempt: int | None = None
    ) -> AsyncIterator[str]:
        """Yields an attempt's log in chunks as it is written, until the attempt ends."""
        return self._log(task, step, attempt, wait_ms=WAIT_SECONDS * 1000)

    async def _log(
        self, task: str, step: str, attempt: int | None, wait_ms: int
    ) -> AsyncIterator[str]:
        segments, offset = ("tasks", task, "steps", step, "log"), 0
        while True:
            page = await self._send(
                Json, _get(*segments, attempt=attempt, offset=offset, wait_ms=wait_ms)
            )
            if page.get("dropped_bytes"):
                yield f"[{page['dropped_bytes']} bytes dropped]\n"
            if page["text"]:
                yield page["text"]
            if page.get("ended") or not (wait_ms or page["text"]):
                return
            attempt, offset = page["attempt"] or attempt, page["next_offset"]

    def list(self, /, **filters: Any) -> AsyncIterator[types.Task]:
        """Yields tasks, newest first. Filter by `state`, `kind`, `owner`, `labels={…}`, …"""
        return self._items("tasks", "tasks", **_task_query(**filters))

    def search(self, /, text: str, **filters: Any) -> AsyncIterator[types.Task]:
        """Yields the tasks whose ID, kind, goal or label values contain `text`."""
        return self.list(text=text, **filters)

    async def change_limit(
        self,
        key: str,
        *,
        max: int | None = None,
        limit: int | None = None,
        per: types.Duration | None = None,
        burst: int | None = None,
        reset: bool = False,
    ) -> types.FlowLimits:
        """Overrides a key's concurrency (`max`) or rate (`limit`, `per` and `burst`).

        `reset` restores the steps' own values. Requires the admin role.
        """
        rate = {"limit": limit, "per": duration_field(per), "burst": burst}
        call = _post("limits", key=key, max=max, reset=reset, **rate)
        return await self._send(types.FlowLimits, call)

    async def tenant_budget(self, name: Id) -> types.TenantBudget:
        """Returns a tenant's budget and its usage in the current period."""
        call = _get("tenants", id_text("tenant", name), "budget")
        return await self._send(types.TenantBudget, call)

    async def set_tenant_budget(
        self, name: Id, limits: Mapping[str, Any], *, per: Literal["day", "month"] = "month"
    ) -> types.TenantBudget:
        """Limits what a tenant's tasks spend together, as in `{"usd": 50}`. `{}` removes it."""
        call = _post("tenants", id_text("tenant", name), "budget", limits=limits, per=per)
        call.method = "PUT"
        return await self._send(types.TenantBudget, call)

    async def apply_schedule(
        self, name: str, **definition: Unpack[types.ScheduleDefinition]
    ) -> types.Schedule:
        """Creates or replaces a schedule. Its runs have the caller's permissions."""
        call = Call("PUT", path("schedules", name), dumps(schedule_fields(definition)))
        return await self._send(types.Schedule, call)

    async def preview_schedule(
        self, name: str, **definition: Unpack[types.ScheduleDefinition]
    ) -> types.Schedule:
        """Validates a schedule and returns its next run times, without saving it."""
        call = _post("schedules", name, "preview", **schedule_fields(definition))
        return await self._send(types.Schedule, call)

    async def backfill_schedule(
        self, name: str, from_: datetime | str, to: datetime | str | None = None
    ) -> builtins.list[types.ScheduledRun]:
        """Starts the runs from `from_` until before `to`, which defaults to now. Idempotent."""
        call = _post("schedules", name, "backfill", from_=time_field(from_), to=time_field(to))
        return list((await self._send(Json, call))["runs"])

    async def apply_trigger(
        self,
        /,
        name: str,
        *,
        exchange: str | None = None,
        routing_key: str | None = None,
        function: str | None = None,
        plan: Mapping[str, Any] | None = None,
        if_: str | None = None,
        key: str | None = None,
        input: Mapping[str, Any] | None = None,
        **fields: Any,
    ) -> types.Trigger:
        """Creates or replaces a trigger, which starts `function` or `plan` for each message.

        All trigger methods require the admin role.
        `if_` is a CEL expression that selects messages. `key` is a template for the deduplication
        key, by default the message ID. `input` defaults to the message body.

        The other fields are `queue`, `webhook`, `unwrap`, `id`, `signal`, `labels` and `goal`.
        """
        source = {"exchange": exchange, "routing_key": routing_key, "if_": if_, "key": key} | fields
        call = _post("triggers", name, function=function, plan=plan, input=input, **source)
        call.method = "PUT"
        return await self._send(types.Trigger, call)

    async def send_event(
        self, trigger: str, body: Any, *, id: str | None = None, routing_key: str | None = None
    ) -> types.Triggered:
        """Sends a message to a trigger over HTTP. `id` is the message ID, which deduplicates it."""
        event = {"body": body, **_given(id=id or idempotency_key(), routing_key=routing_key)}
        call = Call.post(path("triggers", trigger, "events"), event)
        return await self._send(types.Triggered, dataclasses.replace(call, headers=trace_fields()))

    async def report(self, /, **filters: Any) -> builtins.list[types.KindReport]:
        """Totals outcomes and costs by task kind. Takes the filters of `list`, except `waiting`."""
        kinds: Json = {}
        async for part in self._items("kinds", "report", **_task_query(**filters)):
            _accumulate(kinds.setdefault(part["kind"], {}), part)
        return [kinds[kind] for kind in sorted(kinds)]

    async def answer(
        self, /, task: str | types.InboxItem, answer: str, step: str | None = None, **fields: Any
    ) -> types.Answered:
        """Answers a hold. The fields are `note`, `digest`, `input`, `effect` and `receipt`.

        Pass an item of `inbox` as `task` to answer exactly that request. The answer is then refused
        if another one has replaced it.

        With `always=True`, `approve` also covers the task's later calls of the same tool, if
        `lease.standing` lists it.
        """
        if isinstance(task, Mapping):
            hold, question = task["hold"], task.get("question")
            fields.setdefault("digest", question["digest"] if question else hold.get("digest"))
            task, step = task["task"], step or hold.get("step")
        held = ("tasks", task, "steps", step) if step else ("tasks", task)
        call = _post(*held, "answers", answer=answer, **fields)
        call.idempotent = False
        return await self._send(types.Answered, call)

    async def signal(self, /, name: str, task: str | None = None, **fields: Any) -> types.Signaled:
        """Sends a signal to one task, or to all tasks that wait for it.

        The fields are `payload`, `key` and a deduplication `id`. With `keep`, a duration, it waits
        until one task with that `key` receives it. `start` names a function to start if there is
        none, and `to` the principal whose tasks it is for.
        """
        if fields.get("keep") is not None or fields.get("start"):
            fields["keep"] = duration_field(fields.get("keep"))
            content = [name, *(_field(fields.get(it), it) for it in ("key", "to", "payload"))]
            fields["id"] = message_id(fields.get("id"), content, self._delegation.tenant)
        fields["id"] = fields.get("id") or idempotency_key()
        call = _post(*(("tasks", task) if task else ()), "signals", name=name, **fields)
        return await self._send(types.Signaled, dataclasses.replace(call, headers=trace_fields()))
