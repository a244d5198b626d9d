"""Observes a function's asyncio tasks, to tell whether its code can still make progress.

Functions share the application's event loop, so that its clients and locks work in them. asyncio
has no public view of scheduled callbacks or awaited futures. This module alone reads the private
attributes, and has a slower fallback for loops without them.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import itertools
from types import FrameType
from typing import Any

from .._worker.state import current

TURNS_MAX = 1000
"""Code that is still runnable after this many loop iterations is polling with `sleep(0)`."""

BLIND_TURNS = 32
"""The iterations that code gets on a loop that hides its callbacks, such as uvloop."""

INSPECTED_TASKS_MAX = 64
"""Only the most recently active tasks are inspected, so that a wide fan-out stays linear."""

IO_SECONDS = 10.0
"""How long a non-durable wait, such as I/O, postpones a suspension or a replay mismatch."""

LOCK_SECONDS = 0.25
"""The same for a lock, event or queue, which usually waits for another branch's call."""

ORDER_SECONDS = 0.25
"""How long a non-durable wait postpones a result. After that, its task counts as background."""

# The garbage collector must not finalize a task: its `finally` blocks would run outside its
# context, where steps are plain functions.
_alive: set[asyncio.Task[Any]] = set()


class Activity:
    """The tasks that are created while `current` is this object."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.tasks: set[asyncio.Task[Any]] = set()
        #: The tasks that are not waiting for a call, as an ordered set.
        self.active: dict[asyncio.Task[Any], None] = {}
        #: The threads of a synchronous function take turns by holding this.
        self.turn = asyncio.Lock()
        #: Threads that wait for a call. Each explains one task that seems to wait for I/O.
        self.blocked_threads = 0
        self._background: set[asyncio.Task[Any]] = set()
        _track_tasks(self.loop)

    def adopt(self, task: asyncio.Task[Any]) -> None:
        _alive.add(task)
        self.tasks.add(task)
        self.active[task] = None
        task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[Any]) -> None:
        _alive.discard(task)
        self.tasks.discard(task)
        self.active.pop(task, None)
        self._background.discard(task)

    async def idle(self) -> None:
        """Lets the code run until all its branches wait."""
        ready, turns = getattr(self.loop, "_ready", None), 0
        while turns < (BLIND_TURNS if ready is None else TURNS_MAX):
            if self.turn.locked():
                async with self.turn:
                    turns = 0
            # The queue is copied because other threads append to it.
            elif ready is None or any(h._context.get(current) is self for h in ready.copy()):
                turns += 1
                await asyncio.sleep(0)
            else:
                return

    async def finish_short_waits(self) -> None:
        """Keeps the order of calls independent of how quickly results arrive."""
        deadline = self.loop.time() + ORDER_SECONDS
        while self.active:
            busy = {t for t in self._recent() if _patience(t) == IO_SECONDS} - self._background
            if len(busy) <= self.blocked_threads:
                return
            if self.loop.time() > deadline:
                self._background |= busy
                return
            await asyncio.sleep(0.001)
            await self.idle()

    def patience(self) -> float:
        """Returns how many seconds the code gets to continue without another result."""
        waits = sorted(map(_patience, self._recent()), reverse=True)
        return max(waits[self.blocked_threads :], default=0)

    def has_timer(self) -> bool:
        """Whether the code has set a timeout, which may end its wait for a lock or an event."""
        timers = getattr(self.loop, "_scheduled", ())
        return any(not t.cancelled() and t._context.get(current) is self for t in timers)

    def _recent(self) -> list[asyncio.Task[Any]]:
        return list(itertools.islice(reversed(self.active), INSPECTED_TASKS_MAX))


def _patience(task: asyncio.Task[Any]) -> float:
    if _is_branch(getattr(task, "_fut_waiter", None)):
        return 0
    if (frame := _innermost(task.get_coro())) is None:
        return IO_SECONDS
    match frame.f_globals.get("__name__"), frame.f_code.co_name:
        case "asyncio.locks" | "asyncio.queues", _:
            return LOCK_SECONDS
        case ("asyncio.taskgroups", _) | ("anyio._backends._asyncio", "__aexit__"):
            return 0
        case "asyncio.tasks", "_wait" if _are_branches(frame.f_locals.get("fs", ())):
            return 0
        case "asyncio.tasks", _ if _is_branch(frame.f_locals.get("fut")):
            return 0
    return IO_SECONDS


def _is_branch(future: Any) -> bool:
    """Whether a future stands only for tasks that are inspected themselves."""
    children = getattr(future, "_children", None)  # The arguments of `gather`.
    children = children or _shielded(future)
    return _are_branches(children) if children else future in _alive


def _shielded(future: Any) -> list[Any]:
    """Returns the argument of `asyncio.shield`, which only a callback of its result refers to."""
    callbacks = [callback for callback, _ in getattr(future, "_callbacks", None) or ()]
    own = (c for c in callbacks if getattr(c, "__qualname__", "").startswith("shield."))
    return [inner for c in own if (inner := inspect.getclosurevars(c).nonlocals.get("inner"))]


def _are_branches(futures: Any) -> bool:
    return all(f.done() or _is_branch(f) for f in itertools.islice(futures, INSPECTED_TASKS_MAX))


def _innermost(awaitable: Any) -> FrameType | None:
    """Returns the frame in which a coroutine is waiting."""
    frame = None
    while awaitable is not None:
        if inspect.iscoroutine(awaitable):
            frame, awaitable = awaitable.cr_frame, awaitable.cr_await
        elif inspect.isasyncgen(awaitable):
            frame, awaitable = awaitable.ag_frame, awaitable.ag_await
        else:  # The awaitable of `async for` has no attribute for its generator.
            awaitable = next(filter(inspect.isasyncgen, gc.get_referents(awaitable)), None)
    return frame


def _track_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Wraps the loop's task factory, once."""
    previous: Any = loop.get_task_factory()
    if getattr(previous, "__module__", None) == __name__:
        return

    def create(loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task: asyncio.Task[Any] = (
            previous(loop, coro, **options)
            if previous
            else asyncio.Task(coro, loop=loop, **options)
        )
        context = options.get("context")
        owner = current.get() if context is None else context.get(current)
        if isinstance(owner, Activity):
            owner.adopt(task)
        return task

    loop.set_task_factory(create)
