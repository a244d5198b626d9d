"""One attempt of a function: replays its journal, sends its calls, and suspends or returns."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

from .._handlers import Handler
from .._worker.state import AttemptState, Returned
from ..errors import StandfastError, UsageError
from ..types import Json
from .activity import IO_SECONDS
from .cache import Cache
from .calls import Call
from .execution import Execution
from .identity import canonical, digest

BATCH_CALLS_MAX = 25
OPEN_CALLS_MAX = 1000
CLOSE_CALLS_MAX = 50
"""The server's limits."""

BATCH_BYTES = 1 << 20
"""A request takes no further call that would make it larger than this."""

LOCAL_CALLS_MAX = 16
"""How many calls run in a function's own slot. Further calls go through the queue."""

POLL_SECONDS = (0.02, 1.0)
"""The first and the longest interval between polls while the function cannot suspend."""

Local = Mapping[str, tuple[Handler, Any]]
"""The handler and the arguments of each call to start, by ID."""


class Host(Protocol):
    """A worker's connection, or the test kit's journal."""

    cache: Cache
    handlers: Mapping[str, Handler]
    is_draining: bool
    driver: Driver | None

    def sync(self, request: Json, local: Local) -> Awaitable[Json]:
        """Sends a request, runs the claimed calls, and reports each to `Driver.call_ended`."""

    def hand_back(self) -> None:
        """Cancels the attempt so that another worker continues it."""


class _Detached(Exception):
    """The server has ended the attempt. The argument is the response's status."""


class Driver:
    """Runs on the application's event loop, outside the context of the function's code."""

    def __init__(self, host: Host, attempt: AttemptState, definition: Any) -> None:
        self._host, self._attempt = host, attempt
        self.code = Execution(attempt, definition)
        self._running: set[str] = set()
        self._ended: deque[tuple[str, Json]] = deque()
        #: Inline calls that the server has declined to start since the last poll.
        self._declined: set[str] = set()
        self._is_behind = False
        self._is_root: bool | None = None
        self._open_at_close = OPEN_CALLS_MAX + 1
        self._refusals = 0
        self._progressed_at, self._interval = self.code.loop.time(), POLL_SECONDS[0]

    def wake(self) -> None:
        self.code.changed.set()

    def call_ended(self, id: str, response: Json) -> None:
        self._ended.append((id, response))
        self.wake()

    async def run(self, main: Callable[[], Awaitable[Any]]) -> Any:
        """Returns the function's output, or `None` if the server has ended the attempt."""
        claim = self._attempt.claim
        given = canonical("", claim.get("input"))
        key = claim["task"], claim["step"], digest(given)
        self._host.driver = self
        try:
            if not await self._resume(self._host.cache.take(key)):
                self.code.start(main)
            while not (returned := await self._advance()):
                pass
        except _Detached as detached:
            if detached.args[0] == "suspended":
                self._host.cache.put(key, self.code, self.code.size() + len(given))
            else:
                self.code.close()
            return None
        except BaseException:
            await self._unwind()
            raise
        finally:
            self._host.driver = None
        self.code.close()
        return returned.unwrap()

    async def _unwind(self) -> None:
        """Keeps the slot until the code has cleaned up and none of its threads is running."""
        self.code.close()
        with contextlib.suppress(asyncio.CancelledError):
            if self.code.tasks and self._attempt.cancelled:
                await asyncio.wait(self.code.tasks)
        while self.code.turn.locked():
            with contextlib.suppress(asyncio.CancelledError):
                await self.code.idle()

    async def _resume(self, cached: Execution | None) -> bool:
        """Reads the journal. Returns whether the cached code can continue."""
        fresh = self.code
        if cached:
            self.code, run, cached.attempt = cached, cached.run, self._attempt
            await self._sync({})
            if cached.run != run:
                cached.close()
                self.code = fresh
        if self.code is fresh:
            self._is_behind = self._attempt.claim["attempt"] > 1
        while self._is_behind:
            await self._sync({})
        return self.code is cached

    async def _advance(self) -> Returned | None:
        """Takes the most urgent action. Returns the outcome once the attempt can complete."""
        code = self.code
        await code.idle()
        if code.entries and not code.returned:
            await code.finish_short_waits()
        code.changed.clear()
        if code.returned and not code.is_frozen:
            code.freeze(code.returned)
        if self._ended:
            self._collect()
        elif code.returned and code.returned.error:
            if code.cancelled:
                await self._cancel()
            elif not self._running:
                return code.returned
            else:
                await code.changed.wait()
        elif code.entries:
            await self._deliver(code.entries[0])
        elif self._is_behind:
            await self._sync({})
        elif code.cancelled:
            await self._cancel()
        elif self._host.is_draining and code.calls and not code.returned:
            if not self._running:
                self._host.hand_back()
            await code.changed.wait()
        elif batch := self._batch():
            await self._send(batch)
        elif local := self._startable_inline():
            await self._sync({}, local)
        else:
            return await self._rest()
        return None

    def _collect(self) -> None:
        """Turns the completions of local calls into entries, which saves a request."""
        code = self.code
        while self._ended:
            id, response = self._ended.popleft()
            self._running.discard(id)
            self._declined.discard(id)
            if id not in code.open:
                continue
            call = code.calls[id]
            if response.get("position") == code.received:
                entry = {"step": id, "status": "succeeded", "fingerprint": call.fingerprint}
                code.receive({**entry, "output": response.get("output")})
            else:
                self._is_behind = True
                if call.entry.cancelled():  # It could not be cancelled while it ran.
                    code.cancelled.add(id)

    async def _deliver(self, entry: Json) -> None:
        code = self.code
        call, recorded = code.calls.get(entry["step"]), entry.get("fingerprint")
        if call is None and (self._may_continue() or self._may_time_out()):
            await self._pause()
        elif not recorded or (call and call.fingerprint == recorded):
            code.deliver()
            self._progressed()
        else:
            await self._sync({"calls": [call.message()]} if call else {"missing": entry["step"]})
            raise StandfastError(f"call {entry['step']} changed in the journal during the replay")

    async def _cancel(self) -> None:
        code = self.code
        for id in code.cancelled - code.open:
            code.drop(id)
        code.cancelled &= code.open
        if ids := sorted(code.cancelled)[:BATCH_CALLS_MAX]:
            for id in ids:
                code.cancelled.remove(id)
                code.unsent.pop(id, None)
            await self._sync({"cancel": ids})

    def _batch(self) -> list[Call]:
        """Selects unsent calls. Recorded ones go first, so that a mismatch starts nothing new."""
        code = self.code
        if recorded := code.unsent.keys() & code.open:
            calls = (call for call in code.unsent.values() if call.id in recorded)
            room = len(recorded)
        else:
            calls = (call for call in code.unsent.values())
            room = max(OPEN_CALLS_MAX - len(code.open), 0)
        batch: list[Call] = []
        size = 0
        for call in itertools.islice(calls, min(room, BATCH_CALLS_MAX)):
            size += call.size
            if batch and size > BATCH_BYTES:
                break
            batch.append(call)
        return batch

    async def _send(self, batch: list[Call]) -> None:
        if not self._is_root and any(call.needs_root for call in batch):
            await self._sync({})
            if self._is_root:
                return
            raise UsageError(
                "`continue_as_new` is not available in a child task or a step of a plan; "
                "return a value and let the caller start the next task"
            )
        local: dict[str, tuple[Handler, Any]] = {}
        room = LOCAL_CALLS_MAX - len(self._running)
        for call in batch:
            del self.code.unsent[call.id]
            handler = call.closure or call.local or self._host.handlers.get(call.step.get("uses", ""))
            # The server declines the calls that belong to another queue.
            if handler and handler.defaults is None and len(local) < room:
                local[call.id] = handler, call.step.get("args")
        await self._sync({"calls": [call.message() for call in batch]}, local)
        self._progressed()

    def _startable_inline(self) -> Local:
        ready = (
            (id, (call.closure, call.step.get("args")))
            for id, call in self.code.inline.items()
            if call.closure and id in self.code.open and id not in self._declined
            if id not in self._running
        )
        return dict(itertools.islice(ready, max(LOCAL_CALLS_MAX - len(self._running), 0)))

    async def _rest(self) -> Returned | None:
        """Waits, suspends or returns, when there is nothing to deliver or send."""
        code = self.code
        if self._running or self._may_continue():
            if code.open <= self._running:
                await code.changed.wait()
            elif await self._pause():
                self._is_behind = True
                self._declined.clear()
        elif not code.returned or code.inline or code.unsent:
            await self._suspend()
        elif CLOSE_CALLS_MAX < len(code.open) < self._open_at_close:
            self._open_at_close = len(code.open)
            await self._sync({"close": True})
        else:
            return code.returned
        return None

    async def _suspend(self) -> None:
        if self._refusals > 1:
            # An inline call is ready, yet none could be started.
            if unknown := self.code.history():
                await self._sync({"missing": min(unknown)})
            if not await self._pause():
                return
        await self._sync({"suspend": True})
        self._refusals += 1
        self._declined.clear()

    def _may_continue(self) -> bool:
        """Whether the code is probably waiting for something other than a call."""
        code = self.code
        if code.returned:
            return False
        if all(call.entry.done() for call in code.calls.values()):
            return True
        return code.loop.time() - self._progressed_at < code.patience()

    def _may_time_out(self) -> bool:
        code = self.code
        is_early = code.loop.time() - self._progressed_at < IO_SECONDS
        return is_early and not code.returned and code.patience() > 0 and code.has_timer()

    def _progressed(self) -> None:
        self._progressed_at, self._interval = self.code.loop.time(), POLL_SECONDS[0]
        self._refusals = 0

    async def _pause(self) -> bool:
        """Waits for a change, or for the polling interval. Returns true in the second case."""
        expired = False

        def expire() -> None:
            nonlocal expired
            expired, self._interval = True, min(self._interval * 2, POLL_SECONDS[1])
            self.wake()

        timer = self.code.loop.call_later(self._interval, expire)
        try:
            await self.code.changed.wait()
        finally:
            timer.cancel()
        return expired

    async def _sync(self, request: Json, local: Local | None = None) -> None:
        code = self.code
        request["from"], request["recorded"] = code.received, code.recorded
        if local:
            request["start"] = list(local)
        response = await self._host.sync(request, local or {})
        if response["status"] != "running":
            raise _Detached(response["status"])
        code.run, self._is_root = response["run"], response.get("is_root", False)
        code.open = set(response.get("open", ()))
        code.recorded = max(code.recorded, response["length"] + len(code.open))
        for entry in response.get("entries", ()):
            code.receive(entry)
        for claim in response.get("claims", ()):
            self._running.add(claim["step"])
            self._refusals = 0
        self._declined.update(id for id in local or () if id in code.inline)
        self._is_behind = code.received < response["length"]
