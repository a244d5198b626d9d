"""Finds out whether an idle function waits for something that its journal does not record.

Calls, timers and other branches are known exactly. A socket or a lock that other code holds can
wake the function at any time, so it postpones a suspension or the report of a replay mismatch.
"""

from __future__ import annotations

import enum
import gc
import inspect
import itertools
import weakref
from collections import defaultdict
from types import FrameType
from typing import Any

from .tasks import FunctionTask, OwnFuture

FUTURES_MAX = 64
"""How many arguments of one `gather` or `wait` are inspected, so that a fan-out stays linear."""

_PRIMITIVE_MODULES = ("asyncio.locks", "asyncio.queues")
_ANYIO = "anyio._backends._asyncio"


class Wait(enum.Enum):
    #: A lock, event or queue that the function created. Another branch normally ends the wait.
    OWN = enum.auto()
    #: `asyncio.sleep`.
    SLEEP = enum.auto()
    #: A lock or semaphore that the function shares with other code.
    LOCK = enum.auto()
    #: A shared queue, which may be a pool of connections or a source of background work.
    QUEUE = enum.auto()
    #: A socket, a thread or anything unknown.
    IO = enum.auto()
    #: A thread of a synchronous function that has made no call for a while.
    THREAD = enum.auto()
    #: Code that an adapter runs on the function's behalf. A suspension could repeat it.
    WORK = enum.auto()
    #: Such code, from its start until its result is recorded. A replay would repeat it.
    UNFINISHED = enum.auto()
    #: The delay before the next attempt of a call that unfinished code has made.
    RETRY = enum.auto()


class Waits:
    """The waits of one function. A task is inspected only if it has run since the last time."""

    def __init__(self) -> None:
        #: Threads that wait for a call. Each explains one wait for a thread.
        self.blocked_threads = 0
        #: The waiters that no longer postpone a result in a journal of version 1.
        self.slow: weakref.WeakSet[object] = weakref.WeakSet()
        self.primitives: weakref.WeakSet[Any] = weakref.WeakSet()
        self._waiters: defaultdict[Wait, set[object]] = defaultdict(set)
        self._touched: set[FunctionTask] = set()

    def touch(self, task: FunctionTask) -> None:
        self._touched.add(task)

    def add(self, waiter: object, kind: Wait) -> None:
        self._waiters[kind].add(waiter)

    def forget(self, waiter: Any) -> None:
        self._touched.discard(waiter)
        for waiters in self._waiters.values():
            waiters.discard(waiter)

    def has(self, *kinds: Wait) -> bool:
        return any(len(self.of(k)) > (self.blocked_threads if k is Wait.IO else 0) for k in kinds)

    def of(self, kind: Wait) -> set[object]:
        while self._touched:
            task = self._touched.pop()
            self.forget(task)
            if found := self._inspect(task):
                self.add(task, found)
        return self._waiters[kind]

    def give_up(self) -> None:
        """Treats the current waits for I/O as background work, until they end."""
        for kind in (Wait.IO, Wait.QUEUE, Wait.THREAD):
            self.of(kind).clear()

    def _inspect(self, task: FunctionTask) -> Wait | None:
        future = getattr(task, "_fut_waiter", None)
        if future is None or _is_own(future):
            return None
        *_, caller, frame = None, None, *frames_of(task.get_coro())
        if frame is None:
            return Wait.IO
        module, name = _place(frame)
        if module in _PRIMITIVE_MODULES or (module == _ANYIO and name.startswith("acquire")):
            return self._primitive(frame.f_locals.get("self"), name, caller)
        match module, name:
            case ("asyncio.taskgroups", _) | ("anyio._backends._asyncio", "__aexit__"):
                return None
            case "asyncio.tasks", "sleep":
                return Wait.SLEEP
            case "asyncio.tasks", "_wait" if _are_own(frame.f_locals.get("fs", ())):
                return None
            case "asyncio.tasks", _ if _is_own(frame.f_locals.get("fut")):
                return None
        return Wait.IO

    def _primitive(self, primitive: Any, method: str, caller: FrameType | None) -> Wait | None:
        match caller and _place(caller):
            case "asyncio.tasks", _:  # The queue of `as_completed`.
                return None
            case "anyio._backends._asyncio", "receive" | "send":  # A socket.
                return Wait.IO
        if primitive in self.primitives:
            return Wait.OWN
        if method.startswith("acquire"):
            return Wait.LOCK
        return Wait.IO if method == "wait" else Wait.QUEUE


def _place(frame: FrameType) -> tuple[str, str]:
    return frame.f_globals.get("__name__", ""), frame.f_code.co_name


def _is_own(future: Any) -> bool:
    """Whether a future stands only for calls and for tasks that are inspected themselves."""
    if isinstance(future, (OwnFuture, FunctionTask)):
        return True
    children = getattr(future, "_children", None) or _shielded(future)  # `gather` has children.
    return bool(children) and _are_own(children)


def _are_own(futures: Any) -> bool:
    return all(_is_own(f) or f.done() for f in itertools.islice(futures, FUTURES_MAX))


def _shielded(future: Any) -> list[Any]:
    """Returns the argument of `asyncio.shield`, which only a callback of its result refers to."""
    callbacks = [callback for callback, _ in getattr(future, "_callbacks", None) or ()]
    own = (c for c in callbacks if getattr(c, "__qualname__", "").startswith("shield."))
    return [inner for c in own if (inner := inspect.getclosurevars(c).nonlocals.get("inner"))]


def frames_of(awaitable: Any) -> list[FrameType | None]:
    """Returns the frames in which a coroutine is waiting, the innermost last."""
    frames = []
    while awaitable is not None:
        if inspect.iscoroutine(awaitable):
            frames.append(awaitable.cr_frame)
            awaitable = awaitable.cr_await
        elif inspect.isasyncgen(awaitable):
            frames.append(awaitable.ag_frame)
            awaitable = awaitable.ag_await
        else:  # The awaitable of `async for` has no attribute for its generator.
            awaitable = next(filter(inspect.isasyncgen, gc.get_referents(awaitable)), None)
    return frames
