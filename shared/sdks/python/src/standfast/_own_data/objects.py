"""Reads, stores and rebuilds objects attribute by attribute, keeping their shared parts shared.

Unlike the codec, this needs no annotations, and never runs a constructor or a validator.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import math
import sys
from collections import UserDict, UserList, defaultdict, deque
from collections.abc import Callable, Mapping
from enum import Enum
from types import CellType, MemberDescriptorType, SimpleNamespace
from typing import Any, NamedTuple

from .._codec import Channel, decode, pack, records
from .._codec.annotations import PRIMITIVES, cached, is_record
from .._codec.classes import BUILT_IN, BUILT_IN_NAMES, _family, survives_restart
from .._codec.comparison import is_same
from .._codec.decoding import FACTORIES
from .._codec.frames import is_tabular, pack_tabular, unpack_tabular
from .._codec.packing import Packer
from ..errors import CodecError
from ..types import Json

DEPTH_MAX = 18
"""Each level takes up to three of the 64 levels that the server allows in JSON."""

_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
_LIVE_METHODS = ("__enter__", "__aenter__", "aclose")

#: The top-level packages that define tasks. They count as the application even if installed.
_task_packages = {"__main__"}


class Parts(NamedTuple):
    """A shallow copy of an object. The items of a set are the keys of a dictionary."""

    attributes: dict[str, Any]
    items: dict[Any, Any] | list[Any] | None


def note_task_package(function: Any) -> None:
    _task_packages.add(str(getattr(function, "__module__", "")).partition(".")[0])


def is_application(module: str) -> bool:
    package = module.partition(".")[0]
    return package != "standfast" and (package in _task_packages or not _is_library(package))


@functools.cache
def _is_library(package: str) -> bool:
    own = getattr(sys.modules.get(package), "__dict__", {})
    return package in sys.stdlib_module_names or "-packages" in str(
        own.get("__file__") or own.get("__path__")
    )


def instance_attributes(value: Any) -> Json:
    """Reads an object without calling its `__getattr__`."""
    try:
        found = object.__getattribute__(value, "__dict__")
    except AttributeError:
        return {}
    return found if isinstance(found, dict) else {}


def is_connection(value: Any) -> bool:
    """Whether a value is like a connection, which its owner opens again when it is missing."""
    return any(hasattr(type(value), it) for it in ("close", *_LIVE_METHODS))


def has_parts(value: Any) -> bool:
    """Whether a value is compound data, as opposed to a scalar or a live object."""
    return bool(_is_compound(type(value)))


@cached
def _is_compound(cls: type) -> bool:
    if issubclass(cls, (Enum, type)) or hasattr(cls, "get_secret_value"):
        return False
    if issubclass(cls, (*_CONTAINERS, SimpleNamespace, UserDict, UserList)):
        return True
    is_live = any(hasattr(cls, name) for name in _LIVE_METHODS)
    if is_record(cls):
        return not is_live or is_application(cls.__module__)
    bases = [base.__module__ for base in cls.__mro__[:-1]]
    is_own = all(is_application(it) or it in ("abc", "typing", "collections.abc") for it in bases)
    return bool(bases) and is_own and is_application(cls.__module__) and not is_live


@cached
def _layout(cls: type) -> tuple[dict[str, Any], set[str]]:
    """Returns the slots of a class, and the attributes that are not part of its state."""
    if cls is CellType:
        return {"value": vars(cls)["cell_contents"]}, set()
    slots, ignored = {}, {"__orig_class__"}
    for base in cls.__mro__:
        for name, member in vars(base).items():
            if isinstance(member, MemberDescriptorType) and "__slots__" in vars(base):
                slots[name] = member
            elif isinstance(member, functools.cached_property):
                ignored.add(name)
    return slots, ignored


def parts_of(value: Any) -> Parts:
    """Copies each container in one operation, because a thread may be changing it."""
    if type(value) in (dict, list):
        return Parts({}, value.copy())
    slots, ignored = _layout(type(value))
    own = dict(getattr(value, "__dict__", ()))
    attributes = {name: item for name, item in own.items() if name not in ignored}
    for name, slot in slots.items():
        with contextlib.suppress(AttributeError, ValueError):  # The slot or cell is empty.
            attributes[name] = slot.__get__(value)
    if isinstance(value, dict):
        return Parts(attributes, dict(value))
    if isinstance(value, (set, frozenset)):
        return Parts(attributes, dict.fromkeys(value))
    return Parts(attributes, list(value) if isinstance(value, _CONTAINERS) else None)


def has_slots(value: Any) -> bool:
    return bool(_layout(type(value))[0])


def set_attribute(target: Any, name: str, value: Any) -> None:
    """Bypasses properties, validation and `frozen`. `MISSING` deletes the attribute."""
    if slot := _layout(type(target))[0].get(name):
        slot.__delete__(target) if value is records.MISSING else slot.__set__(target, value)
    elif value is records.MISSING:
        vars(target).pop(name, None)
    else:
        vars(target)[name] = value


class Writer:
    """`known` returns the path of an object that the reader has already, and otherwise `None`."""

    def __init__(
        self,
        known: Callable[[Any], Any] = lambda value: None,
        parts: Callable[[Any], Parts] = parts_of,
    ) -> None:
        self._known, self._parts = known, parts
        #: The number of each compound object that was written, by its ID.
        self.numbers: dict[int, int] = {}

    def write(self, value: Any, depth: int = 0) -> Any:
        cls = type(value)
        if (cls is float and not math.isfinite(value)) or (cls is int and abs(value) >= 2**63):
            return {cls.__name__: str(value)}
        if cls in PRIMITIVES:
            return pack(value, Any, "value")
        if isinstance(value, Enum):
            return {"enum": _class_name(cls), "of": self.write(value.value, depth + 1)}
        if (path := self._known(value)) is not None:
            return {"at": path}
        if not (has_parts(value) or is_tabular(value)):
            return {"value": exactly_packed(value)}
        if id(value) in self.numbers:
            return {"same": self.numbers[id(value)]}
        if not has_parts(value):
            self.numbers[id(value)] = len(self.numbers)
            return {"tabular": pack_tabular(value, lambda it: Writer().write(it), _read_cell)}
        if depth > DEPTH_MAX:
            raise CodecError(f"it is nested more than {DEPTH_MAX} levels deep")
        return self._compound(value, functools.partial(self.write, depth=depth + 1))

    def _compound(self, value: Any, write: Callable[[Any], Any]) -> Any:
        cls, (attributes, items) = type(value), self._parts(value)
        if not isinstance(value, (tuple, frozenset)):
            self.numbers[id(value)] = len(self.numbers)
        stored: Json = {"class": BUILT_IN_NAMES.get(cls) or _class_name(cls)}
        if isinstance(value, dict) and isinstance(items, dict):
            stored["items"] = [[write(key), write(item)] for key, item in items.items()]
        elif items is not None:
            stored["items"] = [write(item) for item in items]
        if isinstance(value, deque):
            stored["maxlen"] = value.maxlen
        if isinstance(value, defaultdict) and (factory := value.default_factory):
            if factory not in FACTORIES.values():
                raise CodecError("a defaultdict with a custom factory cannot be stored")
            stored["factory"] = factory.__name__
        if kept := {k: v for k, v in attributes.items() if v is not None or k[:2] != "__"}:
            stored["attributes"] = {name: write(item) for name, item in kept.items()}
        return stored["items"] if cls is list else stored


class Reader:
    """Reverses a `Writer`. `classes` are preferred among those with the same name."""

    def __init__(
        self, find: Callable[[Any], Any] | None = None, classes: Mapping[str, type] | None = None
    ) -> None:
        self._find, self._classes = find, {**BUILT_IN, **(classes or {})}
        self._objects: list[Any] = []

    def read(self, stored: Any) -> Any:
        match stored:
            case list():
                return self._compound(list, {"items": stored})
            case {"class": name}:
                return self._compound(self._class(name), stored)
            case {"enum": name, "of": value} if issubclass(cls := self._class(name), Enum):
                return cls(self.read(value))
            case {"at": path} if self._find:
                return self._find(path)
            case {"tabular": text}:
                self._objects.append(unpack_tabular(text, _read_cell))
                return self._objects[-1]
            case {"same": number}:
                return self._objects[number]
            case {"float": text}:
                return float(text)
            case {"int": text}:
                return int(text)
            case dict():
                return decode(stored["value"], Any, "value", Channel.CALL)
        return stored

    def _compound(self, cls: Any, stored: Json) -> Any:
        items = stored.get("items", ())
        base: Any = next((it for it in (*_CONTAINERS, SimpleNamespace) if it in cls.__mro__), None)
        if base in (tuple, frozenset):
            value = base.__new__(cls, [self.read(item) for item in items])
        else:
            value = _allocate(cls, base, stored.get("attributes", {}))
            self._objects.append(value)
            if base is dict:
                for key, item in [(self.read(key), self.read(item)) for key, item in items]:
                    value[key] = item
            elif "items" in stored:
                limit = [stored["maxlen"]] if base is deque else []
                base.__init__(value, [self.read(item) for item in items], *limit)
        if "factory" in stored:
            value.default_factory = FACTORIES[stored["factory"]]
        for name, item in stored.get("attributes", {}).items():
            set_attribute(value, name, self.read(item))
        return value

    def _class(self, name: str) -> Any:
        if name not in self._classes:
            self._classes[name] = _find_class(name)
        return self._classes[name]


def _read_cell(stored: Any) -> Any:
    return Reader().read(stored)


def exactly_packed(value: Any) -> Any:
    """Returns the codec's form of a value, or raises if that would not restore it."""
    cls = type(value)
    packer = Packer(Channel.CALL, "value")
    packed = packer.run(value, Any)
    # `Writer` compresses tables.
    if packer.has_tables or not is_same(value, decode(packed, Any, "value", Channel.CALL)):
        raise CodecError(f"a {cls.__name__} cannot be restored from its JSON form")
    return packed


def _allocate(cls: Any, base: Any, attributes: Json) -> Any:
    if is_record(cls) and not base:  # Fields that a later release has added get their defaults.
        return records.allocate(cls, {k: None for k in records.field_names(cls) if k in attributes})
    return (base or object).__new__(cls)


def name_of(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def _class_name(cls: type) -> str:
    # A replay defines a task's local classes again, but not what a tool imports.
    if not (survives_restart(cls) or "<locals>" in cls.__qualname__):
        raise CodecError(f"a replay could not find {cls.__name__}; import it at module level")
    return name_of(cls)


def _find_class(name: str) -> type:
    """Searches the classes that exist already. A script has another module name when imported."""
    module, _, path = name.partition(":")
    declared = inspect.getattr_static(sys.modules.get(module), path, None)
    found = [declared] if isinstance(declared, type) else []
    found = found or [cls for cls in _family(object) if cls.__qualname__ == path]
    found = [cls for cls in found if _is_compound(cls) or issubclass(cls, Enum)]
    if same := [cls for cls in found if cls.__module__ == module or len(found) == 1]:
        return same[-1]
    if "[" in name:
        return _find_class(name.partition("[")[0])
    raise CodecError(f"class {name} is not defined here; define it at module level")
