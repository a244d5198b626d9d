"""Decides whether a decoded value is the value that was encoded."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Set
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any

from .annotations import is_record
from .journals import is_old_journal
from .markers import Channel
from .records import MISSING, extra_of, fields_of, origin_of, private_of, unset_of
from .registry import registered
from .scalars import zone_of


def is_same(one: Any, other: Any, channel: Channel = Channel.CALL) -> bool:
    """Like `==`, but also compares types, and the details that `channel` records."""
    return _Comparison(channel).same(one, other)


def has_same_fields(record: Any, other: Any, channel: Channel) -> bool:
    """Like `is_same`, without the record's own private attributes."""
    return _Comparison(channel).same_fields(record, other)


def is_resource(value: Any) -> bool:
    """Whether a value is an object such as a lock or a client, for which a new one will do."""
    cls: Any = type(value)
    is_data = value is None or isinstance(value, Enum) or is_record(cls)
    return not is_data and cls.__eq__ is object.__eq__


class _Comparison:
    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._parents: set[int] = set()

    def same(self, one: Any, other: Any) -> bool:
        cls = type(one)
        if one is other:
            return True
        if cls is not type(other) and origin_of(cls) is not origin_of(type(other)):
            return False
        if cls in (str, int, bool):
            return bool(one == other)
        if cls in (float, Decimal):
            return str(one) == str(other)
        if id(one) in self._parents:
            return True
        self._parents.add(id(one))
        try:
            return self._same_content(one, other)
        finally:
            self._parents.remove(id(one))

    def _same_content(self, one: Any, other: Any) -> bool:
        if codec := registered(type(one)):
            return self.same(codec.encode(one), codec.encode(other))
        if is_record(type(one)):
            return self._same_record(one, other)
        if isinstance(one, (datetime, time)):
            if self._channel is Channel.CALL and zone_of(one) != zone_of(other):
                return False
            return bool(one.isoformat() == other.isoformat())
        if isinstance(one, (list, tuple, deque)):
            if getattr(one, "maxlen", None) != getattr(other, "maxlen", None):
                return False
            return len(one) == len(other) and all(map(self.same, one, other))
        if isinstance(one, (Mapping, Set)):
            keys = {key: key for key in other}
            return len(one) == len(keys) and all(
                key in keys
                and self.same(key, keys[key])
                and (isinstance(one, Set) or self.same(one[key], other[key]))
                for key in one
            )
        if is_resource(one) and hasattr(one, "__dict__"):
            return self.same(vars(one), vars(other))
        if hasattr(type(one), "iloc"):  # In pandas, `==` compares cell by cell.
            return bool(one.equals(other))
        if hasattr(one, "tolist"):
            if getattr(one, "dtype", 0) != getattr(other, "dtype", 0) and not is_old_journal():
                return False
            return self.same(one.tolist(), other.tolist())
        return (one == other) is True

    def same_fields(self, one: Any, other: Any) -> bool:
        if origin_of(type(one)) is not origin_of(type(other)):
            return False
        fields, others = fields_of(one), fields_of(other)
        return (
            extra_of(one).keys() == extra_of(other).keys()
            and fields.keys() == others.keys()
            and all(self.same(item, others[name]) for name, item in fields.items())
            and (self._channel is Channel.OUTPUT or unset_of(one) == unset_of(other))
        )

    def _same_record(self, one: Any, other: Any) -> bool:
        if not self.same_fields(one, other):
            return False
        return not self.lost_private(one, other)

    def lost_private(self, one: Any, other: Any) -> dict[str, Any]:
        kept, private = private_of(other), private_of(one)
        if self._channel is not Channel.CALL:  # Only those that Pydantic's `==` compares.
            private = getattr(one, "__pydantic_private__", None) or {}
        return {
            name: item
            for name, item in private.items()
            if type(item) is not type(kept.get(name, MISSING))
            or not (is_resource(item) or self.same(item, kept[name]))
        }


def lost_private(original: Any, rebuilt: Any, channel: Channel) -> dict[str, Any]:
    """Returns the private attributes of a record that decoding does not recreate."""
    return _Comparison(channel).lost_private(original, rebuilt)
