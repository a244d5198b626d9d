"""JSON to the Python type that an annotation names."""

from __future__ import annotations

import base64
import dataclasses
import inspect
import json
import re
import sys
from collections import abc, deque
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import lru_cache
from pathlib import PurePath
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin
from uuid import UUID

from typing_extensions import get_type_hints, is_typeddict

from ..errors import CodecError
from .encoding import Invalid

_SCALARS = (Enum, date, time, timedelta, Decimal, Fraction, UUID, PurePath, bytes, bytearray)
_COLLECTIONS = (tuple, abc.Set, deque)
_ABSTRACT_LISTS = (abc.Iterable, abc.Collection, abc.Sequence, abc.MutableSequence)
_JSON_NAMES = {
    NoneType: "null",
    bool: "a boolean",
    int: "an integer",
    float: "a number",
    str: "a string",
    list: "an array",
    dict: "an object",
}
_DURATION = re.compile(r"(-)?P(?=.*\d)(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?")


def decode(value: Any, annotation: Any, name: str) -> Any:
    """Converts JSON to `annotation`. `name` is the root of the path in an error.

    An annotation made only of JSON types needs no conversion and, as elsewhere in Python, is not
    enforced.
    """
    if annotation is Any:
        return value
    try:
        converts = _cached_converts(annotation)
    except TypeError:  # The annotation is not hashable.
        converts = _converts(annotation)
    try:
        return _decode(value, annotation) if converts else value
    except Invalid as error:
        message = f"the {name} does not fit its type: {name}{error.path}: {error}"
        raise CodecError(message) from None


def resolve(annotation: Any, names: dict[str, Any]) -> Any:
    """Resolves forward references. Returns `Any` for names that only a type checker can see."""
    try:
        return get_type_hints(SimpleNamespace(__annotations__={"it": annotation}), names, {})["it"]
    except Exception:
        return Any


@lru_cache(maxsize=1024)
def _fields(cls: Any) -> dict[str, Any]:
    fields = {}
    for base in reversed(cls.__mro__):
        module = getattr(sys.modules.get(base.__module__), "__dict__", {})
        names = {**vars(base), **module, base.__name__: base}
        for name, annotation in inspect.get_annotations(base).items():
            fields[name] = resolve(annotation, names)
    return fields


def _split(annotation: Any) -> tuple[Any, tuple[Any, ...]]:
    """Returns a type's origin and arguments, looking through aliases."""
    if get_origin(annotation) is Annotated:
        return _split(get_args(annotation)[0])
    if hasattr(annotation, "__supertype__"):
        return _split(annotation.__supertype__)
    if type(annotation).__name__ == "TypeAliasType":
        return _split(annotation.__value__)
    return get_origin(annotation) or annotation, get_args(annotation)


def _converts(annotation: Any, parents: tuple[Any, ...] = ()) -> bool:
    if annotation in parents:
        return False
    cls, arguments = _split(annotation)
    if is_typeddict(cls):
        arguments = tuple(_fields(cls).values())
    elif isinstance(cls, type) and (
        issubclass(cls, _SCALARS + _COLLECTIONS)
        or dataclasses.is_dataclass(cls)
        or hasattr(cls, "model_validate")
        or (issubclass(cls, abc.Mapping) and arguments and arguments[0] in (int, float, bool))
    ):
        return True
    return any(_converts(argument, (*parents, annotation)) for argument in arguments)


_cached_converts = lru_cache(maxsize=1024)(_converts)


def _decode(value: Any, annotation: Any) -> Any:
    cls, arguments = _split(annotation)
    if cls in (Union, UnionType):
        return _union(value, arguments)
    if cls is Literal:
        for option in arguments:
            if value == getattr(option, "value", option):
                return option
        raise Invalid(f"expected one of {list(arguments)}")
    if not isinstance(cls, type):
        return value
    if cls in (NoneType, bool, int, float, str):
        if cls is int and type(value) is float and value.is_integer():
            return int(value)
        return value if cls is float and type(value) is int else _expect(value, cls)
    if hasattr(cls, "model_validate"):
        return _model(value, cls)
    if issubclass(cls, _SCALARS):
        return _scalar(value, cls)
    if dataclasses.is_dataclass(cls) or is_typeddict(cls) or hasattr(cls, "_fields"):
        return _record(value, cls, arguments)
    if issubclass(cls, abc.Mapping):
        keys, values = (*arguments, Any, Any)[:2]
        return {_key(k, keys): _child(v, values, k) for k, v in _expect(value, dict).items()}
    if issubclass(cls, (*_COLLECTIONS, list)) or cls in _ABSTRACT_LISTS:
        return _collection(_expect(value, list), cls, arguments)
    return value


def _expect(value: Any, cls: type) -> Any:
    if type(value) is not cls:
        raise Invalid(f"expected {_JSON_NAMES[cls]}, found {_JSON_NAMES[type(value)]}")
    return value


def _child(value: Any, annotation: Any, key: str | int) -> Any:
    try:
        return _decode(value, annotation)
    except Invalid as error:
        raise error.within(key) from None


def _key(key: str, annotation: Any) -> Any:
    try:
        return _child(key, annotation, key)
    except Invalid as error:
        try:
            return _child(json.loads(key), annotation, key)
        except ValueError:
            raise error from None


def _union(value: Any, options: tuple[Any, ...]) -> Any:
    if type(value) in options and not isinstance(value, (dict, list)):
        return value
    errors = []
    for option in options:
        try:
            return _decode(value, option)
        except Invalid as error:
            errors.append(error)
    raise max(errors, key=lambda error: len(error.path))


@lru_cache(maxsize=1024)
def _model_options(cls: Any) -> dict[str, bool]:
    """Models are encoded by field name, so a model with aliases must accept those names too."""
    supported = inspect.signature(cls.model_validate).parameters
    return {"by_name": True} if "by_name" in supported else {}


def _model(value: Any, cls: Any) -> Any:
    options = _model_options(cls)
    try:
        try:
            return cls.model_validate(value, **options)
        except ValueError:
            if not hasattr(cls, "model_validate_json"):
                raise
            # Strict models accept strings for dates and UUIDs only in JSON mode.
            return cls.model_validate_json(json.dumps(value), **options)
    except ValueError as error:
        raise Invalid(str(error)) from None


def _scalar(value: Any, cls: Any) -> Any:
    expected = f"a {cls.__name__}"
    try:
        if issubclass(cls, Enum):
            expected = f"one of {[member.value for member in cls]}"
            return cls(tuple(value) if isinstance(value, list) else value)
        if issubclass(cls, (date, time)):
            expected = f"an ISO 8601 {cls.__name__}"
            if issubclass(cls, (datetime, time)):  # Python 3.10 does not accept `Z`.
                value = re.sub("Z$", "+00:00", value)
            return cls.fromisoformat(value)
        if issubclass(cls, timedelta):
            expected = "seconds or an ISO 8601 duration such as PT90S"
            return _duration(value)
        if issubclass(cls, (bytes, bytearray)):
            expected = "a Base64 string"
            return cls(base64.b64decode(value, validate=True))
        return cls(str(value) if issubclass(cls, (Decimal, Fraction)) else _expect(value, str))
    except (ValueError, TypeError, ArithmeticError):
        raise Invalid(f"expected {expected}") from None


def _duration(value: Any) -> timedelta:
    match = _DURATION.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        return timedelta(seconds=value)
    days, hours, minutes, seconds = (Fraction(part or 0) for part in match.groups()[1:])
    micros = round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1_000_000)
    return timedelta(microseconds=-micros if match[1] else micros)


def _record(value: Any, cls: Any, arguments: tuple[Any, ...]) -> Any:
    """Decodes a dataclass, a named tuple or a `TypedDict`."""
    if issubclass(cls, tuple) and isinstance(value, list) and len(value) <= len(cls._fields):
        value = dict(zip(cls._fields, value, strict=False))
    types = _fields(cls)
    if arguments:
        bound = dict(zip(cls.__parameters__, arguments, strict=False))
        types = {name: _substitute(annotation, bound) for name, annotation in types.items()}
    fields = {k: _child(v, types.get(k, Any), k) for k, v in _expect(value, dict).items()}
    if is_typeddict(cls):
        return fields
    declared = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ()
    late = {f.name: fields.pop(f.name) for f in declared if not f.init and f.name in fields}
    try:
        record = cls(**fields)
    except (TypeError, ValueError) as error:
        raise _field_error(cls, fields) or Invalid(str(error)) from None
    for name, item in late.items():
        object.__setattr__(record, name, item)
    return record


def _field_error(cls: Any, fields: dict[str, Any]) -> Invalid | None:
    """Names an unknown or missing field, if that is why a constructor failed."""
    known = inspect.signature(cls).parameters
    if any(p.kind in (p.VAR_KEYWORD, p.VAR_POSITIONAL) for p in known.values()):
        return None
    if unknown := fields.keys() - known.keys():
        names = ", ".join(known) or "no fields"
        return Invalid(f"unknown field; {cls.__name__} has {names}").within(min(unknown))
    for name, parameter in known.items():
        if name not in fields and parameter.default is parameter.empty:
            return Invalid(f"missing field `{name}`, which {cls.__name__} requires")
    return None


def _substitute(annotation: Any, bound: dict[Any, Any]) -> Any:
    if variables := getattr(annotation, "__parameters__", ()):
        return annotation[tuple(bound.get(variable, Any) for variable in variables)]
    return bound.get(annotation, annotation)


def _collection(value: list[Any], cls: Any, arguments: tuple[Any, ...]) -> Any:
    if cls is not tuple or not arguments or arguments[-1] is ...:
        arguments = (arguments[:1] or (Any,)) * len(value)
    if len(arguments) != len(value):
        raise Invalid(f"expected {len(arguments)} items, found {len(value)}")
    items = [_child(item, arguments[index], index) for index, item in enumerate(value)]
    if inspect.isabstract(cls):
        cls = set if issubclass(cls, abc.Set) else list
    try:
        return cls(items)
    except TypeError as error:
        raise Invalid(str(error)) from None
