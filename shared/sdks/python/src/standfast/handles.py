"""Typed references to tasks."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator, Mapping
from datetime import timedelta
from typing import Any, Generic, TypeVar, cast

from ._client.blocking import iterate
from ._client.continuations import Chain
from ._client.operations import Operations
from ._client.plans import task_id
from ._client.results import output_of, seconds
from ._transport.loops import block_on
from .types import Signaled, StreamEvent, TaskChange, TaskResult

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
        self._operations, self._result_type = operations, result_type
        self._chain = Chain(operations, self.id)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"


class TaskHandle(_Handle, Generic[R]):
    """A task whose result has the type `R`. The methods follow `continue_as_new`."""

    def result(self, timeout: float | timedelta | None = None) -> R:
        """Waits for the task's result, for at most `timeout` seconds.

        Raises `TaskFailed` (or its subclass `TaskBlocked`), `TaskCancelled` or `ResultTimeout`.
        A timeout does not cancel the task.
        """
        result = block_on(self._chain.result(seconds(timeout)))
        return cast(R, output_of(result, self._result_type))

    def status(self) -> TaskResult:
        """Returns the task's status, with its output or error if it has one. Does not wait."""
        return block_on(self._chain.status())

    def stream(self, after: int | None = None) -> Iterator[StreamEvent]:
        """Yields the chunks that the task's steps emit, past and future, and then an `end` event.

        `after` is the `id` of the last event that you have. The stream reconnects automatically,
        and stays open while the task waits or is blocked.
        """
        return iterate(self._chain.stream(after))

    def cancel(self, reason: str | None = None, *, mode: str = "halt") -> TaskChange:
        """Cancels the task. `mode` is `halt`, `drain` or `undo`. Idempotent."""
        return block_on(self._chain.send(self._operations.stop, mode=mode, reason=reason))

    def signal(
        self, name: str, payload: Any = None, *, key: str | None = None, id: str | None = None
    ) -> Signaled:
        """Sends a signal to the task. `id` deduplicates it."""
        return block_on(
            self._chain.send(self._operations.signal, name=name, payload=payload, key=key, id=id)
        )

    def pause(self, reason: str | None = None) -> TaskChange:
        """Pauses the task: running attempts finish, and no new ones start."""
        return block_on(self._chain.send(self._operations.pause, reason=reason))

    def resume(self, reason: str | None = None) -> TaskChange:
        """Resumes a paused task."""
        return block_on(self._chain.send(self._operations.resume, reason=reason))


class AsyncTaskHandle(_Handle, Generic[R]):
    """The asyncio version of `TaskHandle`."""

    async def result(self, timeout: float | timedelta | None = None) -> R:
        """Waits for the task's result. See `TaskHandle.result`."""
        result = await self._chain.result(seconds(timeout))
        return cast(R, output_of(result, self._result_type))

    async def status(self) -> TaskResult:
        """Returns the task's status, with its output or error if it has one. Does not wait."""
        return await self._chain.status()

    def stream(self, after: int | None = None) -> AsyncGenerator[StreamEvent, None]:
        """Yields the chunks that the task's steps emit. See `TaskHandle.stream`."""
        return self._chain.stream(after)

    async def cancel(self, reason: str | None = None, *, mode: str = "halt") -> TaskChange:
        """Cancels the task. `mode` is `halt`, `drain` or `undo`. Idempotent."""
        return await self._chain.send(self._operations.stop, mode=mode, reason=reason)

    async def signal(
        self, name: str, payload: Any = None, *, key: str | None = None, id: str | None = None
    ) -> Signaled:
        """Sends a signal to the task. `id` deduplicates it."""
        return await self._chain.send(
            self._operations.signal, name=name, payload=payload, key=key, id=id
        )

    async def pause(self, reason: str | None = None) -> TaskChange:
        """Pauses the task: running attempts finish, and no new ones start."""
        return await self._chain.send(self._operations.pause, reason=reason)

    async def resume(self, reason: str | None = None) -> TaskChange:
        """Resumes a paused task."""
        return await self._chain.send(self._operations.resume, reason=reason)
