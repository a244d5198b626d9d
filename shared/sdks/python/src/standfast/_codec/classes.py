"""Names classes in markers, and finds them again among those that the program has defined.

A name comes from data, so nothing here imports a module or evaluates an attribute.
"""

from __future__ import annotations

import copy
import sys
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from contextvars import ContextVar
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any
from uuid import UUID

from .annotations import PRIMITIVES, is_custom, is_named_tuple, is_record
from .records import field_names, origin_of

_CONTAINERS = (list, tuple, set, frozenset, deque, dict, OrderedDict, defaultdict, Counter)
_SCALARS = (datetime, date, time, timedelta, Decimal, Fraction, UUID, bytes, bytearray)
_SCRIPTS = ("__main__", "__mp_main__")

BUILT_IN: dict[str, Any] = {
    **{cls.__name__: cls for cls in (*PRIMITIVES, *_CONTAINERS, *_SCALARS)},
    "Path": type(Path()),
    "PurePosixPath": PurePosixPath,
    "PureWindowsPath": PureWindowsPath,
}
BUILT_IN_NAMES: dict[Any, str] = {cls: name for name, cls in BUILT_IN.items()}

# Finds the classes that functions define, and spares the others a search.
_named: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()

# By ID, since a metaclass may redefine equality. Holding a class keeps its ID from being reused.
_at_start: ContextVar[dict[int, type] | None] = ContextVar("standfast.classes", default=None)


def remember_classes() -> None:
    """Notes which classes exist before any task runs. Handlers inherit the note."""
    _at_start.set({id(cls): cls for cls in _family(object)})


def survives_restart(cls: type) -> bool:
    """Whether a new worker has the class, without running the step that imported or defined it."""
    known = _at_start.get()
    return known is None or id(origin_of(cls)) in known


def as_stable(value: Any, declared: type | None = None) -> Any:
    """Returns the value as an instance of a class that a replay can find, or `None`.

    Some libraries return an instance of a subclass that they create, and that adds no field.
    """
    kind = type(value)
    if survives_restart(kind):
        return value
    for base in kind.__mro__[1:] if is_record(kind) else ():
        if is_record(base) and (base is declared or survives_restart(base)):
            if field_names(base) == field_names(kind):
                stable = copy.copy(value)
                object.__setattr__(stable, "__class__", base)
                return stable
    return None


def late_class(cls: type) -> str:
    return (
        f"this {cls.__name__}, whose class did not exist when the worker started; name it in the "
        "annotation or in `result_type`, or import or define it at module level"
    )


def is_nameable(cls: type) -> bool:
    """Whether the class is data by declaration. A marker can name no other class."""
    return is_record(cls) or issubclass(cls, Enum) or is_named_tuple(cls) or is_custom(cls)


def class_name(cls: type) -> str:
    name = f"{cls.__module__}:{cls.__qualname__}"
    _named[name] = cls
    return name


def find_class(name: str, base: type) -> type | None:
    """Returns `base` or the subclass that `name` stands for.

    Another module is accepted if only one class has the name, because a script is `__main__` in
    one process and has its own name in others.
    """
    module, _, path = name.partition(":")
    for found in (declared_class(name), _named.get(name)):
        if isinstance(found, type) and base in found.__mro__ and is_nameable(found):
            return found
    alike = {cls for cls in _family(base) if cls.__qualname__ == path and is_nameable(cls)}
    alike = {cls for cls in alike if cls.__module__ == module} or alike
    if len(alike) == 1:
        _named[name] = found = alike.pop()
        return found
    # Pydantic creates `Page[int]` on first use, which this process may not have reached.
    return find_class(name.partition("[")[0], base) if "[" in name else None


def error_classes(name: str) -> list[type]:
    """Returns the exception classes of a name. A function may have defined several."""
    module, _, path = name.partition(":")
    declared = declared_class(name)
    return [
        cls
        for cls in _family(Exception)
        if cls is declared or (is_named(cls, module, path) and survives_restart(cls))
    ]


def local_classes(module: str, path: str) -> dict[str, type]:
    """Returns the latest classes that the functions around a qualified name have defined."""
    own = (it for it in _family(object) if "<locals>" in it.__qualname__)
    scopes = [(it.__qualname__.rpartition(".")[0], it) for it in own if it.__module__ == module]
    visible = [it for it in scopes if it[0].endswith("<locals>") and path.startswith(it[0])]
    return {cls.__name__: cls for _, cls in sorted(visible, key=lambda it: len(it[0]))}


def is_named(cls: type, module: str, path: str) -> bool:
    """A script is `__main__` in one process, and has its own name in others."""
    modules = {cls.__module__, module}
    return cls.__qualname__ == path and (len(modules) == 1 or not modules.isdisjoint(_SCRIPTS))


def declared_class(name: str) -> Any:
    module, _, path = name.partition(":")
    found: Any = sys.modules.get(module)
    for part in path.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found


def _family(base: type) -> list[type]:
    found, seen = [base], set()
    for cls in found:
        subclasses: list[type] = type.__subclasses__(cls)
        for subclass in subclasses:
            if id(subclass) not in seen:
                seen.add(id(subclass))
                found.append(subclass)
    return found
