"""Converts the values that a call uses to JSON that is the same in every process."""

from __future__ import annotations

import ipaddress
import json
import math
import re
from collections import deque
from dataclasses import dataclass, field
from datetime import date, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from pathlib import PurePath
from types import MappingProxyType
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from ...types import Json
from ..identity import digest
from .bytecode import Key
from .objects import MISSING, class_attribute, fields, innermost, is_record
from .reach import CONTAINERS, Reach, Read
from .redaction import NOT_COVERED, environment_secrets, is_secret, redacted

DEPTH_MAX = 24
VALUES_MAX = 100_000
"""Of one variable. Reading more would stall the worker's other tasks."""

SCANNED_CHARS_MAX = 1 << 16
"""A longer string is not searched for credentials, and so only its digest is shown."""

_NUMBERS = (int, float, Decimal, Fraction, Enum, date, time, timedelta, type(None))
_AS_TEXT = (
    *(Decimal, Fraction, complex, range, UUID, PurePath),
    *(date, time, timedelta, timezone, ZoneInfo, ipaddress.IPv4Address, ipaddress.IPv6Address),
)
_SETS = (set, frozenset)


@dataclass
class Entry:
    """The description of one variable."""

    data: Any = NOT_COVERED
    #: What is covered besides `data`, such as the classes of its objects.
    hidden: list[Any] = field(default_factory=list)
    #: True if `data` is covered but not shown. A module's strings are often credentials.
    is_private: bool = False
    is_changed_by_code: bool = field(default=False, compare=False)


class _TooLarge(Exception):
    pass


class Renderer:
    def __init__(self, reach: Reach) -> None:
        self._reach = reach
        self._secrets: frozenset[str] | None = None
        self._begin(Read("", None))

    def entry(self, read: Read) -> Entry:
        entry = self._begin(read)
        try:
            names = (*re.split(r"[.\[]", read.name), str(read.member))
            if not any(is_secret(name, read.value) for name in names):
                entry.data = self._member(read.holder, read.member, read.value, read.is_shared)
        except Exception:  # It is too large, or another thread is changing it.
            return Entry()
        if entry.data == NOT_COVERED:
            return Entry(is_changed_by_code=entry.is_changed_by_code)
        entry.hidden = sorted(self._hidden)
        entry.is_private = read.is_global and not issubclass(type(read.value), _NUMBERS)
        return entry

    def default(self, name: str, value: Any) -> Any:
        entry = self.entry(Read(name, value))
        if issubclass(type(value), Enum):
            return f"{entry.data} ({digest(json.dumps(entry.hidden).encode())})"
        return entry.data

    def _begin(self, read: Read) -> Entry:
        self._read, self._entry, self._room = read, Entry(), VALUES_MAX
        self._parents: list[int] = []
        self._hidden: set[str] = set()
        return self._entry

    def _member(self, holder: Any, name: Key, value: Any, is_shared: bool) -> Any:
        """State that the code changes differs between processes if other tasks share it."""
        if self._reach.writes.assigns(holder, name):
            self._entry.is_changed_by_code = True
            if is_shared or value is None:  # `None` is the usual start of a lazy connection.
                return NOT_COVERED
        return self._data(value, is_shared)

    def _data(self, value: Any, is_shared: bool) -> Any:
        if (room := self._room - 1) < 0:
            raise _TooLarge
        self._room, kind = room, type(value)
        if value is None or kind is bool:
            return value
        if issubclass(kind, Enum):
            self._hidden.add(json.dumps([kind.__name__, self._data(value._value_, False)]))
            return value._name_
        if issubclass(kind, str):
            return self._text(str.__str__(value))
        if issubclass(kind, int):
            return int(value) if abs(value) < 2**53 else _large_integer(value)
        if issubclass(kind, float):
            return float(value) if math.isfinite(value) else str(float(value))
        if issubclass(kind, _AS_TEXT):
            return self._text(str(value))
        if kind is re.Pattern:
            return self._data(value.pattern, False)
        if issubclass(kind, (bytes, bytearray)):
            return f"{len(value)} bytes ({digest(bytes(value))})"
        if id(value) in self._parents:
            return f"(refers to level {self._parents.index(id(value))})"
        if value is MISSING or len(self._parents) >= DEPTH_MAX:
            return NOT_COVERED
        if self._reach.follow(
            self._read.part(self._read.name, value)._replace(is_shared=is_shared)
        ):
            return f"function {getattr(innermost(value), '__name__', '')}"
        self._parents.append(id(value))
        data = self._composite(value, is_shared or self._reach.is_shared(value))
        self._parents.pop()
        return data

    def _composite(self, value: Any, is_shared: bool) -> Any:
        kind, application = type(value), self._reach.application
        if class_attribute(kind, "get_secret_value") is not MISSING or self._reach.is_opaque(value):
            return NOT_COVERED
        if self._reach.writes.changes(value):
            self._entry.is_changed_by_code = True
            if is_shared and issubclass(kind, CONTAINERS):
                return NOT_COVERED
        if application.describes(kind):
            self._hidden.add(kind.__qualname__)
            self._reach.note_instance(kind)
        if issubclass(kind, (dict, MappingProxyType)):
            return self._object(value, list(value.items()), is_shared)
        if issubclass(kind, tuple) and (named := fields(value)):
            return self._object(value, list(named.items()), is_shared)
        if issubclass(kind, (list, tuple, deque, *_SETS)):
            items = [self._data(item, is_shared) for item in list(value)]
            return sorted(items, key=_order) if issubclass(kind, _SETS) else items
        # A service that outlives tasks has counters and connections among its attributes.
        if not application.describes(kind) or (is_shared and not is_record(kind)):
            return NOT_COVERED
        members = list(fields(value).items())
        if is_record(kind) or not application.has_library_base(kind):
            return self._object(value, members, is_shared)
        public = [member for member in members if not member[0].startswith("_")]
        return self._object(value, public, is_shared) | {"…": NOT_COVERED}

    def _object(self, holder: Any, members: list[tuple[Any, Any]], is_shared: bool) -> Json:
        pairs: list[tuple[str, Any]] = []
        for key, value in members:
            name = key if type(key) is str else None
            if name and is_secret(name, value):
                data = NOT_COVERED
            else:
                data = self._member(holder, name, value, is_shared)
            pairs.append((self._text(name) if name else _order(self._data(key, is_shared)), data))
        found = dict(pairs)
        if len(found) < len(pairs):  # Such as the keys 1 and "1".
            return {"items": sorted(pairs, key=_order)}
        return found

    def _text(self, text: str) -> str:
        if len(text) > SCANNED_CHARS_MAX:
            return f"{len(text)} characters ({digest(text.encode(errors='backslashreplace'))})"
        if self._secrets is None:
            self._secrets = environment_secrets()
        return redacted(text, self._secrets).encode(errors="backslashreplace").decode()


def _order(data: Any) -> str:
    return json.dumps(data, sort_keys=True)


def _large_integer(value: int) -> str:
    """Python refuses to write an integer with thousands of decimal digits."""
    return str(int(value)) if value.bit_length() < 2048 else hex(value)
