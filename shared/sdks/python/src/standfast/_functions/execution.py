"""A function's running code and its position in the journal. It can outlive an attempt."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import logging
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from .._codec import dumps
from .._transport.loops import settle
from .._worker.state import AttemptState, Returned, current
from ..errors import UsageError
from ..types import Json
from .activity import Activity
from .calls import Call
from .identity import CallIds
from .sharing import BASES_MAX, Base

RUNTIME = 2
"""The latest version of the replay rules."""

TEARDOWN_CALLS_MAX = 100
"""Discarded code that keeps catching its cancellation is left waiting after this many calls."""

TASK_BYTES = 4 << 10
THREAD_BYTES = 256 << 10
"""Estimates of the memory that a waiting branch uses."""

log = logging.getLogger("standfast")


class Execution(Activity):
    """Collects the code's calls and delivers their results. It sends nothing itself."""

    def __init__(self, attempt: AttemptState, definition: Any) -> None:
        super().__init__()
        self.attempt, self.definition = attempt, definition
        self.ids = CallIds(attempt.claim["step"])
        #: The version of the replay rules under which the journal is recorded.
        self.runtime = RUNTIME
        #: Set when the driver has something to do.
        self.changed = asyncio.Event()
        #: The calls whose entries have not been delivered, and subsets of them.
        self.calls: dict[str, Call] = {}
        self.unsent: OrderedDict[str, Call] = OrderedDict()
        self.inline: dict[str, Call] = {}
        self.cancelled: set[str] = set()
        #: The coroutines that the code has created but not started, by call ID.
        self.unawaited: dict[str, Coroutine[Any, Any, Any]] = {}
        #: The entries that have been received but not delivered.
        self.entries: deque[Json] = deque()
        self.open: set[str] = set()
        self.seen = self.threads = 0
        self.run: object = None
        #: The most calls that the server has reported, by which it detects lost writes.
        self.recorded = 0
        self.patches: dict[tuple[str, ...], bool] = {}
        self.returned: Returned | None = None
        #: Once set, the code gets no more results and its calls are ignored.
        self.is_frozen = False
        self.is_suspended = False
        self._passed_over: dict[str, Json] = {}
        self._bases: tuple[Base, ...] = ()
        self._output_bytes = 0
        self._teardown_calls = 0

    @property
    def received(self) -> int:
        return self.seen + len(self.entries)

    @property
    def is_replaying(self) -> bool:
        """Whether the code repeats what an earlier attempt did, or is being discarded."""
        return self.is_frozen or bool(self.entries)

    def start(self, code: Callable[[], Awaitable[Any]]) -> None:
        async def main() -> None:
            try:
                self.finish(Returned(await code()))
            except BaseException as error:
                self.finish(Returned(error=error))

        context = contextvars.copy_context()
        context.run(current.set, self)
        context.run(self.loop.create_task, main())

    def finish(self, returned: Returned) -> None:
        if not self.returned and not self.is_frozen:
            self.returned = returned
            self.changed.set()

    async def perform(self, call: Call) -> Any:
        """Makes a call and waits for its result."""
        self.unawaited.pop(call.id, None)
        if self.is_frozen:
            await self.halt()
        if entry := self._passed_over.pop(call.id, None):
            return call.result(entry)
        if self.is_suspended:
            log.warning(
                "task %s called %s after it was suspended, so the call waits until it resumes; "
                "move slow work into a step, and use `standfast.sleep` to wait",
                self.attempt.claim["task"],
                call.id,
            )
        call.seen, call.bases, call.entry = self.seen, self._bases, self.loop.create_future()
        self.calls[call.id] = self.unsent[call.id] = call
        if call.closure:
            self.inline[call.id] = call
        self.changed.set()
        return call.result(await self._wait(call))

    async def _wait(self, call: Call) -> Json:
        task = asyncio.current_task()
        assert task
        self.active.pop(task, None)
        try:
            return await call.entry
        except asyncio.CancelledError:
            if self.is_suspended:  # The journal does not explain this, so replay instead.
                self.close()
            elif not self.is_frozen:
                self.cancelled.add(call.id)
                self.changed.set()
            raise
        finally:
            if task in self.tasks:
                self.active[task] = None

    async def halt(self) -> None:
        """Never returns. Raises `CancelledError` when the code is discarded."""
        if self._teardown_calls > 0:
            self._teardown_calls -= 1
            raise asyncio.CancelledError
        await self.loop.create_future()

    def receive(self, entry: Json) -> None:
        self.entries.append(entry)
        self.open.discard(entry["step"])

    def deliver(self) -> None:
        """Passes the next entry to the code."""
        entry = self.entries.popleft()
        self.seen += 1
        self._output_bytes += len(dumps(entry.get("output")))
        call = self.drop(entry["step"])
        if call is None:
            self._passed_over[entry["step"]] = entry
        elif not self.is_frozen:
            if call.can_share and entry.get("fingerprint"):
                base = Base(call.id, call.step["args"], call.size)
                self._bases = (base, *self._bases[: BASES_MAX - 1])
            settle(call.entry, entry)

    def drop(self, id: str) -> Call | None:
        self.unsent.pop(id, None)
        self.inline.pop(id, None)
        return self.calls.pop(id, None)

    def history(self) -> set[str]:
        """Returns the recorded calls that the code has yet to make."""
        return {*self.open, *(entry["step"] for entry in self.entries)} - self.calls.keys()

    def can_mark(self, id: str) -> bool:
        """Whether a version marker is recorded, or the history requires no other call."""
        history = self.history()
        kept = {entry["step"] for entry in self.entries if not entry.get("fingerprint")}
        return id in history or id in self._passed_over or history <= kept

    def freeze(self, returned: Returned) -> None:
        """Stops the remaining branches after the code has returned."""
        self.is_frozen = True
        for id, coroutine in self.unawaited.items():
            if not returned.error and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                returned.error = UsageError(
                    f"call {id} was never awaited; in an async task, await every durable call"
                )

    def close(self) -> None:
        """Discards the code. Its `finally` blocks run, but their calls do not."""
        self.is_frozen, self.is_suspended = True, False
        self._teardown_calls = TEARDOWN_CALLS_MAX * (len(self.tasks) + 1)
        for task in self.tasks:
            task.cancel()

    def size(self) -> int:
        """Estimates the bytes that the code holds, assuming that it keeps every result."""
        arguments = sum(call.size for call in self.calls.values())
        arguments += max((base.size for base in self._bases), default=0)
        branches = len(self.tasks) * TASK_BYTES + self.threads * THREAD_BYTES
        return self._output_bytes + arguments + branches
