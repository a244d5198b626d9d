"""Runs one function's asyncio callbacks from a queue of its own, on the application's event loop.

The loop stays the same object, so the application's clients and locks work in a function. Its
scheduling methods are wrapped to divert whatever belongs to a function, which the context of a
callback tells. The function is idle exactly when its queue is empty.
"""

from __future__ import annotations

import asyncio
import contextvars
from abc import ABC, abstractmethod
from collections import deque
from typing import Any, Protocol

from .background import Background
from .clock import Clock
from .interception import intercept
from .origins import Origin, origin
from .streams import Stream, note_task, pass_causes
from .tasks import FunctionTask
from .waits import Waits

TURNS_MAX = 1000
"""Code that is still runnable after this many turns polls with `sleep(0)`. It counts as idle."""

TURNS_PER_ITERATION = 16
"""How many turns a function gets before the rest of the application has one."""

# The garbage collector must not finalize a task: its `finally` blocks would run outside its
# context, where steps are plain functions.
_alive: dict[int, FunctionTask] = {}


class Observer(Protocol):
    """Is notified around the function's code, to tell its actions from those of inline steps."""

    def before_code(self) -> None: ...

    def after_code(self) -> None: ...


class Scheduler(ABC):
    """Owns the callbacks and tasks that are created while `current` is this object."""

    is_scheduler = True

    def __init__(self, seed: int) -> None:
        self.loop = asyncio.get_running_loop()
        #: The unfinished tasks, in the order of their creation.
        self.tasks: dict[FunctionTask, None] = {}
        self.waits = Waits()
        self.observers: list[Observer] = []
        #: Set when the driver has something to do.
        self.changed = asyncio.Event()
        #: For callbacks that act on the function from outside.
        self.outside = contextvars.Context()
        #: How far the function's `loop.time()` is ahead of the loop's. Negative during a replay.
        self.clock_offset = 0.0
        self.clock = Clock()
        #: The model streams that are waiting to hand over their next delta.
        self.streams: dict[Stream, asyncio.Future[None]] = {}
        self.streams_begun = 0
        self.background = Background()
        self._seed = seed
        self._ready: deque[tuple[asyncio.Handle, object]] = deque()
        self._is_scheduled = self._is_paused = False
        self._turns = 0
        intercept(self.loop)

    @abstractmethod
    def call_later(
        self, delay: float, callback: Any, args: Any, context: contextvars.Context | None
    ) -> Any:
        """Returns the handle of a timer, or `None` to leave it to the loop."""

    @abstractmethod
    def run_in_executor(self, submit: Any, executor: Any, function: Any, args: Any) -> Any:
        """Returns the future of a job. `submit` is the loop's own method."""

    @abstractmethod
    def note_error(self, error: BaseException) -> None:
        """Learns of an exception that has ended a task."""

    @abstractmethod
    def advance_stream(self) -> None:
        """Lets one of `streams` continue, if any can."""

    def call_soon(
        self, callback: Any, args: Any, context: contextvars.Context | None
    ) -> asyncio.Handle:
        owner = getattr(callback, "__self__", None)
        if self.streams_begun and context is not None:
            pass_causes(context, owner)
        handle = asyncio.Handle(callback, args, self.loop, context)
        self._ready.append((handle, owner))
        self._schedule()
        return handle

    def create_task(
        self, coroutine: Any, name: str | None, context: contextvars.Context | None
    ) -> FunctionTask:
        parent = origin.get() if context is None else context.get(origin)
        task = FunctionTask(coroutine, self.loop, name, context, Origin.of(parent, coroutine))
        task.use_hash(self._seed)
        note_task(task)
        _alive[id(task)], self.tasks[task] = task, None
        asyncio.Task.add_done_callback(task, self._forget, context=task.context)
        return task

    def _forget(self, task: Any) -> None:
        del _alive[id(task)], self.tasks[task]
        self.waits.forget(task)
        task.ended()
        if error := getattr(task, "_exception", None):  # `exception()` would mark it as retrieved.
            self.note_error(error)

    @property
    def is_spinning(self) -> bool:
        return self._turns >= TURNS_MAX

    async def idle(self) -> None:
        """Lets the code run until all its branches wait."""
        while self._is_paused or (self._ready and not self.is_spinning):
            self.changed.clear()
            await self.changed.wait()

    def expect_activity(self) -> None:
        """Resets the turn limit, so that code that polls can react to a result."""
        self._turns = 0

    def pause(self) -> None:
        """Holds callbacks back while one of the function's threads runs in their place."""
        self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self.loop.call_soon(self._run, context=self.outside)

    def _run(self) -> None:
        was_spinning = self.is_spinning
        try:
            for observer in self.observers:
                observer.before_code()
            for _ in range(TURNS_PER_ITERATION):
                if self._is_paused or not self._ready:
                    break
                self._turn()
                if self.streams and not self._is_paused and (not self._ready or self.is_spinning):
                    self.advance_stream()
            for observer in self.observers:
                observer.after_code()
        finally:
            self._is_scheduled = False
            if not self._ready:
                self._turns = 0
            elif not self._is_paused:
                self._schedule()
            if not self._is_paused and (not self._ready or self.is_spinning != was_spinning):
                self.changed.set()

    def _turn(self) -> None:
        self._turns += 1
        for _ in range(len(self._ready)):
            handle, owner = self._ready.popleft()
            if not handle.cancelled():
                if type(owner) is FunctionTask:
                    self.waits.touch(owner)
                self.clock.begin_callback()
                handle._run()
            if self._is_paused:
                return
