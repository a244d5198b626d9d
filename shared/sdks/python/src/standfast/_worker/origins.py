"""Remembers which task or step handed work to a thread or process.

Threads and pools do not inherit context variables, so their code looks just like the host
application's. Python has no hook for this, so the methods that hand over work are wrapped. Outside
a task or step, the wrappers pass their arguments on unchanged.
"""

from __future__ import annotations

import functools
import multiprocessing
import multiprocessing.pool
import os
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from multiprocessing.process import BaseProcess
from typing import Any

from .state import AttemptState, current

_POOL_METHODS = ("apply_async", "_map_async", "imap", "imap_unordered")


class Origin:
    """An `Execution` or `AttemptState`. Other processes get only its description."""

    def __init__(self, owner: Any) -> None:
        self.is_step = isinstance(owner, AttemptState)
        claim = (owner if self.is_step else owner.attempt).claim
        self.name = f"{claim['task']}/{claim['step']}"
        self._pid = os.getpid()
        self._owner: weakref.ref[Any] | None = weakref.ref(owner)

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_owner": None}

    def owner(self) -> Any:
        return self._owner() if self._owner and self._pid == os.getpid() else None


_origin: ContextVar[Origin | None] = ContextVar("standfast.origin", default=None)
_is_submitting = ContextVar("standfast.is_submitting", default=False)


def origin() -> Origin | None:
    """Returns the task or step that code without a context works for, if any."""
    return _origin.get() or getattr(multiprocessing.current_process(), "_standfast_origin", None)


def owner() -> Any:
    """Returns the `Execution` or `AttemptState` that the caller runs in or works for, if any."""
    return current.get() or ((found := _origin.get()) and found.owner())


@functools.cache
def track_origins() -> None:
    _wrap(threading.Thread, "start", _start_thread)
    _wrap(BaseProcess, "start", _start_process)
    _wrap(ThreadPoolExecutor, "submit", _submit)
    _wrap(ProcessPoolExecutor, "submit", _submit)
    _wrap(Future, "add_done_callback", _add_callback)
    for name in _POOL_METHODS:
        _wrap(multiprocessing.pool.Pool, name, _submit)


def _wrap(cls: type, name: str, replacement: Callable[..., Any]) -> None:
    method = getattr(cls, name)

    @functools.wraps(method)
    def wrapper(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        found = _origin.get() if (running := current.get()) is None else Origin(running)
        if found is None or _is_submitting.get():
            return method(self, *args, **kwargs)
        return replacement(found, functools.partial(method, self), *args, **kwargs)

    setattr(cls, name, wrapper)


class _Work:
    """A function with its origin. It can be pickled if the function can."""

    def __init__(self, origin: Origin, function: Callable[..., Any]) -> None:
        self._origin, self.__wrapped__ = origin, function

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        token, inherited = _origin.set(self._origin), _is_submitting.set(False)
        try:
            return self.__wrapped__(*args, **kwargs)
        finally:
            _is_submitting.reset(inherited)
            _origin.reset(token)


def _start_thread(origin: Origin, start: functools.partial[None]) -> None:
    thread = start.args[0]
    if thread.ident is None:
        work = _Work(origin, thread.run)

        def run() -> None:
            del thread.run  # Breaks the reference cycle.
            work()

        thread.run = run
    start()


def _start_process(origin: Origin, start: functools.partial[None]) -> None:
    start.args[0]._standfast_origin = origin
    _hand_over(origin, start)


def _add_callback(origin: Origin, add: Callable[..., None], fn: Callable[..., Any]) -> None:
    add(_Work(origin, fn))


def _submit(origin: Origin, submit: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if args:
        args = _Work(origin, args[0]), *args[1:]
    elif "func" in kwargs:
        kwargs["func"] = _Work(origin, kwargs["func"])
    return _hand_over(origin, functools.partial(submit, *args, **kwargs))


def _hand_over(origin: Origin, action: Callable[[], Any]) -> Any:
    def run() -> Any:
        # A pool starts its workers on demand, and they also serve the host application.
        _is_submitting.set(True)
        _origin.set(None)
        if not origin.is_step:  # A forked copy of a task's code could never get a result.
            current.set(None)
        return action()

    return copy_context().run(run)
