"""Changes what a function does, for all references to it.

Replacing a module's attribute would miss `from time import time`, and a model's
`default_factory=datetime.now`, which only Pydantic's Rust code holds. Those would silently differ
in a replay. So the function object itself is pointed at a hook, with CPython's own structures.
"""

from __future__ import annotations

import contextlib
import copy
import ctypes
import functools
import gc
import sys
from collections.abc import Callable, Iterator
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from ..errors import UsageError

Hook = Callable[..., Any]

_METH_VARARGS, _METH_KEYWORDS = 1, 2

#: CPython holds bare pointers to these.
_pinned: list[object] = []
#: Each change to a built-in: the function that makes it, the old state and the new one.
_switches: list[tuple[Callable[[Any], None], Any, Any]] = []


class _PyMethodDef(ctypes.Structure):
    _fields_ = (
        ("name", ctypes.c_char_p),
        ("function", ctypes.c_void_p),
        ("flags", ctypes.c_int),
        ("doc", ctypes.c_char_p),
    )


def _api(name: str, result: Any, *parameters: Any) -> Any:
    return ctypes.PYFUNCTYPE(result, *parameters)((name, ctypes.pythonapi))


def _fields_of(function: BuiltinFunctionType) -> Any:
    """Returns the `m_ml`, `m_self`, `m_module`, `m_weakreflist` and `vectorcall` of a function."""
    layout, header = ctypes.c_void_p * 5, object.__basicsize__
    if sys.implementation.name == "cpython":
        if BuiltinFunctionType.__basicsize__ == header + ctypes.sizeof(layout):
            fields = layout.from_address(id(function) + header)
            if fields[1] == id(function.__self__):
                return fields
    raise _unknown_layout()


def _unknown_layout() -> UsageError:
    return UsageError(
        f"this release of Standfast cannot replay the clock on {sys.implementation.name} "
        f"{sys.version.split()[0]}; upgrade Standfast, or run the worker on an earlier CPython"
    )


def _switch(change: Callable[[Any], None], old: Any, new: Any) -> None:
    _switches.append((change, old, new))
    change(new)


@contextlib.contextmanager
def without_redirects() -> Iterator[None]:
    """Restores the built-in functions for a block."""
    for change, old, _ in _switches:
        change(old)
    try:
        yield
    finally:
        for change, _, new in _switches:
            change(new)


def redirect(function: Any, wrap: Callable[[Hook], Hook]) -> Any:
    """Makes `function` call `wrap(original)`, and returns the original."""
    if isinstance(function, BuiltinFunctionType):
        return _redirect_builtin(function, wrap)
    if isinstance(function, FunctionType) and not function.__closure__:
        return _redirect_python(function, wrap)
    return function  # A test has replaced it with a fake, which then decides the value.


def _redirect_builtin(function: BuiltinFunctionType, wrap: Callable[[Hook], Hook]) -> Any:
    """CPython calls `m_ml->function(m_self, args)`, so that becomes "call `m_self`"."""
    fields, owner = _fields_of(function), function.__self__
    new = _api("PyCFunction_NewEx", ctypes.py_object, *[ctypes.c_void_p] * 3)
    original = new(*fields[:3])
    # With a module as its `__self__`, a function keeps its name, and can be pickled.
    target = type("Hook", (ModuleType,), {"__call__": staticmethod(wrap(original))})("standfast")
    flags, call = _METH_VARARGS, "PyObject_CallObject"
    if not isinstance(owner, ModuleType):
        flags, call = flags | _METH_KEYWORDS, "PyObject_Call"
    old, address = _PyMethodDef.from_address(fields[0]), ctypes.pythonapi[call]
    definition = _PyMethodDef(old.name, ctypes.cast(address, ctypes.c_void_p), flags, old.doc)
    _pinned.extend((definition, function))
    _api("Py_IncRef", None, ctypes.py_object)(target)

    def point(new: tuple[Any, Any, Any]) -> None:
        # One assignment, because another thread may be calling the function.
        fields[:] = new[0], new[1], fields[2], fields[3], new[2]

    _switch(
        point, (fields[0], fields[1], fields[4]), (ctypes.addressof(definition), id(target), None)
    )
    return original


def _redirect_python(function: FunctionType, wrap: Callable[[Hook], Hook]) -> Any:
    def forward(*args: Any, _hook: Hook, **kwargs: Any) -> Any:
        return _hook(*args, **kwargs)

    original = FunctionType(function.__code__, function.__globals__, None, function.__defaults__)
    original.__kwdefaults__ = copy.copy(function.__kwdefaults__)
    function.__kwdefaults__ = {"_hook": wrap(original)}
    function.__code__, vars(function)["__wrapped__"] = forward.__code__, original
    return original


def redirect_class_methods(hooks: dict[tuple[type, str], Hook]) -> None:
    """Replaces class methods of built-in types. A hook gets the bound original first."""
    classes = [it for cls, _ in hooks for it in (cls, *cls.__subclasses__())]
    bound = [it for it in _referrers(classes) if type(it) is BuiltinFunctionType]
    for (cls, name), hook in hooks.items():
        for method in bound:
            if method.__name__ == name and issubclass(_class_of(method), cls):
                redirect(method, functools.partial(functools.partial, hook))
        _replace_class_method(cls, name, hook)


def redirect_methods(instance: Any, hooks: dict[str, Hook]) -> None:
    """Replaces methods of one native object, also where they are already bound to it."""
    base = type(instance)
    members = {"__slots__": (), "__module__": base.__module__, **hooks}
    own = type(base.__name__, (base,), members)
    for method in _referrers([instance]):
        if type(method) in (MethodType, BuiltinFunctionType) and method.__self__ is instance:
            if not (hook := hooks.get(method.__name__)):
                continue
            if type(method) is MethodType:
                _repoint(method, object.__basicsize__, method.__func__, hook)
            else:
                redirect(method, functools.partial(lambda it, _: it, MethodType(hook, instance)))
    _repoint(instance, object.__basicsize__ - ctypes.sizeof(ctypes.c_void_p), base, own)


def _repoint(holder: object, offset: int, old: object, new: object) -> None:
    """Assigns a read-only field. The old value stays alive, as another thread may be using it."""
    field = ctypes.c_void_p.from_address(id(holder) + offset)
    if sys.implementation.name != "cpython" or field.value != id(old):
        raise _unknown_layout()
    _api("Py_IncRef", None, ctypes.py_object)(new)
    field.value = id(new)


def _referrers(targets: list[Any]) -> list[Any]:
    if not gc.get_freeze_count():
        return gc.get_referrers(*targets)
    gc.unfreeze()  # A server that forks has hidden its modules from the collector.
    try:
        return gc.get_referrers(*targets)
    finally:
        gc.freeze()


def _class_of(method: BuiltinFunctionType) -> type:
    return method.__self__ if isinstance(method.__self__, type) else object


def _replace_class_method(cls: type, name: str, hook: Hook) -> None:
    original = vars(cls)[name]

    @functools.wraps(original, assigned=("__name__", "__doc__"), updated=())
    def method(subclass: type, /, *args: Any, **kwargs: Any) -> Any:
        return hook(original.__get__(None, subclass), *args, **kwargs)

    def assign(value: Any) -> None:
        [members] = gc.get_referents(vars(cls))  # The type is immutable, but not its dictionary.
        members[name] = value
        _api("PyType_Modified", None, ctypes.py_object)(cls)

    _switch(assign, original, classmethod(method))
