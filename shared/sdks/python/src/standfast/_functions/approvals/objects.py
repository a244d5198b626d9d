"""Reads objects without calling the application's properties or `__repr__`."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import inspect
import sys
import sysconfig
from types import FunctionType, MethodType
from typing import Any

from ...types import Json

MISSING: Any = object()

_STANDARD_LIBRARY = sysconfig.get_path("stdlib")
_NEUTRAL_BASES = ("builtins", "abc", "typing")


class Application:
    """Tells the application's code from that of Python and libraries."""

    def __init__(self, *functions: Any) -> None:
        """The packages of `functions` count even if they are installed like libraries."""
        inner = (it for it in map(innermost, functions) if type(it) is FunctionType)
        self._packages = {_package(module_of(it)) for it in inner} - {"standfast"}
        self._packages -= sys.stdlib_module_names

    def has(self, module: object) -> bool:
        package = _package(module)
        return package in self._packages or not _is_library(package)

    def describes(self, kind: type) -> bool:
        """Whether the attributes of a class's instances are data."""
        return is_record(kind) or self.has(kind.__module__)

    def has_library_base(self, kind: type) -> bool:
        modules = (base.__module__ for base in kind.__mro__)
        return not all(it in _NEUTRAL_BASES or self.has(it) for it in modules)


def module_of(function: FunctionType) -> object:
    """Unlike `__module__`, this is not copied by `functools.wraps`."""
    return function.__globals__.get("__name__")


def wrapped(value: Any) -> Any:
    return instance_attributes(value).get("__wrapped__")


def innermost(function: Any) -> Any:
    """Returns the function below partial applications, instances and decorators."""
    for _ in range(sys.getrecursionlimit()):
        if issubclass(type(function), functools.partial):
            function = function.func
        elif type(function) is MethodType:
            function = function.__func__
        elif (inner := wrapped(function)) is not None:
            function = inner
        else:
            break
    return function


def is_record(kind: type) -> bool:
    marks = ("__dataclass_fields__", "__pydantic_fields_set__", "__attrs_attrs__")
    is_namespace = kind.__name__ in ("SimpleNamespace", "Namespace")
    return is_namespace or any(class_attribute(kind, it) is not MISSING for it in marks)


def class_attribute(kind: type, name: str) -> Any:
    return next((vars(base)[name] for base in kind.__mro__ if name in vars(base)), MISSING)


def instance_attributes(value: Any) -> Json:
    try:
        found = object.__getattribute__(value, "__dict__")
    except AttributeError:
        return {}
    return found if isinstance(found, dict) else {}


def fields(value: Any) -> Json:
    """Returns an instance's attributes, except for caches, which depend on what has run before."""
    kind: Any = type(value)
    if issubclass(kind, tuple):
        return dict(zip(getattr(kind, "_fields", ()), value, strict=False))
    slots, caches = _layout(kind)
    found: Json = {}
    for name, slot in slots:
        with contextlib.suppress(AttributeError):
            found[name] = slot.__get__(value)
    found |= instance_attributes(value)
    found |= (found.get("__pydantic_extra__") or {}) | (found.get("__pydantic_private__") or {})
    return {k: v for k, v in found.items() if k not in caches and not k.startswith("__")}


def model_defaults(kind: type) -> Json:
    """Returns the defaults of a Pydantic model's fields."""
    declared = (class_attribute(kind, it) for it in ("__pydantic_fields__", "model_fields"))
    infos = next((it for it in declared if type(it) is dict), {})
    optional = ((name, it) for name, it in infos.items() if not it.is_required())
    return {name: it.default_factory or it.default for name, it in optional}


@functools.lru_cache(maxsize=1024)
def _layout(kind: type) -> tuple[list[tuple[str, Any]], set[str]]:
    members = [member for base in kind.__mro__ for member in vars(base).items()]
    slots = [member for member in members if inspect.ismemberdescriptor(member[1])]
    return slots, {name for name, it in members if type(it) is functools.cached_property}


def _package(module: object) -> str:
    return module.partition(".")[0] if isinstance(module, str) else ""


@functools.lru_cache(maxsize=1024)
def _is_library(package: str) -> bool:
    if package in ("__main__", "__mp_main__"):
        return False
    if package in ("", "standfast", *sys.builtin_module_names):
        return True
    try:
        spec = importlib.util.find_spec(package)
    except (ImportError, ValueError):
        spec = None
    if spec is None:
        return package not in sys.modules
    place = spec.origin or next(iter(spec.submodule_search_locations or ()), "")
    is_installed = "site-packages" in place or "dist-packages" in place
    return is_installed or place == "frozen" or place.startswith(_STANDARD_LIBRARY)
