"""The JSON Schema that an annotation implies."""

from __future__ import annotations

import dataclasses
from collections import abc
from datetime import timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from types import NoneType
from typing import Any, Literal, Union

from typing_extensions import is_typeddict

from .annotations import (
    Shape,
    entry_types,
    field_types,
    is_collection,
    is_named_tuple,
    is_open,
    is_pydantic,
    item_types,
    split,
)
from .encoding import json_form
from .registry import registered
from .scalars import SCALARS

# In order, because `bool` is an `int`.
_PRIMITIVES = {NoneType: "null", bool: "boolean", int: "integer", float: "number", str: "string"}

DEPTH_MAX = 4
"""Ends the recursion of a recursive type, and bounds the size of a worker's announcement."""


def json_schema(annotation: Any, depth: int = DEPTH_MAX) -> dict[str, Any]:
    """Returns a schema that rejects only what does not fit. `type` lists every accepted type."""
    shape = split(annotation)
    cls = shape.cls
    if is_open(cls) or not depth or (isinstance(cls, type) and registered(cls)):
        return {}
    if cls is Union:
        options = [json_schema(member, depth) for member in shape.arguments]
        is_detailed = all(options) and any(len(option) > 1 for option in options)
        return _types_of(options) | ({"anyOf": options} if is_detailed else {})
    if cls is Literal or issubclass(cls, Enum):
        values = [json_form(it) for it in (shape.arguments if cls is Literal else cls)]
        schema = _types_of([json_schema(type(value)) for value in values])
        # An enum can accept further values, through `_missing_` or as flags.
        return schema | ({"enum": values} if cls is Literal else {})
    for primitive, name in _PRIMITIVES.items():
        if issubclass(cls, primitive):
            return {"type": [name]}
    if issubclass(cls, timedelta):
        return {"type": ["number", "string"]}
    if issubclass(cls, SCALARS):
        # A string from the command line must stay one, but a number inside JSON is accepted.
        is_number = depth < DEPTH_MAX and issubclass(cls, (Decimal, Fraction))
        return {"type": ["number", "string"] if is_number else ["string"]}
    if is_named_tuple(cls):
        return {"type": ["array", "object"]}
    if issubclass(cls, abc.Mapping) or dataclasses.is_dataclass(cls):
        return {"type": ["object"], **_contents(shape, depth - 1)}
    if is_collection(cls):
        return {"type": ["array"], **_contents(shape, depth - 1)}
    return {}  # Pydantic validates its models itself.


def _contents(shape: Shape, depth: int) -> dict[str, Any]:
    cls = shape.cls
    if shape.constrained is not None or is_pydantic(cls):
        return {}  # A validator may accept other contents.
    found: dict[str, Any]
    if is_typeddict(cls) or dataclasses.is_dataclass(cls):
        types = field_types(cls, shape.arguments)
        found = {"properties": {name: _part(it, depth) for name, it in types.items()}}
    elif issubclass(cls, abc.Mapping):
        found = {"additionalProperties": _part(entry_types(shape)[1], depth)}
    elif len(items := item_types(shape, 1)) == 1:
        found = {"items": _part(items[0], depth)}
    else:
        found = {"prefixItems": [_part(item, depth) for item in items]}
    return {keyword: schema for keyword, schema in found.items() if schema}


def _part(annotation: Any, depth: int) -> dict[str, Any]:
    return json_schema(annotation, depth) if split(annotation).constrained is None else {}


def _types_of(options: list[dict[str, Any]]) -> dict[str, Any]:
    if not options or not all(options):
        return {}
    return {"type": sorted({name for option in options for name in option["type"]})}
