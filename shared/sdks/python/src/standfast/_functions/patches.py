"""Omits the parts of a value that an earlier call or a conversation's stored state already has."""

from __future__ import annotations

import marshal
import math
import operator
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from .._codec import dumps
from .._codec.records import child_pointer
from ..types import Json

SHARED_BYTES_MIN = 256
"""Sending a smaller part again is cheaper than making the server look it up."""

BASES_MAX = 8
"""How many recent calls are considered, which covers interleaved conversations."""

COPIES_MAX = 32
"""The server's limit."""

LEADING_ITEMS_MAX = 4
"""How many items, such as a system prompt or a summary, may precede the shared part of a list."""

SOURCES_MAX = 8
"""How many of a state's lists are compared with a call's arguments."""


class Base(NamedTuple):
    id: str
    args: Json
    size: int


def exact_bytes(data: Any) -> bytes:
    """Serializes JSON data to compare or measure it, many times faster than `dumps`."""
    try:
        return marshal.dumps(data, 2)  # Later versions depend on reference counts.
    except ValueError:  # It has an instance of a subclass.
        return dumps(data)


def patch(base: Any, value: Any) -> Json:
    """Returns the patch that turns one value into the next."""
    copies: list[Json] = []
    rest = _omit(base, value, "", copies)
    return {"value": rest, "copies": copies} if copies else {"value": rest}


def best_patch(bases: Iterable[Base], state: Base | None, args: Json, size: int) -> Json | None:
    """Returns the patch that leaves the least of a call's arguments to send, with its `base`."""
    best, least = None, math.inf

    def consider(base: Base, found: Json) -> None:
        nonlocal best, least
        if found.get("copies") and (remaining := len(exact_bytes(found["value"]))) < least:
            best, least = {"base": base.id, **found}, remaining

    for base in bases:
        if size - base.size < least:  # A base cannot save more than its own size.
            consider(base, patch(dict(base.args), dict(args)))
    if state:
        consider(state, _share_state(state.args, args))
    return best


def _share_state(state: Any, args: Json) -> Json:
    """Returns a patch without the list items that the state has."""
    sources = sorted(_lists(state, ""), key=lambda it: -len(it[1]))[:SOURCES_MAX]
    copies: list[Json] = []

    def omit(value: Any, pointer: str) -> Any:
        if isinstance(value, dict):
            return {k: omit(v, child_pointer(pointer, k)) for k, v in value.items()}
        for source, items in sources if type(value) is list else ():
            rest = _omit_items(items, value, {"to": pointer, "from": source}, copies)
            if rest is not value:
                return rest
        return value

    return {"value": omit(args, ""), "copies": copies}


def _lists(value: Any, pointer: str) -> Iterator[tuple[str, list[Any]]]:
    if type(value) is list:
        yield pointer, value
    elif type(value) is dict:
        for name, field in value.items():
            yield from _lists(field, child_pointer(pointer, name))


def _same(one: Any, other: Any) -> bool:
    """Unlike `==`, this distinguishes `1` from `True`, and the order of fields."""
    if one != other:
        return False
    if type(one) is list:
        return all(map(_same, one, other))
    if type(one) is dict and all(map(operator.is_, one.values(), other.values())):
        return list(one) == list(other)  # An unchanged message shares its strings with the base.
    return one is other or exact_bytes(one) == exact_bytes(other)


def _omit(old: Any, new: Any, pointer: str, copies: list[Json]) -> Any:
    if type(old) is not type(new):
        return new
    if type(new) is list:
        return _omit_items(old, new, {"to": pointer}, copies)
    if type(new) is dict:
        return _omit_fields(old, new, pointer, copies)
    if type(new) is str and len(copies) < COPIES_MAX:
        if _is_large(shared := new[: _common_characters(old, new)]):
            copies.append({"to": pointer, "count": len(shared.encode())})
            return new[len(shared) :]
    return new


def _omit_items(old: list[Any], new: list[Any], copy: Json, copies: list[Json]) -> list[Any]:
    at = start = count = 0
    for index, item in enumerate(new[: LEADING_ITEMS_MAX + 1]):
        if count < min(len(old), len(new) - index) and item in old:
            found = old.index(item)
            length = [*map(operator.eq, old[found:], new[index:]), False].index(False)
            if length > count:
                at, start, count = index, found, length
    if not _same(old[start : start + count], new[at : at + count]):
        count = list(map(_same, old[start:], new[at:])).index(False)
    if len(copies) == COPIES_MAX or not _is_large(new[at : at + count]):
        return new
    copies.append(copy | {"at": at, "start": start, "count": count})
    return new[:at] + new[at + count :]


def _omit_fields(old: Json, new: Json, pointer: str, copies: list[Json]) -> Json:
    kept = [name for name in old if name in new]
    # The server puts new fields last, so it could not restore another order.
    is_ordered = kept == list(new)[: len(kept)]
    same = {name: new[name] for name in kept if is_ordered and _same(old[name], new[name])}
    changed = {
        name: _omit(old.get(name), field, child_pointer(pointer, name), copies)
        for name, field in new.items()
        if name not in same
    }
    if len(copies) == COPIES_MAX or not _is_large(same):
        return new | changed
    copies.append({"to": pointer, "without": [name for name in old if name not in new]})
    return changed


def _common_characters(old: str, new: str) -> int:
    low, high = 0, min(len(old), len(new))
    while low < high:
        middle = (low + high + 1) // 2
        low, high = (middle, high) if new.startswith(old[low:middle], low) else (low, middle - 1)
    return low


def _size(item: Any) -> int:
    """Returns the size of an item's JSON, or a lower bound of it that counts as large."""
    fields = item.values() if type(item) is dict else (item,)
    is_long = any(type(it) is str and len(it) >= SHARED_BYTES_MIN for it in fields)
    return SHARED_BYTES_MIN if is_long else len(dumps(item))


def _is_large(value: Any) -> bool:
    """Measures no more of an array or string than it has to."""
    if isinstance(value, list):
        size = 1
        return any((size := size + _size(item) + 1) >= SHARED_BYTES_MIN for item in value)
    sample = value[:SHARED_BYTES_MIN] if isinstance(value, str) else value
    return len(dumps(sample)) >= SHARED_BYTES_MIN
