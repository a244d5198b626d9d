"""The time and the random numbers that a function's own code sees. Both follow from its journal."""

from __future__ import annotations

import contextlib
import copy
import hashlib
import os
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextvars import Context, ContextVar
from typing import Any

from .._worker.state import current
from ..errors import UsageError
from ..types import Json

POLL_READINGS = 1000
POLL_SECONDS = 10.0
"""Code that reads the same time this often, and for this long, is waiting for it to change."""


class Clock:
    """Moves when the code receives an entry or a timer fires. Each entry also reseeds it."""

    def __init__(self, started_at_ms: int, seed: str) -> None:
        #: The Unix time.
        self.micros = started_at_ms * 1000
        #: Serves the `random` module once the code has seeded that itself.
        self.generator: Any = None
        self.next_gauss: float | None = None
        #: Serves the functions of `numpy.random`, from their first use.
        self.numpy: Any = None
        self._seed = self._key = seed
        self._draws: Counter[str] = Counter()
        self._readings, self._first_read_at = 0, 0.0

    def deliver(self, entry: Json) -> None:
        at_ms = entry.get("at_ms", 0)
        self.reseed(f"{entry['step']} {at_ms}")
        self.advance(at_ms * 1000)

    def reseed(self, position: str) -> None:
        self._key, self._draws = f"{self._seed} {position}", Counter()
        self.next_gauss = self.next_gauss if self.generator else None

    def advance(self, micros: int) -> None:
        self.micros, self._readings = max(self.micros, micros), 0

    def after(self, seconds: float) -> int:
        """Returns the end of a delay. The extra microsecond outweighs the rounding of a float."""
        return self.micros + round(seconds * 1e6) + 1

    def read(self) -> int:
        if self._readings == 0:
            self._first_read_at = Context().run(time.monotonic)
        self._readings += 1
        if self._readings % POLL_READINGS == 0:
            if Context().run(time.monotonic) - self._first_read_at > POLL_SECONDS:
                raise UsageError(
                    "the task's code keeps reading the clock, which moves only with a result or a "
                    "timer; sleep between the readings, or move the loop into a step"
                )
        return self.micros

    def read_for_loop(self) -> int:
        """This and the next two methods differ only for an `OldClock`."""
        return self.read()

    def label(self, own: str, seen: int) -> str:
        return own

    def library(self) -> str:
        return ""

    def count(self, kind: str) -> int:
        """Returns how often this was called for `kind` since the last entry."""
        self._draws[kind] += 1
        return self._draws[kind] - 1

    def draw(self, kind: str, size: int) -> bytes:
        """Each kind has its own sequence, so that a library's sampling cannot shift a UUID."""
        return hashlib.shake_256(f"{self._key} {kind} {self.count(kind)}".encode()).digest(size)

    def fork(self) -> Clock:
        """Returns the clock of a thread, which must not see the entries that arrive as it runs."""
        own = copy.copy(self)
        own._seed = own._key = self.draw("thread", 16).hex()
        own._draws, own._readings, own.numpy = Counter(), 0, None
        return own


class _Released(Clock):
    """Serves discarded code, and the work that libraries have started in it for the process."""

    def read(self) -> int:
        return Context().run(time.time_ns) // 1000

    def draw(self, kind: str, size: int) -> bytes:
        return Context().run(os.urandom, size)


def released_clock() -> Clock:
    return _Released(0, "")


thread_clock: ContextVar[Clock | None] = ContextVar("standfast.thread_clock", default=None)

adapter_clock: ContextVar[Any] = ContextVar("standfast.adapter_clock", default=None)
"""The `Clock` of code that an adapter runs beside its `execution`, and that replays repeat."""


class _Thread(threading.local):
    """No context variable, because a finalizer may log while Python 3.11 is setting another one.

    Setting one there frees the context's table, and crashes the interpreter.
    """

    is_unrecorded = False


_thread = _Thread()


def task_clock() -> Clock | None:
    """Returns `None` unless the caller is a function's own code."""
    code: Any = current.get()
    if code is None or _thread.is_unrecorded:
        return None
    if code.is_scheduler:
        own = thread_clock.get()
    elif code.is_function and (beside := adapter_clock.get()):
        own, code = beside, beside.execution
    else:
        return None
    clock: Clock = code.clock
    return clock if isinstance(clock, _Released) else own or clock


@contextlib.contextmanager
def unrecorded() -> Iterator[None]:
    """Runs a block of a function's code with real time and randomness. It must not await."""
    outer, _thread.is_unrecorded = _thread.is_unrecorded, True
    try:
        yield
    finally:
        _thread.is_unrecorded = outer
