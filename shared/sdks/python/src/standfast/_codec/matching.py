"""Decides how well a value fits an annotation."""

from __future__ import annotations

from collections import abc, deque
from pathlib import PurePath
from typing import Any, Literal

from typing_extensions import is_typeddict

from .annotations import (
    PRIMITIVES,
    Shape,
    is_collection,
    is_custom,
    is_named_tuple,
    is_open,
    is_record,
    item_types,
)
from .classes import is_nameable
from .markers import MARKER
from .scalars import SCALARS

SEQUENCES = (list, tuple, deque, abc.Set)


def accepts(shape: Shape, value: Any) -> bool:
    """Whether a value can be packed by the rules of an annotation that is not a union."""
    cls, kind = shape.cls, type(value)
    if cls is Literal:
        return any(type(option) is kind and option == value for option in shape.arguments)
    if is_typeddict(cls):
        return kind is dict and MARKER not in value and all(type(key) is str for key in value)
    if is_record(cls) or is_named_tuple(cls) or is_custom(cls):
        return kind is cls
    if is_nameable(kind) and kind is not cls:
        return False
    if issubclass(cls, abc.Mapping):
        return isinstance(value, abc.Mapping)
    if is_collection(cls):
        is_sized = isinstance(value, (*SEQUENCES, abc.MappingView))
        return is_sized and len(item_types(shape, len(value))) == len(value)
    if issubclass(cls, PurePath):
        return kind is type(cls())
    return kind is cls and issubclass(cls, (*SCALARS, *PRIMITIVES))


UNRELATED = 3


def rank(shape: Shape, value: Any) -> int:
    """Orders the members of a union by how closely they describe a value."""
    cls = shape.cls
    if is_open(cls):
        return 1
    if cls is Literal or is_typeddict(cls):
        return 0 if accepts(shape, value) else UNRELATED
    if type(value) is cls:
        return 0
    if isinstance(value, cls) or (type(value), cls) == (int, float):
        return 1
    return 2 if accepts(shape, value) else UNRELATED
