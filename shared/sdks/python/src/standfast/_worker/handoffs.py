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

from .._delegation import NO_DELEGATION, Delegation, acting, of_claim
from .state import AttemptState, current, setting

_POOL_METHODS = ("apply_async", "_map_async", "imap", "imap_unordered")


class Handoff:
    """The task or step that handed work over. Other processes get only its description."""

    def __init__(self, owner: Any) -> None:
        self.is_step = isinstance(owner, AttemptState)
        claim = (owner if self.is_step else owner.attempt).claim
        self.name = f"{claim['task']}/{claim['step']}"
        self.started_for, self.acting = of_claim(claim), acting.get()
        self._pid = os.getpid()
        self._owner: weakref.ref[Any] | None = weakref.ref(owner)

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_owner": None}

    def owner(self) -> Any:
        return self._owner() if self._owner and self._pid == os.getpid() else None


_handoff: ContextVar[Handoff | None] = ContextVar("standfast.handoff", default=None)
_is_submitting = ContextVar("standfast.is_submitting", default=False)

pool_jobs: set[Future[Any]] = set()
"""The unfinished work that tasks and steps have handed to executors, as with `to_thread`."""


def handoff() -> Handoff | None:
    """Returns the task or step that code without a context works for, if any."""
    return _handoff.get() or getattr(multiprocessing.current_process(), "_standfast_handoff", None)


def owner() -> Any:
    """Returns the `Execution` or `AttemptState` that the caller runs in or works for, if any."""
    return current.get() or ((found := _handoff.get()) and found.owner())


def started_for() -> Delegation:
    """Returns the tenant and end user of the task that the caller runs in or works for."""
    if attempt := _own_attempt():
        return of_claim(attempt.claim)
    return found.started_for if (found := handoff()) else NO_DELEGATION


def acted_for() -> Delegation:
    """Returns the arguments of the `acting_for` blocks around the caller."""
    found = None if _own_attempt() else handoff()
    return found.acting if found and acting.get() is NO_DELEGATION else acting.get()


def _own_attempt() -> AttemptState | None:
    """A pool's forked process inherits one step's attempt, but also works for other steps."""
    attempt = getattr(current.get(), "attempt", current.get())
    if not isinstance(attempt, AttemptState):
        return None
    return None if attempt.pid != os.getpid() and handoff() else attempt


@functools.cache
def carry_delegation_into_pools() -> None:
    """A pool's thread serves many callers, so each job gets the `acting_for` of its own."""
    submit: Any = ThreadPoolExecutor.submit

    @functools.wraps(submit)
    def wrapper(self: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        if (delegation := acting.get()) is NO_DELEGATION:
            return submit(self, function, *args, **kwargs)
        function = functools.partial(_call_for, delegation, function)
        # Where threads inherit a context, a new one must not keep this caller's tenant.
        return _call_for(NO_DELEGATION, submit, self, function, *args, **kwargs)

    ThreadPoolExecutor.submit = wrapper  # type: ignore[method-assign]


def _call_for(delegation: Delegation, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    with setting(acting, delegation):
        return function(*args, **kwargs)


@functools.cache
def track_handoffs() -> None:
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
        found = _handoff.get() if (running := current.get()) is None else Handoff(running)
        if found is None or _is_submitting.get():
            return method(self, *args, **kwargs)
        return replacement(found, functools.partial(method, self), *args, **kwargs)

    setattr(cls, name, wrapper)


class Work:
    """A function with its handoff. It can be pickled if the function can."""

    def __init__(self, handoff: Handoff, function: Callable[..., Any]) -> None:
        self._handoff, self.__wrapped__ = handoff, function

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        with setting(_handoff, self._handoff), setting(_is_submitting, False):
            return self.__wrapped__(*args, **kwargs)


def _start_thread(handoff: Handoff, start: functools.partial[None]) -> None:
    thread = start.args[0]
    if thread.ident is None:
        work = Work(handoff, thread.run)

        def run() -> None:
            del thread.run  # Breaks the reference cycle.
            work()

        thread.run = run
    start()


def _start_process(handoff: Handoff, start: functools.partial[None]) -> None:
    start.args[0]._standfast_handoff = handoff
    _hand_over(handoff, start)


def _add_callback(handoff: Handoff, add: Callable[..., None], fn: Callable[..., Any]) -> None:
    add(Work(handoff, fn))


def _submit(handoff: Handoff, submit: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if args:
        args = Work(handoff, args[0]), *args[1:]
    elif "func" in kwargs:
        kwargs["func"] = Work(handoff, kwargs["func"])
    job, step = _hand_over(handoff, functools.partial(submit, *args, **kwargs)), handoff.owner()
    if isinstance(job, Future):
        for jobs in (step.jobs, pool_jobs) if isinstance(step, AttemptState) else (pool_jobs,):
            jobs.add(job)
            job.add_done_callback(jobs.discard)
    return job


def _hand_over(handoff: Handoff, action: Callable[[], Any]) -> Any:
    def run() -> Any:
        # A pool starts its workers on demand, and they also serve the host application.
        _is_submitting.set(True)
        _handoff.set(None)
        acting.set(NO_DELEGATION)
        if not handoff.is_step:  # A forked copy of a task's code could never get a result.
            current.set(None)
        return action()

    return copy_context().run(run)
