"""Typed references to tasks."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from datetime import timedelta
from typing import Any, Generic, TypeVar, cast

from typing_extensions import Unpack

from ._client.continuations import Chain
from ._client.operations import Operations
from ._client.plans import check_options, task_id
from ._client.published import Published
from ._client.results import output_of, seconds
from ._client.tokens import approval_link, only_request, scoped_token
from ._client.wrappers import Blocking, _iterator, _method
from ._transport.loops import block_on
from .errors import UsageError
from .types import (
    Answered,
    Effect,
    HandedOver,
    InboxItem,
    Json,
    Signaled,
    StepChange,
    StopPlan,
    StreamEvent,
    TaskChange,
    TaskResult,
    TaskTokenOptions,
    TokenOptions,
)

R = TypeVar("R", covariant=True)


class _Handle:
    def __init__(
        self, operations: Operations, task: str | Mapping[str, Any], result_type: Any
    ) -> None:
        fields: Mapping[str, Any] = task if isinstance(task, Mapping) else {"id": task}
        #: The task's ID. `Client.task` turns it into a handle again, in any process.
        self.id = task_id(fields.get("id"))
        #: False if the task already existed: a singleton was joined, the key was repeated, or a
        #: lost response was retried.
        self.created: bool = fields.get("created", False)
        self._operations, self._result_type = operations._bound(), result_type
        self._chain = Chain(self._operations, self.id)
        self._published = Published(self._operations, ("tasks", self.id), {})

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"


class AsyncTaskHandle(_Handle, Generic[R]):
    """The asyncio version of `TaskHandle`."""

    async def result(self, timeout: float | timedelta | None = None) -> R:
        """Waits for the task's result. See `TaskHandle.result`."""
        result = await self._operations._result(self.id, seconds(timeout))
        return cast(R, output_of(result, self._result_type))

    async def status(self) -> TaskResult:
        """Returns the task's status, with its output or error if it has one. Does not wait."""
        return await self._operations.status(self.id)

    def stream(self, after: int | None = None) -> AsyncGenerator[StreamEvent, None]:
        """Yields the chunks that the task's steps emit, past and future, and then an `end` event.

        `after` is the `id` of the last event that you have. The stream reconnects automatically,
        and stays open while the task waits or is blocked. A `gap` event stands for the generations
        that were deleted, or that are far behind the latest.
        """
        return self._chain.stream(after)

    async def published(self) -> Json:
        """Returns the values that the task has published, by key. No worker is needed."""
        return await self._published.values()

    async def wait_published(self, key: str, timeout: float | timedelta | None = None) -> Any:
        """Waits until `key` has a value, and returns it.

        Raises `ResultTimeout`, or `StandfastError` if the task ends without it.
        """
        return await self._published.wait(key, timeout)

    def watch_published(self) -> AsyncGenerator[Json, None]:
        """Yields all published values, now and when they change, until the task ends.

        Changes in quick succession may arrive as one.
        """
        return self._published.watch()

    async def token(self, **options: Unpack[TaskTokenOptions]) -> str:
        """Creates a short-lived token that gives a browser access to only this task."""
        check_options(options, TaskTokenOptions)
        return str((await scoped_token(self._operations, {"task": self.id}, options))["token"])

    async def approval_link(self, step: str | None = None, **options: Unpack[TokenOptions]) -> str:
        """Creates a URL at which one user can answer one request, by default the only open one."""
        check_options(options, TokenOptions)
        if step is None:
            scope = only_request(self.id, await self._chain.holds())
        else:
            scope = {"task": await self._chain.latest(), "step": step}
        return await approval_link(self._operations, scope, options)

    async def effects(
        self, *, generations: int | None = None, children: bool = False, missing_ok: bool = False
    ) -> list[Effect]:
        """Lists the task's side effects, with their requests and receipts.

        `children` appends those of its child tasks and detached tasks at any depth, which name
        their `task`. That takes a few requests per task, and omits tasks that a retry or a rewind
        has replaced.

        Reads all tasks of a chain, or the last `generations`. Raises if a task was deleted or you
        cannot view it, unless `missing_ok` is set.
        """
        return await self._chain.effects(generations, children, missing_ok)

    async def holds(self) -> list[InboxItem]:
        """Lists what the task waits for.

        Each item has its `task` and a `hold`, with `step`, `reason`, `message` and `answers`. A
        request for approval or input also has a `question`.
        """
        return await self._chain.holds()

    async def answer(self, /, hold: InboxItem, answer: str, **fields: Any) -> Answered:
        """Answers an item of `holds`. Raises `ApiError` if another request has replaced it."""
        return await self._operations.answer(hold, answer, **fields)

    async def preview_cancel(self, *, mode: str = "halt") -> StopPlan:
        """Returns what a cancellation would stop, undo and leave in place."""
        return await self._operations.stop_plan(await self._chain.latest(), mode=mode)

    async def cancel(
        self, reason: str | None = None, *, mode: str | None = None, preview: StopPlan | None = None
    ) -> TaskChange:
        """Cancels the task. `mode` is `halt` (the default), `drain` or `undo`. Idempotent.

        With a `preview`, cancels in its mode, or raises `ApiError` (`plan_moved`) and cancels
        nothing if the task has changed since.
        """
        digest = None
        if preview is not None:
            if mode not in (None, preview["mode"]):
                raise UsageError(f"the preview is for the mode {preview['mode']!r}, not {mode!r}")
            if not (digest := preview.get("digest")):
                raise UsageError("the task changed during the preview; preview it again")
            mode = preview["mode"]
        # With `undo`, the first of a chain of detached tasks would accept the command itself.
        task = await self._chain.latest() if mode == "undo" else self.id
        stop = self._operations.stop
        return await self._chain.send(stop, task, mode=mode or "halt", reason=reason, digest=digest)

    async def hand_over(self, to: str, reason: str | None = None) -> HandedOver:
        """Makes a principal such as `user:ben` the task's owner. Idempotent."""
        return await self._chain.send(self._operations.hand_over, self.id, to=to, reason=reason)

    async def take(self, step: str, reason: str | None = None) -> StepChange:
        """Takes a call over from the workers. It is held until you answer with its result."""
        return await self._operations.take(await self._chain.latest(), step, reason=reason)

    async def escalate(self, step: str, to: str, reason: str | None = None) -> StepChange:
        """Adds an approver, such as `group:finance`, to a call's open request. Idempotent."""
        return await self._operations.escalate(await self._chain.latest(), step, to, reason=reason)

    async def signal(
        self, name: str, payload: Any = None, *, key: str | None = None, id: str | None = None
    ) -> Signaled:
        """Sends a signal to the task. `id` deduplicates it."""
        return await self._chain.send(
            self._operations.signal, self.id, name=name, payload=payload, key=key, id=id
        )

    async def pause(self, reason: str | None = None) -> TaskChange:
        """Pauses the task: running attempts finish, and no new ones start."""
        return await self._chain.send(self._operations.pause, self.id, reason=reason)

    async def resume(self, reason: str | None = None) -> TaskChange:
        """Resumes a paused task."""
        return await self._chain.send(self._operations.resume, self.id, reason=reason)


class TaskHandle(_Handle, Blocking, Generic[R]):
    """A task whose result has the type `R`. The methods follow `continue_as_new`.

    It keeps the tenant and user with which it was created.
    """

    def result(self, timeout: float | timedelta | None = None) -> R:
        """Waits for the task's result, for at most `timeout` seconds.

        Raises `TaskFailed` (or its subclass `TaskBlocked`), `TaskCancelled` or `ResultTimeout`.
        A timeout does not cancel the task.
        """
        result = block_on(self._operations._result(self.id, seconds(timeout)))
        return cast(R, output_of(result, self._result_type))

    status = _method(AsyncTaskHandle.status)
    stream = _iterator(AsyncTaskHandle.stream)
    published = _method(AsyncTaskHandle.published)
    wait_published = _method(AsyncTaskHandle.wait_published)
    watch_published = _iterator(AsyncTaskHandle.watch_published)
    token = _method(AsyncTaskHandle.token)
    approval_link = _method(AsyncTaskHandle.approval_link)
    effects = _method(AsyncTaskHandle.effects)
    holds = _method(AsyncTaskHandle.holds)
    answer = _method(AsyncTaskHandle.answer)
    preview_cancel = _method(AsyncTaskHandle.preview_cancel)
    cancel = _method(AsyncTaskHandle.cancel)
    hand_over = _method(AsyncTaskHandle.hand_over)
    take = _method(AsyncTaskHandle.take)
    escalate = _method(AsyncTaskHandle.escalate)
    signal = _method(AsyncTaskHandle.signal)
    pause = _method(AsyncTaskHandle.pause)
    resume = _method(AsyncTaskHandle.resume)
