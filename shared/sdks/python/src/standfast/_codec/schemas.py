"""The JSON types that an annotation accepts."""

from __future__ import annotations

import dataclasses
from collections import abc
from datetime import timedelta
from enum import Enum
from types import NoneType, UnionType
from typing import Any, Literal, Union

from .decoding import _ABSTRACT_LISTS, _COLLECTIONS, _SCALARS, _split

# In order, because `bool` is an `int`.
_PRIMITIVES = {NoneType: "null", bool: "boolean", int: "integer", float: "number", str: "string"}


def json_types(annotation: Any) -> list[str]:
    """Returns JSON Schema type names, or none if the annotation may accept anything."""
    cls, arguments = _split(annotation)
    if cls in (Union, UnionType):
        return _any_of(arguments)
    if cls is Literal:
        return _any_of(type(getattr(option, "value", option)) for option in arguments)
    if not isinstance(cls, type):
        return []
    if issubclass(cls, Enum):
        return _any_of(type(member.value) for member in cls)
    for primitive, name in _PRIMITIVES.items():
        if issubclass(cls, primitive):
            return [name]
    if issubclass(cls, timedelta):
        return ["number", "string"]
    if issubclass(cls, _SCALARS):
        return ["string"]
    if hasattr(cls, "_fields"):
        return ["array", "object"]
    if issubclass(cls, abc.Mapping) or dataclasses.is_dataclass(cls):
        return ["object"]
    if issubclass(cls, (*_COLLECTIONS, list)) or cls in _ABSTRACT_LISTS:
        return ["array"]
    return []  # Pydantic validates its models itself.


def _any_of(annotations: abc.Iterable[Any]) -> list[str]:
    options = [json_types(annotation) for annotation in annotations]
    return sorted({name for names in options for name in names}) if all(options) else []
