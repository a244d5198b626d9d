"""Derives a blocking method from an async one, with the same signature and docstring."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, ParamSpec, TypeVar

from .._transport.loops import block_on

P = ParamSpec("P")
T = TypeVar("T")


class Blocking:
    """Runs each operation on the background event loop."""

    @property
    def _async(self) -> Any:
        """The `self` of the async methods."""
        return self


def _method(
    operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Blocking, P], T]:
    def method(self: Blocking, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return block_on(operation(self._async, *args, **kwargs))

    return _document(method, operation)


def _iterator(
    operation: Callable[Concatenate[Any, P], AsyncIterator[T]],
) -> Callable[Concatenate[Blocking, P], Iterator[T]]:
    def method(self: Blocking, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        return iterate(operation(self._async, *args, **kwargs))

    return _document(method, operation)


def iterate(items: AsyncIterator[T]) -> Iterator[T]:
    """Advances an iterator on the background loop, which also finalizes an abandoned one."""

    async def advance() -> T | None:
        return await anext(items, None)

    while (item := block_on(advance())) is not None:
        yield item


def _document(method: Callable[P, T], operation: Callable[..., Any]) -> Callable[P, T]:
    functools.update_wrapper(method, inspect.unwrap(operation))
    method.__name__ = method.__name__.removesuffix("_async")
    # Tools such as `mock.create_autospec` would follow `__wrapped__` and see a coroutine function.
    vars(method)["__signature__"] = inspect.signature(vars(method).pop("__wrapped__"))
    return method
