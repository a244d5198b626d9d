"""The changes to asyncio and anyio that the scheduler needs. They affect only functions."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import importlib
import sys
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

from .._worker.state import current
from .clock import Clock, adapter_clock, task_clock
from .tasks import FunctionTask, Gather, current_branch
from .waits import Wait, are_own

if TYPE_CHECKING:
    from .execution import Execution

_PRIMITIVES: dict[type, Wait] = {
    asyncio.Lock: Wait.LOCK,
    asyncio.Semaphore: Wait.LOCK,
    asyncio.Event: Wait.IO,
    asyncio.Condition: Wait.IO,
    asyncio.Queue: Wait.QUEUE,
}
"""What a wait for each means if the function shares it with other code."""


def intercept(loop: asyncio.AbstractEventLoop) -> None:
    """Diverts what a function asks of a loop to that function's scheduler. Idempotent."""
    if getattr(loop.call_soon, "__module__", None) != __name__:
        _wrap_loop(loop)
    _wrap_asyncio()
    if "anyio" in sys.modules:
        _wrap_anyio()


def _owner() -> Execution | None:
    owner: Any = current.get()
    return owner if getattr(owner, "is_scheduler", False) else None


@functools.cache
def _wrap_asyncio() -> None:
    # `as_completed` and `wait` start coroutines in the order of a set, which is that of their
    # addresses. Shadowing the built-in in their module also reaches names that were imported early.
    vars(asyncio.tasks)["set"] = _set
    for kind, wait in _PRIMITIVES.items():
        _track_instances(kind)
        _track_waits(kind, wait)
    _name_wait(
        asyncio.tasks, "_wait", lambda _, futures: Wait.JOIN if are_own(futures) else Wait.IO
    )
    if sys.version_info >= (3, 11):
        _name_wait(asyncio.TaskGroup, "__aexit__", lambda *_: Wait.JOIN)
    _track_gathering(vars(asyncio.tasks)["_GatheringFuture"])


@functools.cache
def _wrap_anyio() -> None:
    def lock(code: Execution, primitive: Any) -> Wait:
        return code.waits.for_primitive(primitive, Wait.LOCK)

    with contextlib.suppress(ImportError, AttributeError):  # Its waits then count as I/O.
        module = importlib.import_module("anyio._backends._asyncio")
        for kind in (module.Lock, module.Semaphore, module.CapacityLimiter):
            _track_instances(kind)
            _name_wait(kind, "acquire", lock)
        _name_wait(module.TaskGroup, "__aexit__", lambda *_: Wait.JOIN)
        for name in ("receive", "send"):  # These wait for an event that the function has created.
            _name_wait(module.SocketStream, name, lambda *_: Wait.IO)
        run = module.AsyncIOBackend.run_sync_in_worker_thread.__func__

        async def run_in_thread(*args: Any, **kwargs: Any) -> Any:
            owner, work = _owner(), run(*args, **kwargs)
            if owner and owner.events.is_durable and owner.loop is asyncio.get_running_loop():
                work = owner.events.await_thread(work)
            return await work

        module.AsyncIOBackend.run_sync_in_worker_thread = classmethod(run_in_thread)


def _name_wait(holder: Any, name: str, wait_for: Callable[[Execution, Any], Wait]) -> None:
    """Tells the scheduler what a coroutine function waits for, given its first argument."""
    function = getattr(holder, name)

    @functools.wraps(function)
    async def waiting(first: Any, /, *args: Any, **kwargs: Any) -> Any:
        if not (task := current_branch()):
            return await function(first, *args, **kwargs)
        outer, task.enclosing_wait = task.enclosing_wait, wait_for(task.code, first)
        try:
            return await function(first, *args, **kwargs)
        finally:
            task.enclosing_wait = outer

    setattr(holder, name, waiting)


def _track_waits(kind: Any, if_shared: Wait) -> None:
    """A primitive asks for its loop only when it is about to wait."""
    get_loop = kind._get_loop

    def noting(self: Any) -> Any:
        if task := current_branch():
            task.next_wait = task.code.waits.for_primitive(self, if_shared)
            if self._loop and self._loop.is_closed():  # Each test has a new loop.
                self._loop = None
        return get_loop(self)

    kind._get_loop = noting


def _track_gathering(kind: Any) -> None:
    """Lets a task see whether a `gather` has stopped waiting for it."""
    initialize = kind.__init__

    def tracking(self: Any, children: Any, **options: Any) -> None:
        initialize(self, children, **options)
        if _owner():
            self.__class__ = Gather
            for child in children:
                if isinstance(child, (FunctionTask, Gather)):
                    child.gathered_by(self)

    kind.__init__ = tracking


def _track_instances(kind: Any) -> None:
    """Makes a function remember the locks that it creates, to tell them from shared ones."""
    initialize = kind.__init__

    @functools.wraps(initialize)
    def tracking(self: Any, *args: Any, **kwargs: Any) -> None:
        initialize(self, *args, **kwargs)
        if owner := _owner():
            with contextlib.suppress(TypeError):  # It is unhashable, and so counts as shared.
                owner.waits.primitives.add(self)
            owner.waits.latest_primitive = self

    kind.__init__ = tracking


def _wrap_loop(loop: Any) -> None:
    soon, later, at, clock = loop.call_soon, loop.call_later, loop.call_at, loop.time
    spawn, submit = loop.create_task, loop.run_in_executor

    def owner_of(context: contextvars.Context | None) -> Execution | None:
        owner: Any = current.get() if context is None else context.get(current)
        is_function = getattr(owner, "is_scheduler", False)
        return owner if is_function and owner.loop is loop else None

    def call_soon(callback: Any, *args: Any, context: Any = None) -> Any:
        # The application runs this for each of its own awaits, so that path is as short as can be.
        if (current.get() if context is None else context.get(current)) is not None:
            if owner := owner_of(context):
                return owner.call_soon(callback, args, context)
        return soon(callback, *args, context=context) if args else soon(callback, context=context)

    def call_later(delay: float, callback: Any, *args: Any, context: Any = None) -> Any:
        owner = owner_of(context)
        timer = owner and owner.call_later(delay, callback, args, context)
        if not owner and adapter_clock.get() and (own_clock := task_clock()):
            callback = functools.partial(_after_delay, own_clock, own_clock.after(delay), callback)
        return timer or later(delay, callback, *args, context=context)

    def call_at(when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        owner, own_clock = owner_of(context), owner_of(None) and task_clock()
        if not (owner or own_clock):
            return at(when, callback, *args, context=context)
        delay = when - (own_clock.read_for_loop() / 1e6 if own_clock else clock())
        if timer := owner and owner.call_later(delay, callback, args, context):
            return timer
        context = contextvars.copy_context() if context is None else context
        return contextvars.Context().run(at, clock() + delay, callback, *args, context=context)

    def time() -> Any:
        if current.get() is not None and owner_of(None) and (own_clock := task_clock()):
            return own_clock.read_for_loop() / 1e6
        return clock()

    def create_task(coro: Any, **options: Any) -> Any:
        if owner := owner_of(options.get("context")):
            return owner.create_task(coro, options.get("name"), options.get("context"))
        return spawn(coro, **options)

    def run_in_executor(executor: Any, func: Callable[..., Any], *args: Any) -> Any:
        if owner := owner_of(None):
            return owner.run_in_executor(submit, executor, func, args)
        return submit(executor, func, *args)

    for method in (call_soon, call_later, call_at, time, create_task, run_in_executor):
        setattr(loop, method.__name__, method)


def _after_delay(clock: Clock, end: int, callback: Callable[..., Any], *args: Any) -> None:
    """A timer of an adapter's code is not recorded, but it moves that code's clock."""
    clock.advance(end)
    callback(*args)


def _set(items: Iterable[Any] = ()) -> set[Any]:
    return _OrderedSet(items) if items and _owner() else set(items)


class _OrderedSet(set[Any]):
    """Iterates in the order of its argument. asyncio does not change these sets."""

    def __init__(self, items: Iterable[Any]) -> None:
        self._order = dict.fromkeys(items)
        super().__init__(self._order)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._order)
