"""Decides how long an attempt waits for what its journal does not record, such as I/O.

This affects when a function is suspended or reported as changed, never which result a call gets.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import random
from typing import TYPE_CHECKING

from .events import SHORT_SECONDS, Timer
from .execution import Execution
from .waits import Wait

if TYPE_CHECKING:
    from .driver import Host

POLL_SECONDS = (0.02, 1.0)
"""The first and the longest interval between polls while the function cannot suspend."""

IO_SECONDS = 10.0
"""How long an unrecorded wait, such as I/O, postpones a suspension or a replay mismatch."""

LOCK_SECONDS = 1.0
"""How long a wait for a shared lock keeps its slot, or waits for a function that has none."""

RETRY_SECONDS = 120.0
"""How long unfinished code keeps its slot while one of its calls is retried."""

ORDER_SECONDS = 0.25
"""In a journal of version 1, how long such waits postpone a result, to keep the order of calls."""

_UNRECORDED = (Wait.IO, Wait.LOCK, Wait.QUEUE, Wait.THREAD)

_random = random.SystemRandom()

log = logging.getLogger("standfast")


class Restart(Exception):
    """The replay has to give up its locks and start again."""


class Pacing:
    def __init__(self, code: Execution, host: Host, restarts: int) -> None:
        self.code, self._host = code, host
        self.skips_time: bool = getattr(host, "skips_time", False)
        self._restarts = restarts
        self.progressed()

    @functools.cached_property
    def _restart_seconds(self) -> float:
        """How long a replay waits for a shared lock before it starts again."""
        return LOCK_SECONDS * (2 + _random.random()) * 2.0**self._restarts

    def quiet_seconds(self) -> float:
        return self.code.loop.time() - self._progressed_at

    @property
    def is_polling(self) -> bool:
        """Whether short sleeps have kept a waiting function in its slot for long enough."""
        return self.quiet_seconds() > IO_SECONDS and self.code.has_calls

    def progressed(self) -> None:
        self._progressed_at, self._interval = self.code.loop.time(), POLL_SECONDS[0]
        self._poll_at = self._progressed_at + self._interval

    async def pause(self) -> bool:
        """Waits for a change, or until the next poll. Returns true if that is due."""
        loop, changed = self.code.loop, self.code.changed
        timer = loop.call_at(self._poll_at, changed.set)
        try:
            await changed.wait()
        finally:
            timer.cancel()
        if loop.time() < self._poll_at:
            return False
        self._interval = min(self._interval * 2, POLL_SECONDS[1])
        self._poll_at = loop.time() + self._interval
        return True

    def is_waiting(self, patience: float | None) -> bool:
        """Whether something other than a call or a timer may soon wake the code."""
        code = self.code
        if code.waits.has(Wait.WORK):
            return True
        if code.is_spinning or code.waits.has(*_UNRECORDED):
            return patience is None or self.quiet_seconds() < patience
        return False

    @property
    def is_reacting(self) -> bool:
        """Whether a replay's work is busy with a result, which the next one must not overtake."""
        is_working = self.code.is_catching_up and self.code.waits.has(Wait.WORK)
        return is_working and self.quiet_seconds() < LOCK_SECONDS

    def _is_sleeping(self) -> bool:
        return self.code.waits.has(Wait.SLEEP) and self.quiet_seconds() < IO_SECONDS

    def may_continue(self) -> bool:
        """Whether the code should keep its slot, although none of its calls runs here."""
        code, events = self.code, self.code.events
        if code.returned:
            return False
        has_calls = any(not call.is_cancelled for call in code.calls.values())
        if not has_calls:
            if not (timer := events.earliest()) or events.has_timer_within(SHORT_SECONDS):
                return True
            # If it were evicted, I/O under a timeout would not continue before that has expired.
            return self.is_waiting(IO_SECONDS if timer.is_sleep else None)
        if self.is_waiting(LOCK_SECONDS if code.waits.has(Wait.LOCK) else IO_SECONDS):
            return True
        is_retrying = code.waits.has(Wait.RETRY) and not self.skips_time
        if is_retrying and self.quiet_seconds() < RETRY_SECONDS:
            return True
        if not events.is_durable:
            return self._is_sleeping() or (
                code.waits.has(Wait.OWN) and self.quiet_seconds() < ORDER_SECONDS
            )
        return (
            not self.skips_time and not self.is_polling and events.has_timer_within(SHORT_SECONDS)
        )

    def has_unwound(self) -> bool:
        code = self.code
        is_busy = self.is_waiting(IO_SECONDS) or self._is_sleeping()
        return not code.pending_calls() and not is_busy

    async def finish_short_waits(self) -> None:
        """Version 1 numbers calls in their order, which must not depend on the speed of results."""
        code, waits = self.code, self.code.waits
        deadline = code.loop.time() + ORDER_SECONDS
        while True:
            busy = (waits.of(Wait.IO) | waits.of(Wait.SLEEP)).difference(waits.slow)
            if len(busy) <= waits.blocked_threads:
                return
            if code.loop.time() > deadline:
                waits.slow.update(busy)
                return
            await asyncio.sleep(0.001)
            await code.idle()

    async def wait_for_code(self, *, is_stuck: bool = False) -> bool:
        """Waits for a replay to pass unrecorded waits. Returns false if it has none.

        `is_stuck` means that the alternative is a mismatch, so unrecorded events may happen too.
        """
        code, waits, quiet = self.code, self.code.waits, self.quiet_seconds()
        if code.returned or (code.cleanup and code.cleanup.ended and not code.cleanup.has_begun):
            return False
        is_waiting = self.is_waiting(IO_SECONDS if code.has_calls else None)
        self.release_locks()
        if waits.has(Wait.LOCK):
            is_waiting = True
            # Two replays can each hold a permit and need a second one for their next entry.
            if code.has_calls and code.is_catching_up and quiet > self._restart_seconds:
                raise Restart
        elif not is_waiting and quiet > IO_SECONDS:
            waits.give_up()
        if is_stuck:
            event = code.events.due()
            is_harmless = isinstance(event, Timer) and event.is_short_sleep
            if event and (is_harmless or not is_waiting) and (is_waiting or quiet < IO_SECONDS):
                code.events.fire(event)
                return True
            is_waiting |= code.events.has_timer_within(IO_SECONDS - quiet)
            is_waiting |= quiet < ORDER_SECONDS and waits.has(Wait.OWN)
        if is_waiting:
            await self.pause()
        return is_waiting

    def release_locks(self) -> None:
        """A suspended function may hold what the code waits for, and be unable to resume."""
        code = self.code
        is_full: bool = getattr(self._host, "is_full", False)
        is_overdue = self.quiet_seconds() > (LOCK_SECONDS if is_full else IO_SECONDS)
        is_locked = code.waits.has(Wait.LOCK) or (is_full and code.waits.has(Wait.QUEUE))
        if is_locked and (is_overdue or code.events.wakes > 1):
            if self._host.cache.release_locks(threads_only=False):
                log.info(
                    "task %s is waiting for a lock, so the suspended tasks give up theirs until "
                    "they resume; to limit a step across tasks, use @app.step(concurrency=…)",
                    code.attempt.claim["task"],
                )
        elif is_overdue and code.waits.has(Wait.THREAD):  # It may be in `threading.Lock`.
            self._host.cache.release_locks(threads_only=True)
