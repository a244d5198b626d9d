"""Summarizes the values that a closure holds, to tell it from its siblings.

A summary only notices closures that a replay makes in another order, so it may be incomplete.
 Its cost is bounded, whatever the values.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import re
from collections.abc import Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import CellType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple
from uuid import UUID

from .._functions.identity import token
from .variables import bound_values

TOKENS_MAX = 3
"""Of each kind, which fits a call's `hint`. Further variables share the last token."""

VALUES_MAX = 48
DEPTH_MAX = 4
ITEMS_MAX = 12
TEXT_CHARS_MAX = 2048
"""How much of one variable is read."""

_SCALARS = (int, float, type(None), Decimal, UUID, date, time, timedelta, PurePath, Enum)
_SECRET = re.compile("passw|secret|credential", re.IGNORECASE)


class Captures(NamedTuple):
    """One token for each variable."""

    #: Of immutable values.
    constants: tuple[str, ...] = ()
    others: tuple[str, ...] = ()


def captures(function: Any) -> Captures:
    constants: list[str] = []
    others: list[str] = []
    for name, value in _variables(function):
        summary = _Summary(value)
        (constants if summary.is_constant else others).append(token(name, *summary.parts))
    return Captures(_limited(constants), _limited(others))


def _limited(tokens: list[str]) -> tuple[str, ...]:
    if len(tokens) <= TOKENS_MAX:
        return tuple(tokens)
    return (*tokens[: TOKENS_MAX - 1], token(*tokens[TOKENS_MAX - 1 :]))


def _variables(function: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(function, functools.partial):
        named = {**{str(n): value for n, value in enumerate(function.args)}, **function.keywords}
        yield from ((k, v) for k, v in named.items() if not _SECRET.search(k))
        yield from _variables(function.func)
    elif isinstance(function, MethodType):
        yield "self", function.__self__
    elif isinstance(function, FunctionType):
        bound = list(bound_values(function))
        named = dict(function.__kwdefaults__ or {})
        named.update((name, it) for name, it in bound if type(it) is not CellType)
        for name, cell in (it for it in bound if type(it[1]) is CellType):
            with contextlib.suppress(ValueError):  # The variable is not assigned yet.
                named[name] = cell.cell_contents
        yield from ((k, v) for k, v in named.items() if not _SECRET.search(k))
    else:
        yield "self", function


class _Summary:
    """Reads a value without calling the application's properties or `__repr__`."""

    def __init__(self, value: Any) -> None:
        self.parts: list[str] = []
        self.is_constant = True
        try:
            self._add(value, DEPTH_MAX)
        except Exception:  # For example, another thread has changed a dictionary meanwhile.
            self.parts, self.is_constant = [], False

    def _add(self, value: Any, depth: int) -> None:
        kind = type(value)
        if len(self.parts) >= VALUES_MAX:
            self.is_constant = False
        elif issubclass(kind, (str, bytes)):
            half = TEXT_CHARS_MAX // 2
            self.parts.append(f"{len(value)}{value[:half]!r}{value[-half:]!r}")
        elif issubclass(kind, _SCALARS):
            self.parts.append(value.name if issubclass(kind, Enum) else str(value))
        elif issubclass(kind, (type, ModuleType)):
            self.parts.append(value.__name__)
        else:
            self.parts.append(value.__name__ if kind is FunctionType else "")
            is_frozen = getattr(getattr(kind, "__dataclass_params__", None), "frozen", False)
            self.is_constant &= depth > 0 and (is_frozen or issubclass(kind, tuple))
            for member in itertools.islice(_members(value), ITEMS_MAX if depth else 0):
                self._add(member, depth - 1)


def _members(value: Any) -> Iterator[Any]:
    kind = type(value)
    if issubclass(kind, (tuple, list)):
        yield len(value)
        yield from value[:1]
        yield from reversed(value)  # Conversations differ at their end.
    elif issubclass(kind, dict):
        for key, member in dict.items(value):
            if not (isinstance(key, str) and _SECRET.search(key)):
                yield from (key, member)
    elif issubclass(kind, (FunctionType, MethodType, functools.partial)):
        yield from (member for _, member in _variables(value))
    elif not kind.__module__.startswith(("standfast", "asyncio", "anyio", "threading")):
        for name in getattr(kind, "__dataclass_fields__", None) or _attributes(value):
            if not name.startswith("_") and not _SECRET.search(name):
                yield object.__getattribute__(value, name)


def _attributes(value: Any) -> Any:
    try:
        return object.__getattribute__(value, "__dict__")
    except AttributeError:
        return ()
