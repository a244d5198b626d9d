"""Runs a step's or task's code inside its app's middleware."""

from __future__ import annotations

import contextlib
import contextvars
import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any

from ..errors import UsageError
from ..middleware import CallInfo

Layer = Callable[[CallInfo], Any]
"""Returns a context manager, which may be async."""

Wait = Callable[[Awaitable[Any]], Any]
"""Blocks the thread until an awaitable has finished on the application's event loop."""

_UNSET = object()


def as_layer(middleware: Callable[[CallInfo], Any]) -> Layer:
    if inspect.isgeneratorfunction(middleware):
        return contextlib.contextmanager(middleware)
    if inspect.isasyncgenfunction(middleware):
        return contextlib.asynccontextmanager(middleware)
    if not callable(middleware) or inspect.iscoroutinefunction(middleware):
        raise TypeError("a middleware must be a function that yields once, where the code runs")
    return middleware


def run_blocking(
    layers: Sequence[Layer], call: CallInfo, code: Callable[[], Any], wait: Wait
) -> Any:
    """Enters synchronous middleware on this thread, and async middleware through `wait`."""
    if not layers:
        return code()
    manager = layers[0](call)
    if not hasattr(manager, "__enter__"):
        manager = _Blocking(_async_manager(manager, layers[0]), wait)
    with contextlib.ExitStack() as stack:
        with _must_yield(layers[0]):
            stack.enter_context(manager)
        try:
            return run_blocking(layers[1:], call, code, wait)
        except BaseException as error:
            failure = error
            raise
    raise failure  # There is no result, so a middleware cannot swallow the exception.


async def run_async(
    layers: Sequence[Layer], call: CallInfo, code: Callable[[], Awaitable[Any]]
) -> Any:
    if not layers:
        return await code()
    manager = layers[0](call)
    async with contextlib.AsyncExitStack() as stack:
        with _must_yield(layers[0]):
            if hasattr(manager, "__enter__") and not hasattr(manager, "__aenter__"):
                stack.enter_context(manager)
            else:
                await stack.enter_async_context(_async_manager(manager, layers[0]))
        try:
            return await run_async(layers[1:], call, code)
        except BaseException as error:
            failure = error
            raise
    raise failure


def require_dependencies(call: CallInfo) -> None:
    """Raises if a parameter has no value, unless a decorator may still supply it."""
    if (missing := call._missing()) and not hasattr(call._handler._declared, "__wrapped__"):
        name = missing[0].name
        raise UsageError(
            f"nothing supplied the INJECTED parameter `{name}` of {call.name}; "
            f"call `call.inject({name}=…)` in an @app.middleware"
        )


def wait_in_context(wait: Wait, work: Awaitable[Any]) -> Any:
    """Waits for `work` as if it ran on this thread: each sees the other's context variables."""
    outer = contextvars.copy_context()
    changes: dict[contextvars.ContextVar[Any], Any] = {}

    async def run() -> Any:
        for variable, value in outer.items():
            variable.set(value)
        try:
            return await work
        finally:
            inner = contextvars.copy_context()
            changes.update({k: v for k, v in inner.items() if outer.get(k, _UNSET) is not v})

    try:
        return wait(run())
    finally:
        for variable, value in changes.items():
            variable.set(value)


class _Blocking:
    def __init__(self, manager: contextlib.AbstractAsyncContextManager[Any], wait: Wait) -> None:
        self._manager, self._wait = manager, wait

    def __enter__(self) -> Any:
        return wait_in_context(self._wait, self._manager.__aenter__())

    def __exit__(self, *failure: Any) -> Any:
        return wait_in_context(self._wait, self._manager.__aexit__(*failure))


def _async_manager(manager: Any, layer: Layer) -> Any:
    if not hasattr(manager, "__aenter__"):
        raise _no_yield(layer)
    return manager


@contextlib.contextmanager
def _must_yield(layer: Layer) -> Iterator[None]:
    try:
        yield
    except RuntimeError as error:
        if error.args == ("generator didn't yield",):
            raise _no_yield(layer) from None
        raise


def _no_yield(layer: Layer) -> UsageError:
    return UsageError(
        f"middleware {getattr(layer, '__name__', layer)} did not yield; "
        "yield once for every call, or raise an exception to refuse it"
    )
