"""Python values to their plain JSON form.

The fingerprints of runtime version 1 and the digests of effects depend on this exact form.
"""

from __future__ import annotations

import base64
import dataclasses
import inspect
import json
import math
from collections import UserString
from collections.abc import (
    AsyncIterator,
    ItemsView,
    Iterator,
    KeysView,
    Mapping,
    Sequence,
    Set,
    ValuesView,
)
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from pathlib import PurePath
from typing import Any
from uuid import UUID

from ..errors import CodecError
from .markers import MARKER
from .registry import registered, remedy

DEPTH_MAX = 64
"""The server's limit on nesting."""

SECRET = (
    "secret values are never stored; pass the secret's name instead, "
    "and read its value inside the step that uses it"
)

_serialize = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


class Invalid(Exception):
    """A conversion error. It collects its path while unwinding, so valid values pay nothing."""

    path = ""

    def within(self, key: str | int) -> Invalid:
        is_name = isinstance(key, str) and key.isidentifier()
        self.path = (f".{key}" if is_name else f"[{key!r}]") + self.path
        return self


def dumps(encoded: Any) -> bytes:
    """Serializes an already encoded value on one line."""
    return _serialize(encoded).encode()


def clip(text: str, size: int) -> str:
    """Makes diagnostic text safe to send: valid UTF-8 of at most `size` bytes."""
    return text[:size].encode(errors="replace")[:size].decode(errors="ignore")


def encode(value: Any, name: str, *, lossy: bool = False) -> Any:
    """Returns a copy of `value` that consists only of JSON types.

    `name` is the root of the path in an error. With `lossy`, invalid parts become `None`.
    """
    try:
        return _encode(value, [], lossy)
    except Invalid as error:
        raise CodecError(f"cannot encode {name}{error.path}: {error}") from error.__cause__


def copy_encoded(data: Any) -> Any:
    """Copies an already encoded value. Its strings are shared."""
    if isinstance(data, dict):
        return {key: it if type(it) is str else copy_encoded(it) for key, it in data.items()}
    return list(map(copy_encoded, data)) if isinstance(data, (list, tuple)) else data


class NotPlain(Exception):
    pass


def plain_copy(value: Any, depth: int) -> Any:
    """The fast path. It leaves every error, and so its path, to `Packer`."""
    kind = type(value)
    if kind is str:
        return value if value.isascii() else json_form(value)
    if kind is dict and depth and MARKER not in value:
        fields = {}
        for key, item in value.items():
            if type(key) is not str or not (key.isascii() or json_form(key)):
                raise NotPlain
            is_text = type(item) is str and item.isascii()
            fields[key] = item if is_text else plain_copy(item, depth - 1)
        return fields
    elif kind is list and depth:
        return [plain_copy(item, depth - 1) for item in value]
    elif kind is bool or value is None or (kind is int and -(2**63) <= value < 2**64):
        return value
    elif kind is float and math.isfinite(value):
        return value
    raise NotPlain


def json_form(value: Any) -> Any:
    """Like `encode`, for a part of a value: raises `Invalid`."""
    return _encode(value, [], False)


def _encode(value: Any, parents: list[int], lossy: bool) -> Any:
    kind = type(value)
    try:
        if kind is str:
            if not value.isascii():
                value.encode()
        elif kind is int:
            if not -(2**63) <= value < 2**64:
                raise Invalid("the integer exceeds 64 bits; use a string or a Decimal")
        elif kind is float:
            if not math.isfinite(value):
                raise Invalid(f"JSON has no {value}; use None or a string")
        elif value is not None and kind is not bool:
            return _compound(value, parents, lossy)
        return value
    except Exception as error:
        if lossy:
            return None
        if isinstance(error, Invalid):
            raise
        raise Invalid(f"{type(error).__name__}: {error}") from error


def _compound(value: Any, parents: list[int], lossy: bool) -> Any:
    if id(value) in parents:
        raise Invalid("the value contains itself")
    if len(parents) >= DEPTH_MAX:
        raise Invalid(f"the value is nested more than {DEPTH_MAX} levels deep")
    parents = [*parents, id(value)]
    if type(value) not in (dict, list):
        value = simplify(value)
    if isinstance(value, dict):
        fields = {}
        for key, item in value.items():
            name = key if type(key) is str and key.isascii() else key_form(key)
            if name in fields:
                raise Invalid(f"two keys are both encoded as {name!r}")
            try:
                fields[name] = _encode(item, parents, lossy)
            except Invalid as error:
                error.within(name)
                raise
        return fields
    if isinstance(value, (list, Set)):
        items = []
        try:
            for item in value:
                items.append(_encode(item, parents, lossy))
        except Invalid as error:
            error.within(len(items))
            raise
        # A set's order differs between processes, which would change request digests.
        return items if isinstance(value, list) else sorted(items, key=set_order)
    return _encode(value, parents, lossy)


def set_order(item: Any) -> tuple[str, float]:
    return ("", item) if isinstance(item, (int, float)) else (_serialize(item), 0)


def key_form(key: Any) -> str:
    encoded = _encode(key, [], False)
    if isinstance(encoded, (dict, list)):
        raise Invalid(f"a {type(key).__name__} cannot be a key; use a string")
    return encoded if isinstance(encoded, str) else _serialize(encoded)


def simplify(value: Any) -> Any:
    """Converts the outermost layer of a value."""
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, (int, float)):
        return int(value) if isinstance(value, int) else float(value)
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, timedelta):
        seconds, micros = divmod(abs(value) // timedelta(microseconds=1), 1_000_000)
        number = f"{seconds}.{micros:06}".rstrip("0").rstrip(".")
        return f"{'-' if value.days < 0 else ''}PT{number}S"
    if isinstance(value, (Decimal, Fraction, UUID, PurePath, UserString)):
        return str(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return base64.b64encode(value).decode()
    if hasattr(type(value), "model_dump"):
        return value.model_dump(mode="json")
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, (Sequence, KeysView, ValuesView, ItemsView)):
        return list(value)
    if isinstance(value, Set):
        return value
    if hasattr(type(value), "tolist"):  # NumPy arrays and scalars
        return value.tolist()
    if is_secret(value):
        raise Invalid(SECRET)
    if codec := registered(type(value)):
        return codec.encode(value)
    advice = f"use JSON types, a dataclass or a Pydantic model, or {remedy(type(value))}"
    if inspect.isawaitable(value):
        advice = "await it first"
    elif isinstance(value, (Iterator, AsyncIterator)):
        advice = "collect its items in a list"
    raise Invalid(f"the type {type(value).__name__} is not supported; {advice}")


def is_secret(value: Any) -> bool:
    return hasattr(type(value), "get_secret_value")
