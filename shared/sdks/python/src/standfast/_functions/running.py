"""Connects a function's driver to the server. Runs on the worker's own event loop."""

from __future__ import annotations

import asyncio
import functools
import itertools
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from .._codec.encoding import copy_encoded
from .._handlers import Handler
from .._running import RunningAttempt
from .._transport.loops import settle
from .._transport.retries import backoff
from .._transport.session import RESPONSE_SECONDS
from .._worker.link import Link
from .._worker.outcomes import report_answer
from ..errors import ApiError, Permanent, StandfastError
from ..types import Json
from .cache import Cache
from .driver import LOCAL_CALLS_MAX, Driver, Local

StartCall = Callable[[Handler, Json, Callable[[Json], None]], None]
"""Runs a claim without a slot. The callback receives the response to its completion."""

WAKE_TRIES = 20
"""If the server is unavailable for longer, the function waits until one of its calls settles."""

_PROGRESS = {"type": "progress", "details": True}


class Sync(NamedTuple):
    """A request and its retries."""

    request: Json
    local: Local
    future: asyncio.Future[Json]
    delays: Iterator[float]
    requested_at: float


class RunningFunction(RunningAttempt):
    """A function's attempt. It keeps its slot until its local calls have ended."""

    _SILENCE = "the task's own code exceeded its `timeout`; raise it, or move slow work into steps"

    def __init__(
        self,
        link: Link,
        handlers: Mapping[str, Handler],
        claim: Json,
        on_end: Callable[[], None],
        cache: Cache,
        start_call: StartCall,
    ) -> None:
        super().__init__(link, handlers[claim["handler"]], claim, on_end)
        self.cache, self.handlers = cache, handlers
        self.is_draining = False
        self.driver: Driver | None = None
        self._start_call = start_call
        #: The running calls, and how many of the worker's other slots they use.
        self._calls = self._borrowed = 0
        self._has_woken = False

    @property
    def is_full(self) -> bool:
        return self._link.slots.free <= 0

    @property
    def free_slots(self) -> int:
        return self._link.slots.free

    def sync(self, request: Json, local: Local) -> asyncio.Future[Json]:
        """Called on the application's event loop."""
        future: asyncio.Future[Json] = asyncio.get_running_loop().create_future()
        self.mailbox.post(self._sync, request, local, future)
        return future

    def hand_back(self) -> None:
        """Called on the application's event loop."""
        self.mailbox.post(self.handle, {"type": "force_shutdown"})

    def wake(self) -> None:
        """Makes the function ready again after this attempt has suspended it."""
        if not self._has_woken:
            self._has_woken = True
            self.mailbox.post(lambda: self._tasks.spawn(self._request_wake()))

    async def _request_wake(self) -> None:
        self._prefers_http = True  # The socket's session has forgotten the attempt.
        for delay in itertools.islice(backoff(), WAKE_TRIES):
            try:
                await self._post("sync", {"from": 0, "wake": True})
                return
            except StandfastError as error:
                if report_answer(error) != "unreachable":  # It is awake already.
                    return
            await asyncio.sleep(delay)

    def handle(self, event: Json) -> None:
        if event["type"] == "shutdown":
            self.is_draining = True
            if driver := self.driver:
                self._link.executor.mailbox.post(driver.wake)
        elif self._calls and event is not _PROGRESS:
            self._progressed()
        super().handle(event)

    def _progressed(self) -> None:
        self._progress = self._progress or "running calls"
        self.handle(_PROGRESS)

    def _sync(self, request: Json, local: Local, future: asyncio.Future[Json]) -> None:
        sync = Sync(request, local, future, backoff(longest=2.0), self._now_ms())
        if self._log and request.get("suspend"):
            self._tasks.spawn(self._log.flush()).add_done_callback(lambda _: self._send(sync))
        else:
            # A replay does not repeat the lines that precede a stored call.
            if self._log and request.get("calls"):
                self._log.hurry()
            self._send(sync)

    def _send(self, sync: Sync) -> None:
        if not self._machine.is_over and not self.cancelled:
            reply = functools.partial(self._received, sync)
            self._request("sync", sync.request, RESPONSE_SECONDS, reply)

    def _received(self, sync: Sync, response: Json | StandfastError) -> None:
        if not isinstance(response, StandfastError):
            self._prefers_http = False
            self._synced(response, sync.local, sync.requested_at)
            self._respond(sync, response)
        elif (answer := report_answer(response)) == "unreachable":
            self._prefers_http = True
            delay = response.retry_after if isinstance(response, ApiError) else None
            self.mailbox.loop.call_later(delay or next(sync.delays), self._send, sync)
        elif answer == "fenced":
            self._received(sync, {"status": "ended"})
        elif answer == "refused":
            self._respond(sync, Permanent(f"the server rejected a call: {response}"))
        else:
            self._respond(sync, response)

    def _respond(self, sync: Sync, response: Json | StandfastError) -> None:
        self._link.executor.mailbox.post(settle, sync.future, response)

    def _synced(self, response: Json, local: Local, requested_at: float) -> None:
        for claim in response.get("claims", ()):
            handler, args = local[claim["step"]]
            if claim.get("input") is None:
                claim["input"] = copy_encoded(args)  # The step may change it.
            claim["requested_at_ms"] = requested_at
            if self.is_sensitive:
                claim["sensitive"] = True
            self._calls += 1
            if self._calls > LOCAL_CALLS_MAX:
                self._borrowed += 1
                self._link.slots.used += 1
            self._start_call(handler, claim, functools.partial(self._call_ended, claim["step"]))
        if response["status"] == "running":
            if response.get("entries"):
                self._progressed()
        elif not self._machine.is_over:
            self._machine.is_over = True  # The server has ended the attempt and needs no report.
            self._end()

    def _call_ended(self, id: str, response: Json) -> None:
        self._calls -= 1
        if self._borrowed:
            self._borrowed -= 1
            self._link.release_slot()
        self._progressed()
        if self._machine.is_over:
            self._release_slot()
        elif driver := self.driver:
            self._link.executor.mailbox.post(driver.call_ended, id, response)

    def _release_slot(self, *, credited: bool = False) -> bool:
        return not self._calls and super()._release_slot(credited=credited)
