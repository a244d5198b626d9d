"""Runs a task's own code inside its app's middleware."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, cast

from .._handlers import Handler
from .._worker.chain import require_dependencies, run_async, run_blocking
from .._worker.state import current
from ..middleware import CallInfo
from .context import dispatch
from .execution import Execution


def around_task(
    handler: Handler, prepared: Callable[[], Any], *, is_blocking: bool
) -> Callable[[], Any]:
    """The middleware stays open while the task waits in memory, like the code's own `with`."""
    execution, code = cast(Execution, current.get()), functools.partial(prepared)
    call, layers = CallInfo(handler, execution.attempt, code.keywords), handler.middleware
    if not layers:
        require_dependencies(call)
        return code

    def wait(work: Awaitable[Any]) -> Any:
        return dispatch(execution, _resolve(work))

    def blocking() -> Any:
        require_dependencies(call)
        with _discarding_as_cancellation(execution):
            output = code()
            return wait(output) if inspect.isawaitable(output) else output

    async def awaiting() -> Any:
        require_dependencies(call)
        with _discarding_as_cancellation(execution):
            return await _resolve(code())

    if is_blocking:
        return functools.partial(run_blocking, layers, call, blocking, wait)
    return functools.partial(run_async, layers, call, awaiting)


async def _resolve(output: Any) -> Any:
    while inspect.isawaitable(output):
        output = await output
    return output


@contextlib.contextmanager
def _discarding_as_cancellation(execution: Execution) -> Iterator[None]:
    """An outcome that is ignored is neither a success nor an error to report."""
    try:
        yield
    except Exception:
        if not _is_outcome_ignored(execution):
            raise
    if _is_outcome_ignored(execution):
        raise asyncio.CancelledError


def _is_outcome_ignored(execution: Execution) -> bool:
    """True for discarded code, and for a cleanup's replay of the failure that ended the task."""
    return execution.is_frozen or bool(execution.cleanup and not execution.cleanup.has_begun)
