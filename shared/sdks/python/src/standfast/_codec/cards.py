"""The JSON with which an approval shows and covers a default or a context.

It differs whenever the data differs, and is the same in every process. Context managers,
secret types and excluded fields are not data.
"""

from __future__ import annotations

import dataclasses
import hashlib
import json
import math
from collections import deque
from collections.abc import Mapping, Set
from types import SimpleNamespace
from typing import Any

from . import records
from .annotations import PRIMITIVES, is_record, pydantic_fields
from .encoding import DEPTH_MAX, Invalid, is_secret, json_form, set_order, simplify

VALUE_CHARS_MAX = 2000
SHOWN_CHARS_MAX = 16_000
"""Of one value and of all, as JSON. A digest covers the rest. The server accepts 64 KiB."""

NOT_DATA: Any = object()

_CONTEXT_MANAGER_METHODS = ("__enter__", "__aenter__")


class Card:
    """Describes values, and remembers which of their objects it has entered."""

    def __init__(self) -> None:
        #: The containers and records, and every object that they hold, by ID.
        self.entered: dict[int, Any] = {}
        self.held: dict[int, Any] = {}
        self._parents: list[int] = []

    def describe(self, value: Any) -> Any:
        """Returns JSON or `NOT_DATA`. Raises `Invalid` for data that has no JSON form."""
        kind = type(value)
        if (kind is float and not math.isfinite(value)) or (kind is int and abs(value) >= 2**63):
            return str(value)
        if kind in PRIMITIVES:
            return json_form(value)
        self.held[id(value)] = value
        if is_secret(value):
            return NOT_DATA
        if id(value) in self._parents:
            return f"(refers to level {self._parents.index(id(value))})"
        if len(self._parents) >= DEPTH_MAX // 2:
            raise Invalid(f"it is nested more than {DEPTH_MAX // 2} levels deep")
        self._parents.append(id(value))
        try:
            return self._compound(value)
        finally:
            self._parents.pop()

    def _compound(self, value: Any) -> Any:
        kind = type(value)
        if is_record(kind):
            return self._record(value)
        if isinstance(value, SimpleNamespace):
            self.entered[id(value)] = value
            return self._members(vars(value))
        if isinstance(value, (dict, list, tuple, set, frozenset, deque)):
            self.entered[id(value)] = value
        elif any(hasattr(kind, name) for name in _CONTEXT_MANAGER_METHODS):
            return NOT_DATA
        if isinstance(value, Mapping):
            return self._members(value)
        if isinstance(value, (list, tuple, deque, Set)):
            described = (self._member(index, item) for index, item in enumerate(value))
            items = [None if it is NOT_DATA else it for it in described]
            return sorted(items, key=set_order) if isinstance(value, Set) else items
        return self.describe(simplify(value))

    def _record(self, record: Any) -> Any:
        cls, private = type(record), records.private_of(record)
        self.entered[id(record)] = record
        fields = records.fields_of(record) | private
        self.held.update((id(it), it) for it in getattr(record, "__dict__", {}).values())
        self.held.update((id(it), it) for it in fields.values())
        shown = self._members({k: v for k, v in fields.items() if not _is_excluded(cls, k)})
        for name, data in shown.items():
            if name in private or not getattr(_field(cls, name), "repr", True):
                shown[name] = f"(hidden: {_digest(data)})"
        return shown

    def _members(self, members: Mapping[Any, Any]) -> Any:
        pairs = [(key, self._member(key, item)) for key, item in list(members.items())]
        pairs = [pair for pair in pairs if pair[1] is not NOT_DATA]
        if all(type(key) is str for key, _ in pairs):
            return dict(pairs)
        return sorted(([json_form(key), data] for key, data in pairs), key=set_order)

    def _member(self, key: Any, value: Any) -> Any:
        try:
            return self.describe(value)
        except Invalid as error:
            error.within(key if isinstance(key, (str, int)) else str(key))
            raise


def _field(cls: Any, name: str) -> Any:
    fields = pydantic_fields(cls) or getattr(cls, "__dataclass_fields__", {})
    return fields.get(name)


def _is_excluded(cls: Any, name: str) -> bool:
    field = getattr(cls, "__dataclass_fields__", {}).get(name)
    is_marked = isinstance(field, dataclasses.Field) and field.metadata.get("exclude") is True
    return is_marked or records.is_excluded(cls, name)


def _text(data: Any) -> str:
    return json.dumps(data, sort_keys=True)


def _digest(data: Any) -> str:
    return hashlib.sha256(_text(data).encode()).hexdigest()[:32]


def shortened(values: Mapping[str, Any]) -> dict[str, Any]:
    """Fits values on a card. A digest stands for what is cut off."""
    shown: dict[str, Any] = {}
    room, names = SHOWN_CHARS_MAX, list(values)
    for index, name in enumerate(names):
        value = values[name]
        if len(text := _text(value)) > VALUE_CHARS_MAX:
            value = f"{text[: VALUE_CHARS_MAX // 4]}… ({_digest(value)})"
        if (room := room - len(_text({name: value}))) < 0:
            rest = {it: values[it] for it in names[index:]}
            return shown | {"…": f"{len(rest)} more ({_digest(rest)})"}
        shown[name] = value
    return shown
