"""The codecs that the application has registered."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

from .._worker.state import current
from ..errors import UsageError

T = TypeVar("T")

PREFIX = "codec "
"""Starts the type in a marker. It tells this data from the fields of a record of the same name."""


class Codec(NamedTuple):
    cls: type
    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]

    @property
    def name(self) -> str:
        return f"{PREFIX}{self.cls.__module__}:{self.cls.__qualname__}"


codecs: dict[type, Codec] = {}


def register_codec(cls: type[T], encode: Callable[[T], Any], decode: Callable[[Any], T]) -> None:
    """Lets the instances of a class and its subclasses be arguments, results and signals.

    `encode` returns any supported value, and `decode` builds an instance of the original class from
    it. Both also run in task code and in every replay, so they must be repeatable and do no I/O.
    Call this at module level, in every process that sends or receives the class.

    ```python
    register_codec(Money, lambda it: [it.amount, it.currency], lambda data: Money(*data))
    ```
    """
    from .classes import BUILT_IN_NAMES  # That module imports this one.

    if not (isinstance(cls, type) and callable(encode) and callable(decode)):
        raise TypeError("write `register_codec(Type, encode, decode)`, with two functions")
    if any(cls in it.__mro__ for it in BUILT_IN_NAMES):
        raise TypeError(f"the stored form of {cls.__name__} is fixed; register your own class")
    if current.get() is not None:
        raise UsageError(
            f"a replay would lack the codec of {cls.__name__}, because a task or step registers "
            "it; call `register_codec` at module level, and import that module at startup"
        )
    codecs[cls] = Codec(cls, encode, decode)


def registered(cls: type) -> Codec | None:
    """Returns the codec of a class or of its nearest base."""
    return next((codecs[it] for it in cls.__mro__ if it in codecs), None) if codecs else None


def remedy(cls: type) -> str:
    return f"call `standfast.register_codec({cls.__name__}, encode, decode)`"
