"""Reads and builds dataclasses and Pydantic models. Pydantic is imported only by its users."""

from __future__ import annotations

import copy
import dataclasses
import functools
import inspect
import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Set
from types import MemberDescriptorType
from typing import Any

from .annotations import PRIMITIVES, cached, is_pydantic, is_record, pydantic_fields
from .encoding import Invalid
from .journals import is_old_journal
from .registry import remedy

MISSING: Any = dataclasses.MISSING


@cached
def is_model(cls: type) -> bool:
    return is_pydantic(cls) and not dataclasses.is_dataclass(cls)


@cached
def is_root_model(cls: type) -> bool:
    return bool(getattr(cls, "__pydantic_root_model__", False))


@cached
def origin_of(cls: type) -> type:
    """Returns `Page` for the Pydantic model `Page[int]`."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


@cached
def field_names(cls: Any) -> tuple[str, ...]:
    if is_model(cls):
        return tuple(pydantic_fields(cls))
    return tuple(field.name for field in dataclasses.fields(cls))


def fields_of(record: Any) -> dict[str, Any]:
    """Returns the values of the fields, including a model's extra ones."""
    cls = type(record)
    if not is_model(cls):
        return {name: getattr(record, name) for name in field_names(cls) if hasattr(record, name)}
    fields = {name: vars(record)[name] for name in field_names(cls) if name in vars(record)}
    return fields | {name: it for name, it in extra_of(record).items() if name not in fields}


def require_loaded(record: Any) -> None:
    """Refuses a record that lacks a field for which its reader would get another value."""
    cls = type(record)
    for name in field_names(cls):
        if name in vars(record) if is_model(cls) else hasattr(record, name):
            continue
        field = (pydantic_fields(cls) if is_pydantic(cls) else cls.__dataclass_fields__)[name]
        has_default = default_of(cls, name) is not MISSING
        has_factory = field.default_factory not in (None, MISSING)
        if (has_default or has_factory or name in _descriptors(cls)) and not is_old_journal():
            raise Invalid(
                f"this field of {cls.__name__} is not loaded; load it first, as "
                "`session.refresh(row)` does after a commit"
            ).within(name)


def require_restorable(record: Any) -> None:
    """Also refuses a record whose class manages further state, such as an ORM's relationships."""
    require_loaded(record)
    cls = type(record)
    if (others := _descriptors(cls).difference(field_names(cls))) and not is_old_journal():
        raise Invalid(
            f"this attribute of {cls.__name__} is not a field, so its value would be lost; "
            f"use a model that has only fields, or {remedy(cls)}"
        ).within(min(others))


@cached
def _descriptors(cls: type) -> frozenset[str]:
    """Returns the public attributes that the class intercepts, other than computed ones."""
    members = {name: it for base in reversed(cls.__mro__) for name, it in vars(base).items()}
    return frozenset(
        name
        for name, it in members.items()
        if inspect.isdatadescriptor(it) and not isinstance(it, (property, MemberDescriptorType))
        if not name.startswith("_")
    ).difference(getattr(cls, "model_computed_fields", ()))


def extra_of(record: Any) -> dict[str, Any]:
    return getattr(record, "__pydantic_extra__", None) or {}


def private_of(record: Any) -> dict[str, Any]:
    """Returns the attributes that are neither fields nor caches."""
    cls = type(record)
    others = getattr(record, "__dict__", {}).keys() - field_names(cls)
    own = {
        name: vars(record)[name]
        for name in sorted(others)
        if not name.startswith("__")
        and not isinstance(inspect.getattr_static(cls, name, None), functools.cached_property)
    }
    return own | (getattr(record, "__pydantic_private__", None) or {})


def unset_of(record: Any) -> set[str]:
    if not is_model(type(record)):
        return set()
    return set(field_names(type(record))).difference(record.__pydantic_fields_set__)


def default_of(cls: Any, name: str) -> Any:
    """Returns a field's default, or `MISSING` if it has none or it may vary."""
    field = (pydantic_fields(cls) if is_pydantic(cls) else cls.__dataclass_fields__).get(name)
    if field is None:
        return MISSING
    if field.default_factory in (list, dict, set, tuple, frozenset):
        return field.default_factory()
    return MISSING if type(field.default).__name__ == "PydanticUndefinedType" else field.default


def is_excluded(cls: type, name: str) -> bool:
    return getattr(pydantic_fields(cls).get(name), "exclude", None) is True


def dump(record: Any) -> Any:
    """Returns Pydantic's JSON form of a model or a Pydantic dataclass."""
    if is_model(type(record)):
        return record.model_dump(mode="json", warnings=False)
    return record.__pydantic_serializer__.to_python(record, mode="json", warnings=False)


def align(value: Any, data: Any, pointer: str = "") -> Iterator[tuple[Any, Any, str]]:
    """Pairs the parts of a value with those of its dump, as far as their structures agree."""
    if type(value) in PRIMITIVES:
        return
    if is_root_model(type(value)):
        yield from align(value.root, data, pointer)
        return
    if isinstance(value, (list, tuple, deque, Set)) and isinstance(data, list):
        for index, (item, part) in enumerate(zip(value, data, strict=False)):
            yield from align(item, part, f"{pointer}/{index}")
    elif isinstance(data, dict) and is_record(type(value)):
        for name, item in fields_of(value).items():
            key = name if name in data else _serialization_alias(type(value), name)
            if type(item) not in PRIMITIVES and key in data:
                yield from align(item, data[key], child_pointer(pointer, name))
    elif isinstance(data, dict) and isinstance(value, Mapping):
        for (key, part), item in zip(data.items(), value.values(), strict=False):
            yield from align(item, part, child_pointer(pointer, key))
    yield value, data, pointer


def _serialization_alias(cls: type, name: str) -> Any:
    return getattr(pydantic_fields(cls).get(name), "serialization_alias", None)


def child_pointer(pointer: str, name: str) -> str:
    return f"{pointer}/{name.replace('~', '~0').replace('/', '~1')}"


@cached
def adapter(annotation: Any) -> Any:
    """Returns Pydantic's validator and serializer of a type, or `None` if it has none."""
    from pydantic import PydanticUserError, TypeAdapter

    try:
        return TypeAdapter(annotation)
    except PydanticUserError:
        return None


def _validators(annotation: Any) -> tuple[Callable[..., Any], Callable[..., Any] | None]:
    if isinstance(annotation, type) and hasattr(annotation, "model_validate"):
        return annotation.model_validate, getattr(annotation, "model_validate_json", None)
    if found := adapter(annotation):
        return found.validate_python, found.validate_json
    raise Invalid(f"Pydantic cannot validate {annotation}")


@cached
def _accepts_names(annotation: Any) -> bool:
    return "by_name" in inspect.signature(_validators(annotation)[0]).parameters


def validate_json(annotation: Any, data: Any) -> Any:
    """Lets Pydantic convert JSON, in which a field can have its name or its alias."""
    from_python, from_json = _validators(annotation)
    options = {"by_name": True} if _accepts_names(annotation) else {}
    text = json.dumps(data)
    try:
        try:
            return from_python(json.loads(text), **options)  # A validator may change its input.
        except ValueError:
            if from_json is None:
                raise
            # Strict models accept strings for dates and UUIDs only in JSON mode.
            return from_json(text, **options)
    except ValueError as error:
        raise Invalid(str(error)) from None


def validate(annotation: Any, value: Any) -> Any:
    options = {"by_name": True, "by_alias": False} if _accepts_names(annotation) else {}
    try:
        return _validators(annotation)[0](value, **options)
    except ValueError as error:
        raise Invalid(str(error)) from None


def construct(cls: Any, fields: dict[str, Any]) -> Any:
    """Builds a record or a named tuple as its user would, with validation."""
    if is_pydantic(cls):
        return validate(cls, fields.get("root") if is_root_model(cls) else fields)
    declared = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ()
    late = {f.name: fields[f.name] for f in declared if not f.init and f.name in fields}
    given = {name: item for name, item in fields.items() if name not in late}
    try:
        record = cls(**given)
    except (TypeError, ValueError) as error:
        raise _field_error(cls, given) or Invalid(str(error)) from None
    assign(record, late)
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


def allocate(cls: Any, fields: dict[str, Any]) -> Any:
    """Builds a record without running its validators. Fields that are not given get defaults."""
    record = object.__new__(cls)
    if is_model(cls):
        object.__setattr__(record, "__pydantic_fields_set__", set())
        private = {k: _initial(it) for k, it in cls.__private_attributes__.items()}
        private = {name: item for name, item in private.items() if item is not MISSING}
        if not is_root_model(cls):
            extra: Any = {} if cls.model_config.get("extra") == "allow" else None
            object.__setattr__(record, "__pydantic_extra__", extra)
        if cls.__private_attributes__ or not is_root_model(cls):
            state = private if cls.__private_attributes__ else None
            object.__setattr__(record, "__pydantic_private__", state)
    declared = pydantic_fields(cls) if is_pydantic(cls) else cls.__dataclass_fields__
    values = {k: fields[k] if k in fields else _initial(declared[k]) for k in field_names(cls)}
    assign(record, {k: v for k, v in (values | fields).items() if v is not MISSING})
    return record


def _initial(field: Any) -> Any:
    if field.default_factory not in (None, MISSING):
        return field.default_factory()
    if field.default is MISSING or type(field.default).__name__ == "PydanticUndefinedType":
        return MISSING
    return copy.deepcopy(field.default)


def assign(record: Any, fields: dict[str, Any]) -> None:
    """Sets fields without validation, even if the record is frozen. Skips removed fields."""
    cls = type(record)
    declared = field_names(cls) if fields else ()
    for name, item in fields.items():
        if name not in declared:
            if getattr(record, "__pydantic_extra__", None) is not None:
                record.__pydantic_extra__[name] = item
        elif is_model(cls):
            vars(record)[name] = item
        else:
            object.__setattr__(record, name, item)


def assign_private(record: Any, attributes: dict[str, Any]) -> None:
    for name, item in attributes.items():
        is_declared = name in getattr(type(record), "__private_attributes__", ())
        (record.__pydantic_private__ if is_declared else vars(record))[name] = item


def only_assigns(cls: Any) -> bool:
    """Whether a dataclass has the generated constructor, which only sets each field."""
    is_generated = getattr(cls.__init__, "__code__", None) and cls.__init__.__code__.co_filename
    has_hooks = hasattr(cls, "__post_init__") or (
        cls.__setattr__ is not object.__setattr__ and not cls.__dataclass_params__.frozen
    )
    is_complete = len(cls.__dataclass_fields__) == len(dataclasses.fields(cls))
    return is_generated == "<string>" and is_complete and not has_hooks
