"""Finds the state that a tool shares with its task through closures and bound methods.

Whatever the application's modules or the task's function can reach belongs to the worker instead.
Other tasks change that state too, so it is neither restored nor reverted.
"""

from __future__ import annotations

import contextlib
import dis
import functools
import gc
import sys
import weakref
from collections import Counter, deque
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from itertools import islice
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from .._codec.annotations import PRIMITIVES
from .._codec.classes import BUILT_IN_NAMES
from .._codec.warnings import warn_once
from .._functions.execution import Execution
from .objects import has_parts, is_application, parts_of

OBJECTS_MAX = 50_000
"""Bounds the search for the worker's objects. Those that it misses count as the task's."""

ITEMS_MAX = 1000
"""That search reads each item of a larger container once. The search of a tool reads them last."""

_FRAMEWORKS = ("agents.", "pydantic_ai.", "langchain", "langgraph.", "standfast.langgraph._nodes")
_SETTINGS = ("agents.agent", "agents.model_settings")
_CACHED_FUNCTION = type(functools.cache(id))

_searched: weakref.WeakKeyDictionary[Execution, set[str]] = weakref.WeakKeyDictionary()
_in_large_containers: dict[int, Any] = {}


def module_level_values() -> list[Any]:
    own = [module for name, module in list(sys.modules.items()) if is_application(name)]
    return [it for module in own for it in list(getattr(module, "__dict__", {}).values())]


def variables_of(execution: Execution, code: Any) -> dict[str, Any]:
    """Returns the task's cells and objects that a function or tool can change, by name."""
    shared = _worker_objects(execution.definition.function)
    if not shared:  # Keeps the search of the tool out of the worker's data.
        _search(execution, ())
    found = _variables(code, shared)
    # The worker may have created them since the last search.
    if found.keys() - _searched.get(execution, ()):
        _search(execution, found)
        if (found := _variables(code, shared)) and len(shared) >= OBJECTS_MAX:
            warn_once(
                f"the application's modules hold over {OBJECTS_MAX} objects, so `{min(found)}` is "
                "assumed to belong to its task; if tasks share it, a replay overwrites it"
            )
    return found


def task_variable(execution: Execution, functions: Iterable[Any]) -> str | None:
    """Returns the name of a value that a tool has from its task, through a closure or `self`.

    Whatever cannot be found from the modules or the task's function counts as the task's.
    """
    pending, seen = list(functions), set[int]()
    if pending and execution not in _searched:
        _search(execution, ())
    shared = _worker_objects(execution.definition.function)
    for code in pending:
        module = getattr(sys.modules.get(getattr(code, "__module__", "")), "__dict__", {})
        if id(code) in shared or id(code) in seen or any(it is code for it in [*module.values()]):
            continue
        seen.add(id(code))
        for name, value in _bound_values(code):
            content = next(_children(value), None) if type(value) is CellType else value
            if id(value) in shared or isinstance(content, (type, ModuleType)):
                continue
            if type(content) in (FunctionType, MethodType, functools.partial):
                pending.append(content)
            elif not _is_framework_part(content) and (
                name != "self" or _has_own_state(value, shared)
            ):
                return name
    return None


def _bound_values(code: Any) -> Iterator[tuple[str, Any]]:
    if type(code) is FunctionType:
        if not code.__globals__.get("__name__", "").startswith((*_FRAMEWORKS, "standfast.")):
            yield from zip(code.__code__.co_freevars, code.__closure__ or (), strict=True)
            yield from (("a default", it) for it in code.__defaults__ or () if has_parts(it))
    elif type(code) is functools.partial:
        yield from (("func", code.func), *(("args", it) for it in code.args))
        yield from code.keywords.items()
    elif type(code) is MethodType:
        yield from (("self", code.__self__), ("func", code.__func__))
    elif code is not None:
        yield "self", code


def _is_framework_part(value: Any) -> bool:
    """Agents, models and tools are configuration, like the code itself."""
    return is_of_framework(value) or _module(value).startswith("standfast.")


def _has_own_state(instance: Any, shared: Mapping[int, Any]) -> bool:
    """A framework copies tools and toolsets, so an equal object of the worker counts too."""

    def state(value: Any) -> dict[str, int]:
        attributes = parts_of(value).attributes.items()
        is_own = {k: v for k, v in attributes if not k.startswith(("__", "_step_", "_was_"))}
        return {k: id(v) for k, v in is_own.items() if k not in ("wrapped", "metadata")}

    own, kinds = state(instance), type(instance).__mro__
    twins = (it for it in list(shared.values()) if type(it) in kinds[:-1])
    return bool(own) and not any(state(it) == own for it in twins)


def _search(execution: Execution, variables: Collection[str]) -> None:
    function = execution.definition.function
    _searched.setdefault(execution, set()).update(variables)
    shared, latest = _worker_objects(function), reachable([function, *module_level_values()], ())
    with contextlib.suppress(Exception):  # Another thread may change a container.
        for container in filter(_is_large, latest.values()) if variables else ():
            _search_items(container)
    latest |= _in_large_containers
    for stale in shared.keys() - latest.keys():
        shared.pop(stale, None)
    shared.update(latest)


def _is_large(value: Any) -> bool:
    return issubclass(type(value), (dict, list, tuple, set)) and len(value) > ITEMS_MAX


def _search_items(container: Any) -> None:
    """Adds the items that are new since the last search. It skips a table of scalars."""
    known = _in_large_containers
    items = container.values() if isinstance(container, dict) else container
    if len(known) < OBJECTS_MAX and not all(map(is_scalar, list(islice(items, ITEMS_MAX)))):
        first = list(islice(items, OBJECTS_MAX))
        known |= reachable([it for it in first if id(it) not in known], known)


def held_attribute(code: Any, name: str) -> Any:
    """Returns an attribute of the nearest object in a function's closure that has it."""
    for value in reachable([code], ()).values():
        if is_of_framework(value) or is_application(_module(value)):
            if name in (attributes := parts_of(value).attributes):
                return attributes[name]
    return None


def is_of_framework(value: Any) -> bool:
    return _module(value).startswith(_FRAMEWORKS) and not is_application(_module(value))


def is_foreign(execution: Execution, value: Any) -> bool:
    """Whether a value in a variable is the worker's, or a framework's own state."""
    return is_outside(value, _worker_objects(execution.definition.function))


def is_outside(value: Any, shared: Container[int]) -> bool:
    module = _module(value)
    is_internal = module.startswith((*_FRAMEWORKS, "standfast.")) and module not in _SETTINGS
    return id(value) in shared or (is_internal and not is_application(module))


@functools.lru_cache(maxsize=256)
def _worker_objects(task: Any) -> dict[int, Any]:
    """The result of the latest search. It holds the objects, so that their IDs stay valid."""
    return {}


def _variables(code: Any, shared: Container[int]) -> dict[str, Any]:
    found: dict[int, tuple[str, Any]] = {}
    counts, can_change = Counter[str](), False
    for holder in reachable([code], shared, is_bounded=False).values():
        for name, value, is_assigned in _held(holder, holder is code):
            content = next(_children(value), None) if type(value) is CellType else value
            if is_outside(value, shared) or (is_scalar(content) and not is_assigned):
                continue
            is_code = type(content) is FunctionType or issubclass(type(content), type)
            can_change |= is_assigned or not (is_code or is_outside(content, shared))
            if id(value) not in found:
                counts[name] += 1
                found[id(value)] = f"{name}#{counts[name]}".removesuffix("#1"), value
    return dict(found.values()) if can_change else {}


def _held(holder: Any, is_tool: bool) -> Iterator[tuple[str, Any, bool]]:
    """Yields each name, its cell or object, and whether the holder assigns to it."""
    named: dict[str, Any] = {}
    if type(holder) is FunctionType and is_application(holder.__globals__.get("__name__", "")):
        code = holder.__code__
        for name, cell in zip(code.co_freevars, holder.__closure__ or (), strict=True):
            yield name, cell, name in _assigned(code)
        parameters = reversed(code.co_varnames[: code.co_argcount])
        named.update(zip(parameters, reversed(holder.__defaults__ or ()), strict=False))
        named.update(holder.__kwdefaults__ or {})
    elif type(holder) is functools.partial:
        named = {f"args[{n}]": it for n, it in enumerate(holder.args)} | holder.keywords
    elif is_tool or callable(holder):
        owner = holder.__self__ if type(holder) is MethodType else holder
        if is_application(_module(owner)) and not issubclass(type(owner), type):
            yield "self", owner, False
    yield from ((name, it, False) for name, it in named.items() if has_parts(it))


@functools.lru_cache(maxsize=1024)
def _assigned(code: CodeType) -> frozenset[str]:
    writes = (i for i in dis.get_instructions(code) if i.opname in ("STORE_DEREF", "DELETE_DEREF"))
    inner = (_assigned(it) for it in code.co_consts if isinstance(it, CodeType))
    return frozenset(it.argval for it in writes).union(*inner)


def reachable(
    roots: Iterable[Any], skipped: Container[int], *, is_bounded: bool = True
) -> dict[int, Any]:
    found: dict[int, Any] = {}
    queue, large = deque(roots), deque[Any]()
    while queue or (large and not is_bounded):
        with contextlib.suppress(Exception):  # A lazy proxy may refuse to be read.
            if not queue:
                queue += _children(large.popleft())
                continue
            value = queue.popleft()
            if type(value) in PRIMITIVES or id(value) in found or id(value) in skipped:
                continue
            found[id(value)] = value
            if _is_large(value):
                large.append(value)
            elif len(found) < OBJECTS_MAX or not is_bounded:
                queue += _children(value)
    return found


def _children(value: Any) -> Iterator[Any]:
    kind, module = type(value), _module(value)
    if kind is FunctionType:
        yield from (*(value.__closure__ or ()), value.__defaults__, value.__kwdefaults__)
    elif kind is MethodType:
        yield from (value.__self__, value.__func__)
    elif kind in (CellType, functools.partial, _CACHED_FUNCTION, staticmethod, classmethod):
        yield from gc.get_referents(value)
    elif issubclass(kind, type):
        if is_application(value.__module__):
            yield from [it for k, it in vars(value).items() if k == "__call__" or k[:2] != "__"]
    elif module.startswith("standfast.") and module not in _FRAMEWORKS:
        return
    elif has_parts(value) or module.startswith(_FRAMEWORKS) or is_application(module):
        attributes, items = parts_of(value)
        yield from (*attributes.values(), kind)
        yield from items.values() if isinstance(items, dict) else items or ()


def is_scalar(value: Any) -> bool:
    is_built_in = type(value) in PRIMITIVES or type(value) in BUILT_IN_NAMES
    return is_built_in and not has_parts(value) and type(value) is not bytearray


def _module(value: Any) -> str:
    return str(type(value).__module__)
