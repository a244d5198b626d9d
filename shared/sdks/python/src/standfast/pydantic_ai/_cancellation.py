"""Makes a `CancellationToken` cancel a run at the same point in every replay.

The run gets a token of its own. If a task's code cancels a token that it has created, a replay does
so too. Any other cancellation is recorded first, and applies when its entry is delivered.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import weakref
from collections.abc import AsyncIterator, Callable
from typing import Any

from pydantic_ai import CancellationToken

from .._agents.pydantic_hook import task_tokens
from .._functions.context import dispatch, execution_for, make, scopes
from .._functions.tasks import OwnFuture
from .._functions.threads import Branch
from .._transport.loops import settle
from .._worker.state import AttemptState, current
from ..durable import _value

_NAME = "agent.cancel"

_requests: weakref.WeakKeyDictionary[object, list[asyncio.Event]] = weakref.WeakKeyDictionary()


@contextlib.asynccontextmanager
async def cancellable(start: Callable[..., Any], token: Any) -> AsyncIterator[Any]:
    link = _Link(token)
    try:
        await dispatch(link.execution, link.open())
        async with start(cancellation_token=link.inner) as run:
            yield run
    finally:
        await dispatch(link.execution, link.close())


async def await_cancellations() -> None:
    """A step that has cancelled a token ends after the record, because a replay skips the step."""
    for recorded in _requests.pop(current.get(), ()):
        await recorded.wait()


class _Link:
    def __init__(self, token: Any) -> None:
        self.execution = execution = execution_for("agent")
        self._token, self.inner = token, CancellationToken()
        self._is_own = token in task_tokens.get(execution, ())
        self._id = execution.ids.next(*scopes.get(), _NAME)
        self._early_id = execution.ids.next(*scopes.get(), f"{_NAME}.early")
        self._requested, self._ended = OwnFuture(loop=execution.loop), asyncio.Event()
        self._listener: asyncio.Task[None] | None = None

    async def open(self) -> None:
        is_early = self._token.cancelled and not self.execution.is_replaying
        if is_early or self._early_id in self.execution.replay.ids:
            await self._record(self._early_id)
        else:
            self._token._register(self)  # There is no public way to listen to a token.
            self._listener = asyncio.create_task(self._listen())

    async def close(self) -> None:
        self._token._unregister(self)
        self._ended.set()
        if self._listener:
            self._listener.cancel()

    def cancel(self) -> None:
        """Called by the token, on any thread."""
        execution, caller = self.execution, current.get()
        is_ordered = asyncio._get_running_loop() is execution.loop or Branch.current()
        if self._is_own and self._listener and caller is execution and is_ordered:
            return self.inner.cancel()
        if isinstance(caller, AttemptState):
            if caller.claim["task"] == execution.attempt.claim["task"]:
                _requests.setdefault(caller, []).append(self._ended)
        with contextlib.suppress(RuntimeError):  # The worker has stopped and closed the loop.
            execution.loop.call_soon_threadsafe(
                settle, self._requested, None, context=execution.outside
            )

    async def _listen(self) -> None:
        if self._id not in self.execution.replay.ids:
            await self._requested
        await self._record(self._id)

    async def _record(self, id: str) -> None:
        call = _value(_NAME, True, bool)
        call.id = id
        await make(call)
        self._token._unregister(self)
        if self._is_own:  # Other tasks may be using the worker's token.
            # Outside the task's context, so that each of its other runs follows its own record.
            contextvars.Context().run(self._token.cancel)
        self.inner.cancel()
        self._ended.set()
