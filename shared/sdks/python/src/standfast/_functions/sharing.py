"""Omits the parts of a call's arguments that an earlier call already has."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from .._codec import dumps
from ..types import Json

SHARED_BYTES_MIN = 256
"""Sending a smaller part again is cheaper than making the server look it up."""

BASES_MAX = 8
"""How many recent calls are considered, which covers interleaved conversations."""


class Base(NamedTuple):
    id: str
    args: Json
    size: int


def best_base(bases: Iterable[Base], args: Json, size: int) -> Base | None:
    """Returns the base that leaves the least to send. `==` is inexact, but fast."""
    best, least = None, math.inf
    for base in bases:
        if size - base.size < least:  # A base cannot save more than its own size.
            sent, shared = share(base.args, args, operator.eq)
            if shared and (remaining := len(dumps(sent))) < least:
                best, least = base, remaining
    return best


def _identical(one: Any, other: Any) -> bool:
    """Unlike `==`, this distinguishes `1`, `1.0` and `True`."""
    if one is other:
        return True
    if type(one) is not type(other):
        return False
    if type(one) is dict:
        values = map(other.get, one)
        return one.keys() == other.keys() and all(map(_identical, one.values(), values))
    if type(one) is list:
        return len(one) == len(other) and all(map(_identical, one, other))
    return bool(one == other)


def share(
    base: Json, args: Json, same: Callable[[Any, Any], bool] = _identical, path: str = ""
) -> tuple[Json, Json]:
    """Returns the arguments to send, and the call's `shared` field."""
    sent = dict(args)
    shared: Json = {}
    for key, new in args.items():
        old: Any = base.get(key)
        if type(old) is not type(new):
            continue
        pointer = child_pointer(path, key)
        if same(old, new):
            if is_large(new):
                sent[key], shared[pointer] = None, None
        elif isinstance(old, dict):
            sent[key], nested = share(old, new, same, pointer)
            shared |= nested
        elif isinstance(old, list):
            count = [*map(same, old, new), False].index(False)
            if is_large(new[:count]):
                sent[key], shared[pointer] = new[count:], count
        elif isinstance(old, str):
            count = common_characters(old, new)
            if is_large(new[:count]):
                sent[key], shared[pointer] = new[count:], len(new[:count].encode())
    return sent, shared


def child_pointer(parent: str, key: str) -> str:
    return f"{parent}/{key.replace('~', '~0').replace('/', '~1')}"


def common_characters(old: str, new: str) -> int:
    low, high = 0, min(len(old), len(new))
    while low < high:
        middle = (low + high + 1) // 2
        low, high = (middle, high) if new.startswith(old[low:middle], low) else (low, middle - 1)
    return low


def is_large(value: Any) -> bool:
    """Measures no more of an array or string than it has to."""
    if isinstance(value, list):
        size = 1
        return any((size := size + len(dumps(item)) + 1) >= SHARED_BYTES_MIN for item in value)
    sample = value[:SHARED_BYTES_MIN] if isinstance(value, str) else value
    return len(dumps(sample)) >= SHARED_BYTES_MIN
