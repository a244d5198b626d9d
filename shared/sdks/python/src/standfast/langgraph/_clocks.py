"""Replays the time and random numbers of the graph code that every replay repeats.

That code runs beside the task, so it cannot use the task's clock, which moves with every entry.
Each run, node and `@task` has its own, which moves only when its code receives a result.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
from collections.abc import Awaitable, Callable, Generator, Iterator
from concurrent.futures import Future
from contextvars import ContextVar, copy_context
from typing import Any, TypeVar

from .._functions.clock import Clock, adapter_clock
from .._functions.execution import Execution

T = TypeVar("T")

_result_times: ContextVar[list[int] | None] = ContextVar("standfast.langgraph.times", default=None)
"""The times of the entries that the work of the enclosing `on_task` has received."""


class GraphClock(Clock):
    def __init__(self, execution: Execution, seed: str, micros: int) -> None:
        super().__init__(0, f"{seed} {micros}")
        self.execution, self.micros = execution, micros
        self._joins = 0
        # Parallel tools share one, and must never draw the same value.
        self._lock = threading.RLock()
        self._superstep: object = None
        self._superstep_start: tuple[str, int] | None = None
        self._nodes: dict[str, GraphClock] = {}

    def draw(self, kind: str, size: int) -> bytes:
        with self._lock:
            return super().draw(kind, size)

    def join(self, micros: int) -> None:
        """Moves on after a result. Parallel results leave the same state in any order."""
        with self._lock:
            self._joins += 1
            self.advance(micros)
            self.reseed(f"{self._joins} {self.micros}")

    def of_node(self, superstep: object, place: str) -> GraphClock:
        """All nodes start where their superstep did, even if a sibling has already finished."""
        with self._lock:
            if superstep != self._superstep or not self._superstep_start:
                self._superstep, self._nodes = superstep, {}
                self._superstep_start = f"{self._key} {superstep}", self.micros
            seed, micros = self._superstep_start
            new = GraphClock(self.execution, f"{seed} {place}", micros)
            return self._nodes.setdefault(place, new)  # A retry continues with its clock.

    def end_superstep(self) -> None:
        """LangGraph numbers a superstep alike before and after an interrupt."""
        self._superstep_start = None


def own_clock() -> GraphClock | None:
    clock: GraphClock | None = adapter_clock.get()
    return clock


@contextlib.contextmanager
def branch(clock: GraphClock | None) -> Iterator[None]:
    """Runs a block on another clock, which the caller's then joins."""
    token = adapter_clock.set(clock)
    try:
        yield
    finally:
        adapter_clock.reset(token)
        join(clock)


def join(other: GraphClock | None) -> None:
    """Moves the caller's clock to the end of a branch that it has waited for."""
    if other and (clock := own_clock()):
        clock.join(other.micros)


def note_result(micros: int) -> None:
    if (times := _result_times.get()) is not None:
        times.append(micros)


async def joining(work: Callable[[], Awaitable[T]]) -> T:
    """Moves the clock once for all of `work`, because a replay skips the calls of a node."""
    times: list[int] = []
    _result_times.set(times)
    try:
        return await work()
    finally:
        if times and (clock := own_clock()):
            clock.join(max(times))


def start_branch(start: Callable[[], Any]) -> Any:
    """Starts a `@task`. It ends at any time, so the clock moves when the code reads its result."""
    if not (clock := own_clock()):
        return start()
    own = GraphClock(clock.execution, clock.draw("branch", 16).hex(), clock.micros)
    context = copy_context()
    context.run(adapter_clock.set, own)
    future = context.run(start)
    observed = _Awaited() if isinstance(future, asyncio.Future) else _Blocking()
    observed.on_read = functools.cache(lambda: clock.join(own.micros))
    vars(asyncio.futures)["_chain_future"](future, observed)
    return observed


class _Blocking(Future[Any]):
    on_read: Callable[[], None]

    def result(self, timeout: float | None = None) -> Any:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        error = super().exception(timeout)
        self.on_read()
        return error


class _Awaited(asyncio.Future[Any]):
    on_read: Callable[[], None]

    def result(self) -> Any:
        if self.done():
            self.on_read()
        return super().result()

    def __await__(self) -> Generator[Any, None, Any]:
        return self.result() if self.done() else (yield from super().__await__())
