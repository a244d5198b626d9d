"""Notices the application's threads and tasks that a stored stream leaves behind.

A stream cannot wait for work that the scheduler does not run. Such work may be checking it, if the
work began during the stream, or was waiting for input before the stream and is busy after it.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
import threading
import traceback
import weakref
from collections.abc import Iterable
from contextvars import ContextVar
from types import FrameType
from typing import Any

from .._agents.objects import is_application
from .._worker.state import current
from .waits import frames_of

_WAITS = ("asyncio.", "queue.", "threading.")
_RECORDER = "standfast._functions.events."
_HANDOFFS = (
    *_WAITS,
    _RECORDER,
    "concurrent.",
    "langchain_core.runnables.config.",
    "standfast._functions.execution.",
    "standfast._functions.interception.",
    "standfast._worker.handoffs.",
)


class Background:
    """The unfinished work that the application has started in a function, node or tool."""

    def __init__(self) -> None:
        self.tasks: set[asyncio.Task[Any]] = set()
        #: Each `Work`, and whether the scheduler tracks it. A cancelled job is only ever freed.
        self.threads: dict[weakref.ref[Any], bool] = {}


spawned = ContextVar[Background]("standfast.spawned")
"""Set in code that runs beside a function."""


def own_background() -> Background | None:
    return getattr(current.get(), "background", None) or spawned.get(None)


def note_thread(work: Any) -> None:
    """Remembers work that is being handed to a thread, unless a library is doing that."""
    if background := own_background():
        threads, is_tracked = background.threads, False
        for frame, _ in traceback.walk_stack(sys._getframe(1)):
            is_tracked |= _module(frame) == _RECORDER
            is_whole_task = frame.f_code is asyncio.Handle._run.__code__
            if is_whole_task or not _module(frame).startswith(_HANDOFFS):
                if is_whole_task or _is_application(frame):
                    threads[weakref.ref(work, threads.pop)] = is_tracked
                return


class Listeners:
    """Create it before a stream's first delta."""

    def __init__(self) -> None:
        self._background = background = own_background() or Background()
        self.tasks = list(filter(is_listening, background.tasks.copy()))
        self._threads = {it: _is_idle(it()) for it in background.threads.copy()}

    def overtaken(self) -> str | None:
        """Describes the work that the stream has started or woken, if any is still busy."""
        for key, is_tracked in self._background.threads.copy().items():
            if (work := key()) and not work.has_ended:
                is_new = key not in self._threads and not is_tracked
                if is_new or (self._threads.get(key) and not _is_idle(work)):
                    return "a thread that its reader started or woke"
        is_quiet = all(it.done() or is_idle_task(it) for it in self.tasks)
        return None if is_quiet else "an asyncio task that its reader woke"


def is_listening(task: asyncio.Task[Any]) -> bool:
    """Whether the application's own code awaits a queue, event or condition."""
    frame = _wait_of(filter(None, reversed(frames_of(task.get_coro()))))
    if frame and isinstance(inner := frame.f_locals.get("fut"), asyncio.Task):  # `wait_for`
        return getattr(inner.get_coro(), "__qualname__", "") in ("Queue.get", "Event.wait")
    return frame is not None and frame.f_code.co_name in ("get", "wait")


def is_idle_task(task: Any) -> bool:
    waiter = task._fut_waiter
    return waiter is not None and not asyncio.Future.done(waiter) and is_listening(task)


def _is_idle(work: Any) -> bool:
    """A thread that was notified is busy, although it may not have run yet."""
    top = work and sys._current_frames().get(work.thread)
    if not top or top.f_code is not threading.Condition.wait.__code__:
        return False
    is_own = _wait_of(frame for frame, _ in traceback.walk_stack(top)) is not None
    return is_own and top.f_locals.get("waiter") in top.f_locals["self"]._waiters


def _wait_of(stack: Iterable[FrameType]) -> FrameType | None:
    """Returns the innermost frame, which comes first, if it is a wait of the application."""
    frames = list(stack)
    caller = next(itertools.dropwhile(lambda it: _module(it).startswith(_WAITS), frames), None)
    is_own = not caller or (caller is not frames[0] and _is_application(caller))
    return frames[0] if frames and is_own else None


def _is_application(frame: FrameType) -> bool:
    return is_application(_module(frame))


def _module(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}."
