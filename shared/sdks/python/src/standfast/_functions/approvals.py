"""Describes what a closure will run with, so that an approval covers it.

Values are read without calling the application's properties or `__repr__`.
"""

from __future__ import annotations

import contextlib
import dis
import functools
import inspect
import json
import math
import re
import sys
import sysconfig
from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from pathlib import PurePath
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any
from uuid import UUID

from ..middleware import INJECTED
from ..types import Json
from .identity import digest

VALUE_CHARS_MAX = 1000
SHOWN_CHARS_MAX = 12_000
"""Of one value and of all, as JSON. A digest covers the rest. The server accepts 16 KiB."""

DEPTH_MAX = 16
"""Deeper data is not bound."""

FUNCTIONS_MAX = 8
"""The closure, and the local functions that it captures."""

_SECRET = re.compile(
    r"passw|secret|credential|authorization|(api|access|private)_?key|(^|_)(token|dsn)$", re.I
)
_CREDENTIAL = re.compile(r"[sr]k[-_]|gh[a-z]_|xox[a-z]-|AKIA|eyJ|Bearer |-----BEGIN")
_URL_PASSWORD = re.compile(r"(?<=://)([^/@\s:]*):[^/@\s]*@")
_AS_TEXT = (Decimal, Fraction, UUID, date, time, timedelta, PurePath, complex)
_COLLECTING = frozenset(("append", "extend", "add", "insert", "update"))
_LIBRARIES = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))
_OPAQUE: Any = object()

Path = tuple[str, ...]


class Binding:
    """The `binds` of an inline call. `supplied` names the arguments that it is given."""

    def __init__(self, function: Any, supplied: Collection[str] = (), *, with_code: bool) -> None:
        self._read = functools.partial(_bindings, function, supplied, with_code)
        self._sent: Json = {}
        self._unchanged: Json | None = None

    def current(self) -> Json:
        if (found := self._read()) != self._unchanged:
            self._sent = self._unchanged = found
        return self._sent

    def attempt_ended(self) -> None:
        """What an attempt has changed itself, such as a counter, needs no new approval."""
        self._unchanged = self._read()


def may_need_approval(step: Json) -> bool:
    """A lease, which workers cannot see, can require an approval for any effect."""
    has_effect = step.get("effect", {}).get("class", "none") != "none"
    return has_effect or step.get("approval", False) is not False


def _bindings(function: Any, supplied: Collection[str], with_code: bool) -> Json:
    captured: Json = {}
    hidden: list[Any] = []
    functions = [function]
    for index, current in enumerate(functions):
        inner, variables = _variables(current, () if index else supplied)
        if inner and with_code:
            hidden.append(_code_digest(inner.__code__))
        for name, value, is_global in _reads(inner, variables):
            if _is_local_function(value):
                if len(functions) < FUNCTIONS_MAX and not any(value is it for it in functions):
                    functions.append(value)
            elif (data := _data(value)) is _OPAQUE:
                pass
            elif is_global and not isinstance(value, (int, float, Decimal, Enum)):
                hidden.append([name, data])  # A module's strings are often credentials.
            elif captured.setdefault(name, data) != data:
                hidden.append([name, data])
    binds = {"code": digest(json.dumps(hidden).encode())}
    return {"captured": _shortened(captured), **binds} if captured else binds


def default_arguments(signature: inspect.Signature) -> Json:
    """Returns the defaults that a call which omits them runs with."""
    parameters = signature.parameters.values()
    given = (p for p in parameters if p.default is not p.empty and p.default is not INJECTED)
    values = ((p.name, _data(p.default)) for p in given if not _SECRET.search(p.name))
    return _shortened({name: value for name, value in values if value is not _OPAQUE})


def _variables(function: Any, supplied: Collection[str]) -> tuple[FunctionType | None, Json]:
    """Returns the function that a callable runs, and the values of its variables."""
    args: list[Any] = []
    keywords: Json = {}
    while not isinstance(function, FunctionType):
        if isinstance(function, functools.partial):
            args, keywords = [*function.args, *args], function.keywords | keywords
            function = function.func
        elif isinstance(function, MethodType):
            args, function = [function.__self__, *args], function.__func__
        elif isinstance(call := inspect.getattr_static(function, "__call__", None), FunctionType):
            args, function = [function, *args], call
        else:
            return None, {**({"args": args} if args else {}), **keywords}
    code = function.__code__
    names = code.co_varnames[: code.co_argcount]
    values = dict(zip(reversed(names), reversed(function.__defaults__ or ()), strict=False))
    values |= (function.__kwdefaults__ or {}) | dict(zip(names, args, strict=False)) | keywords
    if rest := args[len(names) :]:
        values["args"] = rest
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # The variable is not assigned yet.
            values[name] = cell.cell_contents
    return function, {k: v for k, v in values.items() if k not in supplied and v is not INJECTED}


def _reads(function: FunctionType | None, variables: Json) -> Iterator[tuple[str, Any, bool]]:
    """Yields the name and value of everything that a function reads, and whether it is global."""
    local, shared = _uses(function.__code__) if function else ({}, {})
    for name, value in variables.items():
        yield from ((*it, False) for it in _follow(name, value, local.get(name, [()])))
    for name, paths in shared.items():
        if function and name in function.__globals__ and _is_own(function.__module__):
            for path, value in _follow(name, function.__globals__[name], paths):
                if not isinstance(value, (list, set, deque, FunctionType)):  # State of the process.
                    yield path, value, True


def _follow(name: str, root: Any, paths: Collection[Path]) -> Iterator[tuple[str, Any]]:
    """Narrows an object to the attributes that are used, and skips where results are collected."""
    for path in sorted(paths):
        names, value = [name], root
        for attribute in path:
            if isinstance(value, (list, set, dict, deque)) and attribute in _COLLECTING:
                value = _OPAQUE
            if attribute not in (fields := _attributes(value)):
                break
            names.append(attribute)
            value = fields[attribute]
        if value is not _OPAQUE and not any(map(_SECRET.search, names)):
            yield ".".join(names), value


@functools.lru_cache(maxsize=1024)
def _uses(code: CodeType) -> tuple[Mapping[str, set[Path]], Mapping[str, set[Path]]]:
    """Returns the attribute paths that follow each load of a variable, and of a global."""
    local: defaultdict[str, set[Path]] = defaultdict(set)
    shared: defaultdict[str, set[Path]] = defaultdict(set)
    program = [op for op in dis.get_instructions(code) if op.opname != "EXTENDED_ARG"]
    for index, op in enumerate(program):
        if op.opname.startswith(("LOAD_DEREF", "LOAD_FAST", "LOAD_GLOBAL")):
            *earlier, name = op.argval if isinstance(op.argval, tuple) else (op.argval,)
            end = index + 1
            while program[end].opname in ("LOAD_ATTR", "LOAD_METHOD"):
                end += 1
            table = shared if op.opname == "LOAD_GLOBAL" else local
            table[name].add(tuple(it.argval for it in program[index + 1 : end]))
            for other in earlier:
                local[other].add(())
    for nested in (it for it in code.co_consts if isinstance(it, CodeType)):
        for table, found in zip((local, shared), _uses(nested), strict=True):
            for name, paths in found.items():
                table[name] |= paths
    return dict(local), dict(shared)


@functools.lru_cache(maxsize=1024)
def _code_digest(code: CodeType) -> str:
    """Covers the instructions and constants, but not their position in the file."""
    constants = [
        _code_digest(it) if isinstance(it, CodeType) else _data(it)
        for it in code.co_consts
        if not (isinstance(it, str) and "<locals>" in it)
    ]
    text = json.dumps([constants, code.co_names], default=lambda _: None)
    return digest(code.co_code + text.encode())


def _data(value: Any, parents: tuple[int, ...] = ()) -> Any:
    """Converts a value to JSON. The objects of libraries, such as connections, are `_OPAQUE`."""
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, str):
        if _CREDENTIAL.match(value):
            return _OPAQUE
        return _URL_PASSWORD.sub(r"\1@", value).encode(errors="replace").decode()
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, (int, float)):
        return value if abs(value) < 2**53 and math.isfinite(value) else str(value)
    if isinstance(value, _AS_TEXT):
        return str(value)
    if isinstance(value, (bytes, bytearray)):
        return f"{len(value)} bytes ({digest(bytes(value))})"
    if id(value) in parents or len(parents) >= DEPTH_MAX:
        return _OPAQUE
    parents = (*parents, id(value))
    if isinstance(value, (list, tuple, deque, set, frozenset)):
        items = [it for item in list(value) if (it := _data(item, parents)) is not _OPAQUE]
        return sorted(items, key=json.dumps) if isinstance(value, (set, frozenset)) else items
    if isinstance(value, dict):
        pairs = [(str(key), v) for k, v in list(value.items()) if (key := _data(k)) is not _OPAQUE]
    elif _is_record(type(value)):
        pairs = [(k, v) for k, v in _attributes(value).items() if not k.startswith("_")]
    else:
        return _OPAQUE
    members = ((key, _data(member, parents)) for key, member in pairs if not _SECRET.search(key))
    return {key: member for key, member in members if member is not _OPAQUE}


def _attributes(value: Any) -> Mapping[str, Any]:
    if isinstance(value, (ModuleType, type)):
        name = value.__name__ if isinstance(value, ModuleType) else value.__module__
        return vars(value) if _is_own(name) else {}
    if not _is_record(type(value)):
        return {}
    found: Json = {}
    for kind in reversed(type(value).__mro__):
        if _is_own(kind.__module__):  # Class attributes and slots.
            for name, member in vars(kind).items():
                if inspect.ismemberdescriptor(member):
                    with contextlib.suppress(AttributeError):
                        found[name] = member.__get__(value)
                elif isinstance(member, (int, float, str, Decimal)) and name[:2] != "__":
                    found[name] = member
    with contextlib.suppress(AttributeError):
        found |= object.__getattribute__(value, "__dict__")
    return found


def _is_record(kind: type) -> bool:
    is_model = hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__pydantic_fields_set__")
    is_namespace = kind.__name__ in ("SimpleNamespace", "Namespace")
    return is_model or is_namespace or _is_own(kind.__module__)


def _is_local_function(value: Any) -> bool:
    if isinstance(value, (functools.partial, MethodType)):
        return True
    return isinstance(value, FunctionType) and _is_own(value.__module__)


@functools.lru_cache(maxsize=1024)
def _is_own(module: str | None) -> bool:
    """Whether a module belongs to the application, rather than to Python or a library."""
    if not module or module.partition(".")[0] in ("standfast", *sys.stdlib_module_names):
        return False
    return not str(getattr(sys.modules.get(module), "__file__", "")).startswith(_LIBRARIES)


def _shortened(values: Json) -> Json:
    shown: Json = {}
    room = SHOWN_CHARS_MAX
    names = sorted(values)
    for index, name in enumerate(names):
        value, text = values[name], json.dumps(values[name], sort_keys=True)
        if len(text) > VALUE_CHARS_MAX:
            value = f"{text[: VALUE_CHARS_MAX // 2]}… ({digest(text.encode())})"
        if (room := room - len(json.dumps({name: value}))) < 0:
            rest = json.dumps({it: values[it] for it in names[index:]}, sort_keys=True)
            return shown | {"…": f"{len(names) - index} more ({digest(rest.encode())})"}
        shown[name] = value
    return shown
