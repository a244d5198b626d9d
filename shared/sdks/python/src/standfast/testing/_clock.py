"""The event loop of a test's worker. Its clock moves only when the run says so."""

from __future__ import annotations

import asyncio
import functools
import math
import selectors
import sys
import time
from typing import Any

from .._transport.loops import settle

if sys.platform == "win32":
    _Selector, _real_time = selectors.SelectSelector, time.monotonic
else:
    _Selector = selectors.PollSelector  # Unlike epoll, it is not shared with a forked child.
    # Tools that freeze time replace `time.monotonic`.
    _real_time = functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)

WAIT_SECONDS_MAX = 3600.0
"""A selector rejects timeouts of weeks."""


class _IdleSelector(_Selector):
    """Resolves `idle` instead of blocking."""

    idle: asyncio.Future[float | None] | None = None

    def select(self, timeout: float | None = None) -> Any:
        if not self.idle or self.idle.done():
            return super().select(timeout)
        if not (events := super().select(0)) and timeout != 0:
            settle(self.idle, timeout)
        return events


class VirtualLoop(asyncio.SelectorEventLoop):
    """The worker's timeouts and heartbeats use its timers. User code runs on another loop."""

    def __init__(self) -> None:
        self._idle_selector, self._seconds = _IdleSelector(), 0.0
        #: The real seconds that it has spent in `wait`.
        self.waited = 0.0
        super().__init__(self._idle_selector)

    def time(self) -> float:
        return self._seconds

    def skip(self, ms: int) -> None:
        self._seconds += ms / 1000 + 1e-6  # Rounding must not leave it just before a timer.

    async def idle(self) -> int | None:
        """Waits until no callback is ready. Returns the milliseconds until the next timer."""
        self._idle_selector.idle = self.create_future()
        seconds = await self._idle_selector.idle
        return None if seconds is None else max(math.ceil(seconds * 1000 - 0.01), 0)

    def wait(self, seconds: float) -> bool:
        """Blocks in real time until another thread posts a callback. Returns whether it blocked."""
        if seconds > 0:
            started = _real_time()
            self._idle_selector.select(min(seconds, WAIT_SECONDS_MAX))
            self.waited += _real_time() - started
        return seconds > 0
