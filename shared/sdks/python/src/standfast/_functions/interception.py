"""Every change that the SDK makes to asyncio and anyio. Outside a function, none has an effect."""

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
from .background import spawned
from .streams import is_background

if TYPE_CHECKING:
    from .execution import Execution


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
    for kind in (asyncio.Lock, asyncio.Semaphore, asyncio.Event, asyncio.Condition, asyncio.Queue):
        _track_instances(kind)
        _allow_new_loop(kind)


@functools.cache
def _wrap_anyio() -> None:
    with contextlib.suppress(ImportError, AttributeError):  # Its waits then count as I/O.
        module = importlib.import_module("anyio._backends._asyncio")
        for kind in (module.Lock, module.Semaphore, module.CapacityLimiter):
            _track_instances(kind)
        run = module.AsyncIOBackend.run_sync_in_worker_thread.__func__

        async def run_in_thread(*args: Any, **kwargs: Any) -> Any:
            owner, work = _owner(), run(*args, **kwargs)
            if owner and owner.events.is_durable and owner.loop is asyncio.get_running_loop():
                work = owner.events.await_thread(work)
            return await work

        module.AsyncIOBackend.run_sync_in_worker_thread = classmethod(run_in_thread)


def _allow_new_loop(kind: Any) -> None:
    """Lets a module's lock outlive the loop that it was bound to. Each test has a new loop."""
    get_loop = getattr(kind, "_get_loop", None)

    def rebinding(self: Any) -> Any:
        if _owner() and self._loop and self._loop.is_closed():
            self._loop = None
        return get_loop and get_loop(self)

    kind._get_loop = rebinding


def _track_instances(kind: Any) -> None:
    """Makes a function remember the locks that it creates, to tell them from shared ones."""
    initialize = kind.__init__

    @functools.wraps(initialize)
    def tracking(self: Any, *args: Any, **kwargs: Any) -> None:
        initialize(self, *args, **kwargs)
        if owner := _owner():
            with contextlib.suppress(TypeError):  # It is unhashable, and so counts as shared.
                owner.waits.primitives.add(self)

    kind.__init__ = tracking


def _wrap_loop(loop: Any) -> None:
    soon, later, at, clock = loop.call_soon, loop.call_later, loop.call_at, loop.time
    spawn, submit = loop.create_task, loop.run_in_executor

    def owner_of(context: contextvars.Context | None) -> Execution | None:
        owner: Any = current.get() if context is None else context.get(current)
        is_function = getattr(owner, "is_scheduler", False)
        return owner if is_function and owner.loop is loop else None

    def call_soon(callback: Any, *args: Any, context: Any = None) -> Any:
        if owner := owner_of(context):
            return owner.call_soon(callback, args, context)
        return soon(callback, *args, context=context)

    def call_later(delay: float, callback: Any, *args: Any, context: Any = None) -> Any:
        owner = owner_of(context)
        timer = owner and owner.call_later(delay, callback, args, context)
        return timer or later(delay, callback, *args, context=context)

    def call_at(when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        timer = None
        if owner := owner_of(context):
            now = time()
            elapsed = owner.clock.since_reading(now)
            timer = owner.call_later(when - now, callback, args, context, elapsed)
        return timer or at(when, callback, *args, context=context)

    def time() -> float:
        now: float = clock()
        owner = owner_of(None)
        return owner.clock.read(owner, now, sys._getframe(1)) if owner else now

    def create_task(coro: Any, **options: Any) -> Any:
        if owner := owner_of(options.get("context")):
            return owner.create_task(coro, options.get("name"), options.get("context"))
        task = spawn(coro, **options)
        background = None if options.get("context") else spawned.get(None)
        if background and is_background(task):
            background.tasks.add(task)
            task.add_done_callback(background.tasks.discard)
        return task

    def run_in_executor(executor: Any, func: Callable[..., Any], *args: Any) -> Any:
        if owner := owner_of(None):
            return owner.run_in_executor(submit, executor, func, args)
        return submit(executor, func, *args)

    for method in (call_soon, call_later, call_at, time, create_task, run_in_executor):
        setattr(loop, method.__name__, method)


def _set(items: Iterable[Any] = ()) -> set[Any]:
    return _OrderedSet(items) if items and _owner() else set(items)


class _OrderedSet(set[Any]):
    """Iterates in the order of its argument. asyncio does not change these sets."""

    def __init__(self, items: Iterable[Any]) -> None:
        self._order = dict.fromkeys(items)
        super().__init__(self._order)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._order)
