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

from .._transport.loops import settle
from .interception import intercept
from .origins import Origin, origin
from .random_hooks import cover_randomness
from .tasks import FunctionTask, coroutine_name
from .time_hooks import cover_time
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
        #: The callback that is running.
        self.callback: Any = None
        #: The length of the journal up to the last entry of one of the code's own calls.
        self.last_result = 0
        #: Resolved, one at a time, when nothing else can run.
        self.when_idle: deque[asyncio.Future[None]] = deque()
        self._seed = seed
        self._ready: deque[tuple[asyncio.Handle, Any]] = deque()
        self._is_scheduled = self._is_paused = False
        self._turns = 0
        cover_time()
        cover_randomness()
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
    def branch_kind(self, name: str) -> str:
        """Returns the counter of the branches whose coroutines have a name."""

    def call_soon(
        self, callback: Any, args: Any, context: contextvars.Context | None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self.loop, context)
        self._ready.append((handle, callback))
        self._schedule()
        return handle

    def create_task(
        self, coroutine: Any, name: str | None, context: contextvars.Context | None
    ) -> FunctionTask:
        parent = origin.get() if context is None else context.get(origin)
        own = parent.branch(self.branch_kind(coroutine_name(coroutine))) if parent else Origin("")
        task = FunctionTask(coroutine, self.loop, name, context, own)
        task.use_hash(self._seed)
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

    @property
    def _has_settled(self) -> bool:
        return not self._ready or self.is_spinning

    async def idle(self) -> None:
        """Lets the code run until all its branches wait."""
        while self._is_paused or not self._has_settled:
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
                while self.when_idle and not self._is_paused and self._has_settled:
                    self.expect_activity()
                    settle(self.when_idle.popleft(), None)
            for observer in self.observers:
                observer.after_code()
        finally:
            self._is_scheduled, self.callback = False, None
            if not self._ready:
                self._turns = 0
            elif not self._is_paused:
                self._schedule()
            if not self._is_paused and (not self._ready or self.is_spinning != was_spinning):
                self.changed.set()

    def _turn(self) -> None:
        self._turns += 1
        for _ in range(len(self._ready)):
            handle, self.callback = self._ready.popleft()
            if not handle.cancelled():
                if type(task := getattr(self.callback, "__self__", None)) is FunctionTask:
                    task.last_result = self.last_result
                    self.waits.touch(task)
                handle._run()
            if self._is_paused:
                return
