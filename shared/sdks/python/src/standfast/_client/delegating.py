"""Decides whom a request is for when it is created, not when it is awaited or iterated."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from types import FunctionType, MethodType
from typing import Any, TypeVar

from .._delegation import Delegation
from .._worker.handoffs import acted_for, started_for
from ..errors import UsageError

C = TypeVar("C", bound=type)


def resolve(own: Delegation) -> Delegation:
    """Combines a client's arguments with `acting_for` and the running task's tenant.

    The task's user is left out, or a step could answer requests in their name.
    """
    block = acted_for()
    for name, mine, theirs in ("tenant", own.tenant, block.tenant), ("user", own.user, block.user):
        if mine and theirs and mine != theirs:
            raise UsageError(
                f"the client was created for {name} {mine!r}, but `acting_for` names {theirs!r}; "
                f"use a client without `{name}`"
            )
    found = block.within(own)
    return Delegation(found.tenant or started_for().tenant, found.user, found.groups)


def binds_at_call(cls: C) -> C:
    """Runs each async method of a class on the copy that `_bound()` returns at the call."""
    for name, method in list(vars(cls).items()):
        is_async = inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)
        if is_async and name != "close" and not name.startswith("__"):
            setattr(cls, name, _Binding(method))
    return cls


class _Binding:
    """Passes for its function, because frameworks and mocks inspect that to see if it is async."""

    def __init__(self, method: Callable[..., Any]) -> None:
        functools.update_wrapper(self, method)
        self._method = method

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return FunctionType

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def __get__(self, instance: object, owner: object = None) -> Any:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, instance: Any, /, *args: Any, **kwargs: Any) -> Any:
        return self._method(instance._bound(), *args, **kwargs)
