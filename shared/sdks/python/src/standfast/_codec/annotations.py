"""Reads type annotations."""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections import abc, deque
from collections.abc import Callable
from functools import lru_cache, wraps
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Literal, NamedTuple, TypeVar, Union, get_args, get_origin

from typing_extensions import Self, get_type_hints, is_typeddict

from .frames import is_tabular_class
from .registry import registered
from .scalars import SCALARS

T = TypeVar("T")

PRIMITIVES = (NoneType, bool, int, float, str)
COLLECTIONS = (list, tuple, abc.Set, deque)
ABSTRACT_LISTS = (abc.Iterable, abc.Collection, abc.Sequence, abc.MutableSequence)

_QUALIFIERS = ("Required", "NotRequired", "ReadOnly", "Final")
_CONSTRAINT_PACKAGES = ("pydantic", "pydantic_core", "annotated_types")


@dataclasses.dataclass(frozen=True)
class Unresolved:
    """Stands for an annotation with a name that only a type checker can see. It acts as `Any`."""

    reason: str


class Shape(NamedTuple):
    #: A class, `Union`, `Literal`, `Any` or an `Unresolved`.
    cls: Any
    arguments: tuple[Any, ...] = ()
    #: The `Annotated` type, if it has metadata that Pydantic enforces.
    constrained: Any = None


def cached(function: Callable[[Any], T]) -> Callable[[Any], T]:
    """Caches by identity, because `A | B` equals `B | A`, and metadata may not be hashable."""
    results: dict[int, tuple[Any, T]] = {}

    @wraps(function)
    def lookup(annotation: Any) -> T:
        found = results.get(id(annotation))
        if found is None:
            if len(results) >= 4096:
                results.clear()
            found = results[id(annotation)] = annotation, function(annotation)
        return found[1]

    return lookup


def resolve(annotation: Any, names: dict[str, Any]) -> Any:
    """Resolves the forward references in an annotation from the program's source."""
    holder = SimpleNamespace(__annotations__={"it": annotation})
    try:
        return get_type_hints(holder, names, {}, include_extras=True)["it"]
    except Exception as error:
        return Unresolved(str(error))


@cached
def split(annotation: Any) -> Shape:
    """Looks through aliases and qualifiers. A union's arguments contain no further unions."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        shape = split(arguments[0])
        is_constrained = "pydantic" in sys.modules and any(map(_is_constraint, arguments[1:]))
        return shape._replace(constrained=annotation) if is_constrained else shape
    if getattr(origin, "_name", None) in _QUALIFIERS:
        return split(arguments[0])
    if isinstance(annotation, dataclasses.InitVar):
        return split(annotation.type)
    cls: Any = NoneType if annotation is None else origin or annotation
    if type(cls).__name__ == "TypeAliasType":
        names = {**_module_names(cls), cls.__name__: cls}
        bound = dict(zip(cls.__type_params__, arguments, strict=False))
        return split(_substitute(resolve(cls.__value__, names), bound))
    if type(cls).__name__ == "NewType":
        return split(cls.__supertype__)
    if cls in (Union, UnionType):
        flat = tuple(member for item in arguments for member in members(item))
        # Flattening drops the metadata of an inner union, so Pydantic checks the whole.
        hides = any(split(it).cls is Union and split(it).constrained for it in arguments)
        return Shape(Union, flat, Annotated[annotation, None] if hides else None)
    if getattr(cls, "_name", None) == "Literal":
        return Shape(Literal, arguments)
    if isinstance(cls, Unresolved):
        return Shape(cls)
    if not isinstance(cls, type) or cls is object or getattr(cls, "_is_protocol", False):
        return Shape(Any)
    return Shape(cls, arguments)


def _is_constraint(metadata: Any) -> bool:
    if type(metadata).__name__ == "FieldInfo":  # It may have only a description.
        return bool(metadata.metadata or metadata.discriminator)
    package = type(metadata).__module__.partition(".")[0]
    return package in _CONSTRAINT_PACKAGES or hasattr(metadata, "__get_pydantic_core_schema__")


def is_open(cls: Any) -> bool:
    """Whether a shape's class says nothing about the value."""
    return cls is Any or isinstance(cls, Unresolved)


def members(annotation: Any) -> tuple[Any, ...]:
    shape = split(annotation)
    return shape.arguments if shape.cls is Union else (annotation,)


@cached
def labelled_members(annotation: Any) -> dict[str, Any]:
    """Returns the members of a union by the names that markers use for them."""
    found: dict[str, Any] = {}
    for member in members(annotation):
        label = _label(member)
        found[f"{label}#{len(found)}" if label in found else label] = member
    return found


def _label(annotation: Any, depth: int = 3) -> str:
    cls, arguments, _ = split(annotation)
    name = "Any" if is_open(cls) else str(cls.__name__)
    if not arguments or cls is Literal or not depth:
        return name
    labels = [_label(argument, depth - 1) for argument in arguments if argument is not ...]
    return " | ".join(sorted(labels)) if cls is Union else f"{name}[{', '.join(labels)}]"


def is_named_tuple(cls: type) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


def is_collection(cls: type) -> bool:
    return issubclass(cls, COLLECTIONS) or cls in ABSTRACT_LISTS


@cached
def is_pydantic(cls: type) -> bool:
    """Whether a class is a Pydantic model or a Pydantic dataclass."""
    return "__pydantic_validator__" in vars(cls)


@cached
def is_record(cls: type) -> bool:
    return dataclasses.is_dataclass(cls) or is_pydantic(cls)


def is_custom(cls: type) -> bool:
    """Whether a class that is not a record has a JSON form that Pydantic or the class defines."""
    if hasattr(cls, "model_validate"):
        return True
    is_known = cls.__module__ in ("ipaddress", "re", "zoneinfo") or cls is complex
    return "pydantic" in sys.modules and (is_known or hasattr(cls, "__get_pydantic_core_schema__"))


def is_opaque(cls: Any) -> bool:
    """Whether a shape's class can only be restored by a codec."""
    if is_open(cls) or cls in (Union, Literal):
        return False
    is_standard = issubclass(cls, (*PRIMITIVES, *SCALARS, abc.Mapping)) or is_collection(cls)
    return not (is_standard or is_record(cls) or is_custom(cls))


def has_codec(cls: Any) -> bool:
    return isinstance(cls, type) and (is_tabular_class(cls) or registered(cls) is not None)


def item_types(shape: Shape, count: int) -> tuple[Any, ...]:
    """Returns the annotations of a collection's items. Only a tuple may have another count."""
    if shape.cls is tuple and shape.arguments and shape.arguments[-1] is not ...:
        return () if shape.arguments == ((),) else shape.arguments
    return (shape.arguments[:1] or (Any,)) * count


def entry_types(shape: Shape) -> tuple[Any, Any]:
    key, value = (*shape.arguments, Any, Any)[:2]
    return key, value


def field_types(cls: Any, arguments: tuple[Any, ...] = ()) -> dict[str, Any]:
    """Returns the annotations of a record, named tuple or `TypedDict`."""
    if is_pydantic(cls):
        types = {name: field.annotation for name, field in pydantic_fields(cls).items()}
    else:
        types = _declared_types(cls)
    if not arguments:
        return types
    bound = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    return {name: _substitute(annotation, bound) for name, annotation in types.items()}


def pydantic_fields(cls: Any) -> dict[str, Any]:
    fields: dict[str, Any] = getattr(cls, "__pydantic_fields__", None) or getattr(
        cls, "model_fields", {}
    )
    return fields


@lru_cache(maxsize=1024)
def _declared_types(cls: Any) -> dict[str, Any]:
    types = {}
    for base in reversed(cls.__mro__):
        parameters = {it.__name__: it for it in getattr(base, "__type_params__", ())}
        names = {**vars(base), **_module_names(base), **parameters, base.__name__: base}
        for name, annotation in inspect.get_annotations(base).items():
            types[name] = _substitute(resolve(annotation, names), {Self: cls})
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        origin = get_origin(base) or base
        if dataclasses.is_dataclass(origin):
            own = inspect.get_annotations(cls)
            inherited = field_types(origin, get_args(base))
            types |= {name: it for name, it in inherited.items() if name not in own}
    return types


def forget_field_types() -> None:
    """For a caller that has read annotations before the types in them were defined."""
    _declared_types.cache_clear()


def _module_names(definition: Any) -> dict[str, Any]:
    return getattr(sys.modules.get(definition.__module__), "__dict__", {})


def _substitute(annotation: Any, bound: dict[Any, Any]) -> Any:
    if isinstance(annotation, TypeVar) or annotation is Self:
        return bound.get(annotation, annotation)
    origin, arguments = get_origin(annotation), get_args(annotation)
    replaced = tuple(_substitute(argument, bound) for argument in arguments)
    if all(new is old for new, old in zip(replaced, arguments, strict=True)):
        return annotation
    generic: Any = Union if origin is UnionType else origin
    return generic[replaced if len(replaced) > 1 else replaced[0]]


def converts(annotation: Any) -> bool:
    """Whether decoding does more than check JSON types."""
    is_converted, classes = _conversions(annotation)
    return is_converted or any(map(has_codec, classes))


@cached
def _conversions(annotation: Any) -> tuple[bool, list[Any]]:
    """Also returns the classes for which a codec may be registered later."""
    if any(map(_converts, _parts(annotation, []))):
        return True, []
    return False, [
        it.cls for it in _parts(annotation, []) if it.cls not in (*PRIMITIVES, list, dict)
    ]


def _converts(shape: Shape) -> bool:
    cls = shape.cls
    if shape.constrained is not None:
        return True
    if cls is Literal:
        return any(type(option) not in PRIMITIVES for option in shape.arguments)
    if is_open(cls) or cls is Union or cls in (*PRIMITIVES, list, *ABSTRACT_LISTS):
        return False
    if is_typeddict(cls):
        return False
    if cls in (dict, abc.Mapping, abc.MutableMapping):
        return not all(map(_is_text, members(entry_types(shape)[0])))
    known = (*SCALARS, *COLLECTIONS, dict, int, float, str)
    return issubclass(cls, known) or is_record(cls) or is_custom(cls)


def _is_text(annotation: Any) -> bool:
    cls, arguments, _ = split(annotation)
    if cls is Literal:
        return all(type(option) is str for option in arguments)
    return cls is str or is_open(cls)


def _parts(annotation: Any, seen: list[Any]) -> abc.Iterator[Shape]:
    if annotation in seen:
        return
    seen.append(annotation)
    yield (shape := split(annotation))
    inner = () if shape.cls is Literal else shape.arguments
    if isinstance(shape.cls, type) and not is_pydantic(shape.cls):
        if is_typeddict(shape.cls) or is_record(shape.cls) or is_named_tuple(shape.cls):
            inner = (*inner, *field_types(shape.cls).values())
    for part in inner:
        yield from _parts(part, seen)
