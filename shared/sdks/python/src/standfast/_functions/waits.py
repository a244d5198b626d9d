"""Finds out what the branches of an idle function are waiting for.

Calls, timers and other branches are known exactly. A socket or a lock that other code holds can
wake the function at any time, so it postpones a suspension or the report of a replay mismatch.
"""

from __future__ import annotations

import enum
import itertools
import weakref
from collections import defaultdict
from typing import Any

from .tasks import FunctionTask, OwnFuture

FUTURES_MAX = 64
"""How many arguments of one `gather` or `wait` are inspected, so that a fan-out stays linear."""


class Wait(enum.Enum):
    #: A call, or a thread whose end is recorded.
    CALL = enum.auto()
    #: A call that waits for a signal.
    SIGNAL = enum.auto()
    #: Other branches.
    JOIN = enum.auto()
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
        #: The locks, events and queues that the function has created, and the last of them.
        self.primitives: weakref.WeakSet[Any] = weakref.WeakSet()
        self.latest_primitive: Any = None
        self._waiters: defaultdict[Wait, set[object]] = defaultdict(set)
        self._touched: set[FunctionTask] = set()

    def touch(self, task: FunctionTask) -> None:
        """Called before a task continues."""
        task.next_wait, task.is_joining = None, False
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
            if found := wait_of(task):
                self.add(task, found)
        return self._waiters[kind]

    def give_up(self) -> None:
        """Treats the current waits for I/O as background work, until they end."""
        for kind in (Wait.IO, Wait.QUEUE, Wait.THREAD):
            self.of(kind).clear()

    def for_primitive(self, primitive: Any, if_shared: Wait) -> Wait:
        return Wait.OWN if primitive in self.primitives else if_shared


def wait_of(task: FunctionTask) -> Wait | None:
    """Returns `None` for a task that can continue."""
    if (future := getattr(task, "_fut_waiter", None)) is None:
        return None
    if known := task.enclosing_wait or task.next_wait:
        return known
    if isinstance(future, OwnFuture):
        return Wait.CALL
    return Wait.JOIN if task.is_joining or _is_own(future) else Wait.IO


def _is_own(future: Any) -> bool:
    """Whether a future stands only for calls and for tasks that are inspected themselves."""
    if isinstance(future, (OwnFuture, FunctionTask)):
        return True
    if children := getattr(future, "_children", None):  # It comes from `gather`.
        return are_own(children)
    callbacks = (callback for callback, _ in getattr(future, "_callbacks", None) or ())
    return any(getattr(it, "__qualname__", "").startswith("shield.") for it in callbacks)


def are_own(futures: Any) -> bool:
    return all(_is_own(f) or f.done() for f in itertools.islice(futures, FUTURES_MAX))
