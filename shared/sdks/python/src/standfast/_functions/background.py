"""Notices the application's threads and tasks that a stored stream leaves behind.

A stream cannot wait for work that the scheduler does not run. Such work may be checking it, if the
work began during the stream, or if its variables or position have changed and it is not waiting for
further input afterwards.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import functools
import itertools
import queue
import sys
import threading
import traceback
import weakref
from collections import deque
from collections.abc import Iterable
from contextvars import ContextVar
from types import FrameType
from typing import Any

from .._agents.objects import has_parts, is_application, parts_of
from .._worker.stacks import current_frames
from .._worker.state import current
from .waits import frames_of

FIELDS_MAX = 100
"""Only the size of a larger dictionary is compared."""

_SIZED = (list, dict, set, deque, bytearray)
_SHARED = (*_SIZED, str, queue.Queue, queue.SimpleQueue, threading.Event, concurrent.futures.Future)
_QUEUES = (queue.Queue, queue.SimpleQueue, asyncio.Queue)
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

    def __init__(self, function: Any = None) -> None:
        #: The function of the task.
        self.function = function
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


class _Earlier:
    """A task or thread that was running before the stream, whatever it waits with."""

    def __init__(self, runner: asyncio.Task[Any] | int) -> None:
        self._runner = runner
        stack = self._stack()
        self._frames = list(filter(_is_application, stack))
        self._position = [it.f_lasti for it in self._frames]
        self._state = [outline(it) for it in self.variables()]

    def _stack(self) -> list[FrameType]:
        if not isinstance(self._runner, int):
            return list(filter(None, reversed(frames_of(self._runner.get_coro()))))
        top = current_frames().get(self._runner)
        return [frame for frame, _ in traceback.walk_stack(top)] if top else []

    def variables(self) -> list[Any]:
        """Returns the values that its functions name, including attributes."""
        found = []
        for frame in self._frames:
            names = frame.f_code.co_names
            values = [*frame.f_locals.copy().values(), *map(frame.f_globals.get, names)]
            holders = (it for it in values if has_parts(it) and not issubclass(type(it), _SIZED))
            found += [*values, *(v for it in holders for v in map(parts_of(it)[0].get, names))]
        return found

    def is_behind(self) -> bool:
        stack, values = self._stack(), self.variables()
        if not any(it in stack for it in self._frames):
            return False
        if stack[0].f_code is threading.Condition.wait.__code__ and _wait_of(stack):
            wait = stack[0].f_locals
            if wait.get("waiter") not in wait["self"]._waiters:
                return True  # It was notified, but has not run yet.
            if wait["timeout"] is None or _module(stack[1]) == "queue.":
                return False
        if [it.f_lasti for it in self._frames] != self._position:
            return True
        # The wait of a `SimpleQueue` has no frame.
        if queues := [it for it in values if type(it) is queue.SimpleQueue]:
            return not all(it.empty() for it in queues)
        return [outline(it) for it in values] != self._state


def outline(value: Any) -> Any:
    """Changes when a value is replaced, grows or is signalled."""
    kind = type(value)
    if issubclass(kind, _SIZED):
        is_record = kind is dict and len(value) <= FIELDS_MAX
        return id(value), len(value), is_record and [*map(id, value.copy().values())]
    if issubclass(kind, _QUEUES):
        return value.qsize()
    if issubclass(kind, (threading.Event, asyncio.Event)):
        return value.is_set()
    if kind in (asyncio.Future, concurrent.futures.Future):
        return value.done()
    return value if kind in (int, str) else id(value)


class Listeners:
    """Create it before a stream's first delta."""

    def __init__(self) -> None:
        self._background = background = own_background() or Background()
        listening: Any = filter(is_listening, background.tasks.copy())
        #: The future that each task is waiting for.
        self.tasks = {it: it._fut_waiter for it in listening}
        tasks = [*background.tasks.copy(), *getattr(current.get(), "tasks", ())]
        self._pollers = [_Earlier(it) for it in tasks if _is_sleeping(it)]
        self._threads = {
            key: _Earlier(work.thread or 0) for key in background.threads.copy() if (work := key())
        }
        self._outsiders = [_Earlier(it) for it in _outside_threads()]
        self._outlets = [(it, it.qsize()) for it in _shared_queues(background.function)]

    def overtaken(self) -> str | None:
        """Describes the work that the stream has started or woken, if any is still busy."""
        for key, is_tracked in self._background.threads.copy().items():
            if (work := key()) and not work.has_ended and work.thread != threading.get_ident():
                if self._threads[key].is_behind() if key in self._threads else not is_tracked:
                    return "a thread that its reader started or woke"
        if any(it.is_behind() and self._is_related(it) for it in self._outsiders):
            return "a thread that shares a variable with the task"
        if any(it.qsize() > size for it, size in self._outlets):
            return "the reader of a queue outside the task"
        if any(it.is_behind() for it in self._pollers):
            return "an asyncio task that polls"
        woken = (it for it, waiter in self.tasks.items() if not waiter or waiter.done())
        is_quiet = all(it.done() or is_idle_task(it) for it in woken)
        return None if is_quiet else "an asyncio task that its reader woke"

    def _is_related(self, thread: _Earlier) -> bool:
        shared = {id(it) for it in thread.variables() if issubclass(type(it), _SHARED) and it != ""}
        return not shared.isdisjoint(map(id, _named_values(self._background.function)))


def _named_values(function: Any) -> list[Any]:
    from .._agents.references import references  # It imports the scheduler.

    return [value for _, value in references([function])]


@functools.lru_cache(maxsize=256)
def _shared_queues(function: Any) -> list[Any]:
    """Returns the worker's queues that a task names. Any thread or event loop may read them."""
    return [it for it in _named_values(function) if issubclass(type(it), _QUEUES)]


def _outside_threads() -> set[int]:
    """Returns the threads that work for no task. The main thread usually runs the worker."""
    from .._worker.handoffs import working  # It imports this module.

    threads = (it for it in threading.enumerate() if not it.name.startswith("standfast"))
    own = {threading.get_ident(), threading.main_thread().ident, *working.copy()}
    return {it.ident for it in threads if it.ident and it.ident not in own}


def _is_sleeping(task: Any) -> bool:
    """Whether the application's own code sleeps. With `sleep(0)`, it keeps up with a stream."""
    code, is_own = task.get_coro(), False
    while task._fut_waiter is not None and (frame := getattr(code, "cr_frame", None)):
        call = frame.f_locals["call"] if code.__qualname__ == "Execution.perform" else None
        if is_own and (call.name if call else frame.f_code.co_name) == "sleep":
            return True
        if not ((is_own := _is_application(frame)) or _module(frame).startswith("standfast.")):
            break  # A fan-out has many tasks that are deep inside a library.
        code = code.cr_await
    return False


def is_listening(task: Any) -> bool:
    """Whether the application's own code awaits a queue, event, condition or plain future."""
    frames = list(filter(None, reversed(frames_of(task.get_coro()))))
    if frames and _is_application(frames[0]):
        return type(task._fut_waiter) is asyncio.Future
    frame = _wait_of(frames)
    if frame and isinstance(inner := frame.f_locals.get("fut"), asyncio.Task):  # `wait_for`
        return getattr(inner.get_coro(), "__qualname__", "") in ("Queue.get", "Event.wait")
    return frame is not None and frame.f_code.co_name in ("get", "wait", "wait_for")


def is_idle_task(task: Any) -> bool:
    """A plain future does not count, because it may stand for the check itself."""
    waiter, frames = task._fut_waiter, frames_of(task.get_coro())
    if waiter is None or asyncio.Future.done(waiter) or not is_listening(task):
        return False
    return not (frames[-1] and _is_application(frames[-1]))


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
