"""What `loop.time()` returns in a function.

A replay's clock only approximates the original one. The readings that can decide a branch are
therefore recorded along with the events: those of the function's own code, and the checks of
absolute deadlines. A relative timeout needs no record, and neither does a library's I/O.
"""

from __future__ import annotations

import math
import time
from types import FrameType
from typing import TYPE_CHECKING

from .versions import Since

if TYPE_CHECKING:
    from .execution import Execution

Run = list[int]
"""The Unix time of a reading in microseconds, and a count of readings one microsecond apart."""

RESOLUTION_MICROS = 1000
"""Readings within this time share a run, which keeps the record of a busy loop small."""

IDLE_RECORDS_MAX = 3
"""Code that keeps reading the clock without any result or timer must still be able to suspend."""

_DEADLINE_CHECKS = {
    ("asyncio.timeouts", "reschedule"),
    ("anyio._backends._asyncio", "_timeout"),
    ("async_timeout", "_reschedule"),
}
"""These expire a timeout without a timer if its deadline has passed."""

_CALL_AT = (f"{__package__}.interception", "call_at")

_ANYIO_READERS = {"current_time", "sleep_until"}
"""These read the clock for their caller."""


class Clock:
    def __init__(self) -> None:
        #: The Unix time at which the loop's clock was zero.
        self._epoch: float | None = None
        #: The run that can still grow, and its point in the journal.
        self._run: Run = []
        self._point = -1, -1
        self._records_left = IDLE_RECORDS_MAX
        self.begin_callback()

    def note_progress(self) -> None:
        self._records_left = IDLE_RECORDS_MAX

    def begin_callback(self) -> None:
        #: An unrecorded reading from which the next deadline is computed.
        self._start: float | None = None
        self._is_relative = False
        #: The latest reading of a library, which stays after a deadline check has used it.
        self._library_reading: float | None = None

    def since_reading(self, now: float) -> float:
        """Returns how much of a relative timeout has passed before its timer is set."""
        start = self._library_reading
        return now - start if self._is_relative and start is not None else 0.0

    def read(self, code: Execution, now: float, caller: FrameType) -> float:
        """`now` is the time of the loop."""
        name = caller.f_globals.get("__name__"), caller.f_code.co_name
        estimate = now + code.clock_offset
        if name == _CALL_AT:
            return estimate if self._is_relative else self._recorded(code, now)
        if name in _DEADLINE_CHECKS:
            start, self._start = self._start, None
            if start is not None:
                return start  # Even a stalled process then sets a timer.
            # anyio checks again when its timer fires.
            self._is_relative = bool(caller.f_back and caller.f_back.f_code.co_name == "_run")
        else:
            self._is_relative = _is_library(caller, code.definition.function)
            self._start = self._library_reading = estimate if self._is_relative else None
        return estimate if self._is_relative else self._recorded(code, now)

    def _recorded(self, code: Execution, now: float) -> float:
        if code.runtime < Since.NATIVE_EVENTS or code.is_frozen:
            return now + code.clock_offset
        if self._epoch is None:
            self._epoch = time.time() - now
        micros = code.replay.next_reading(code.seen)
        if micros is None:
            # The code has changed, or an earlier release has written the journal.
            is_past = code.replay.frontier and code.seen < code.replay.frontier[0]
            if is_past or (not self._records_left and code.seen not in code.events.unrecorded):
                return now + code.clock_offset
            if code.events.stores_starts:  # No earlier attempt has stored anything after it.
                code.skip_to(math.inf)
            micros = self._record(code, int((now + code.clock_offset + self._epoch) * 1e6) + 1)
        reading = micros / 1e6 - self._epoch
        if code.is_catching_up:
            code.clock_offset = max(code.clock_offset, reading - now)
        return reading

    def _record(self, code: Execution, micros: int) -> int:
        run, point = self._run, (code.seen, code.events_seen)
        runs = code.events.unrecorded_readings()
        if not runs:
            self._records_left = max(self._records_left - 1, 0)
        is_open = runs and runs[-1] is run and point == self._point
        if is_open and micros < run[0] + run[1] + RESOLUTION_MICROS:
            run[1] += 1
            return run[0] + run[1] - 1
        self._run, self._point = [max(micros, sum(run)), 1], point
        runs.append(self._run)
        return self._run[0]


def _is_library(frame: FrameType, function: object) -> bool:
    """Whether a frame belongs to asyncio, the SDK, or an installed package that is not the app."""
    while frame.f_code.co_name in _ANYIO_READERS and _package(frame) == "anyio" and frame.f_back:
        frame = frame.f_back
    package = _package(frame)
    if package == str(getattr(function, "__module__", "")).partition(".")[0]:
        return False
    return package in ("asyncio", "anyio", "standfast") or "-packages" in frame.f_code.co_filename


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
