"""Routes a call to the function that makes it."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextvars import ContextVar
from typing import Any

from .._worker.state import AttemptState, current
from ..errors import UsageError
from .calls import Call
from .execution import Execution
from .threads import Branch

scopes: ContextVar[tuple[str, ...]] = ContextVar("standfast.scopes", default=())


class CalledInStep(UsageError):
    """A step has tried to make a durable call."""


def execution_for(name: str) -> Execution:
    """Returns the current function, or explains why `name` cannot be called here."""
    owner = current.get()
    if isinstance(owner, Execution):
        return owner
    if isinstance(owner, AttemptState):
        raise CalledInStep(
            f"`{name}` was called inside step {owner.claim['step']}, but only a task can make "
            "durable calls; move the call to the task, or make the caller an @app.task"
        )
    raise UsageError(
        f"`{name}` can only be called inside a running @app.task; "
        "start the task with `.start(…)`, or test it with `standfast.testing.run_task`"
    )


def make(call: Call) -> Any:
    """Returns a coroutine to async code, and the result to synchronous code."""
    execution = execution_for(call.name)
    # The ID is taken now, because coroutines may be started in another order than they are made.
    execution.identify(call, (*scopes.get(), call.name))
    work = execution.unawaited[call.id] = execution.perform(call)
    return dispatch(execution, work)


def dispatch(execution: Execution, work: Coroutine[Any, Any, Any]) -> Any:
    loop = asyncio._get_running_loop()
    if loop is execution.loop:
        return work
    if branch := Branch.current():
        return _on_own_loop(branch, work) if loop else branch.wait(work)
    if execution.threads:
        work.close()
        raise UsageError(
            "a synchronous task cannot make durable calls from its own threads; "
            "use `standfast.sync.parallel`"
        )
    future = asyncio.run_coroutine_threadsafe(_for_thread(execution, work), execution.loop)
    return asyncio.wrap_future(future) if loop else future.result()


async def _for_thread(execution: Execution, work: Coroutine[Any, Any, Any]) -> Any:
    """Serves an async task that uses `asyncio.to_thread`."""
    execution.waits.blocked_threads += 1
    try:
        return await work
    finally:
        execution.waits.blocked_threads -= 1


async def _on_own_loop(branch: Branch, work: Coroutine[Any, Any, Any]) -> Any:
    """Serves a synchronous task that uses `asyncio.run`, one call at a time."""
    return branch.wait(work)
