"""Tells the task's own data from the worker's.

An object is the worker's if the application's modules, or the closure of the task's function, lead
to it. Other tasks share it, so it is never compared, stored or restored. A task's variable can
refer to such an object, and only its identity shows that, so the search uses nothing else.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import sys
import weakref
from collections import deque
from collections.abc import Container, Iterable, Iterator
from types import BuiltinMethodType, CellType, FunctionType, MethodType
from typing import TYPE_CHECKING, Any

from .._codec.annotations import PRIMITIVES
from .objects import has_parts, is_application, note_task_package, parts_of

if TYPE_CHECKING:
    from .._functions.execution import Execution

ITEMS_MAX = 1000
"""The items of a larger container are the worker's too, but the search does not enter them."""

FRAMEWORKS = ("agents.", "pydantic_ai.", "langchain", "langgraph.", "standfast.langgraph._nodes")
_SETTINGS = ("agents.agent", "agents.model_settings")
_CACHED_FUNCTION = type(functools.cache(id))

_is_current: weakref.WeakSet[Execution] = weakref.WeakSet()


@functools.lru_cache(maxsize=256)
def _latest(task: Any) -> dict[int, Any]:
    """The result of the latest search. It holds the objects, so that their IDs stay valid."""
    return {}


def workers_objects(execution: Execution, *, must_be_current: bool = True) -> dict[int, Any]:
    """Returns them by ID. The search is repeated at most once for each run of a function."""
    function = execution.definition.function
    known = _latest(function)
    if not known or (must_be_current and execution not in _is_current):
        note_task_package(function)
        modules = [module for name, module in list(sys.modules.items()) if is_application(name)]
        values = (it for module in modules for it in list(getattr(module, "__dict__", {}).values()))
        found = reachable([function, *values], (), items_max=ITEMS_MAX)
        known.update(found)
        for stale in known.keys() - found.keys():
            known.pop(stale, None)
        _is_current.add(execution)
    return known


def is_of_framework(value: Any) -> bool:
    return module_of(value).startswith(FRAMEWORKS) and not is_application(module_of(value))


def is_outside(value: Any, shared: Container[int]) -> bool:
    """Whether a value in a variable is the worker's, or a framework's own state."""
    module = module_of(value)
    is_internal = module.startswith((*FRAMEWORKS, "standfast.")) and module not in _SETTINGS
    return id(value) in shared or (is_internal and not is_application(module))


def reachable(
    roots: Iterable[Any], skipped: Container[int], *, items_max: int = sys.maxsize
) -> dict[int, Any]:
    """Follows data, closures and the frameworks' objects, but no function's globals."""
    found: dict[int, Any] = {}
    queue = deque(roots)
    while queue:
        value = queue.popleft()
        if type(value) in PRIMITIVES or id(value) in found or id(value) in skipped:
            continue
        found[id(value)] = value
        with contextlib.suppress(Exception):  # A lazy proxy may refuse to be read.
            if issubclass(type(value), (dict, list, tuple, set)) and len(value) > items_max:
                items = gc.get_referents(value)
                found.update((id(it), it) for it in items if type(it) not in PRIMITIVES)
            elif gc.is_tracked(value):  # Otherwise it holds only scalars.
                queue += children(value)
    return found


def children(value: Any) -> Iterator[Any]:
    kind, module = type(value), module_of(value)
    if kind is FunctionType:
        yield from (*(value.__closure__ or ()), value.__defaults__, value.__kwdefaults__)
    elif kind is MethodType:
        yield from (value.__self__, value.__func__)
    elif kind is BuiltinMethodType:
        yield value.__self__
    elif kind in (CellType, functools.partial, _CACHED_FUNCTION, staticmethod, classmethod):
        yield from gc.get_referents(value)
    elif issubclass(kind, type):
        if is_application(value.__module__):
            yield from [it for k, it in vars(value).items() if k == "__call__" or k[:2] != "__"]
    elif module.startswith("standfast.") and module not in FRAMEWORKS:
        return
    elif has_parts(value) or module.startswith(FRAMEWORKS) or is_application(module):
        attributes, items = parts_of(value)
        yield from (*attributes.values(), kind)
        yield from items.values() if isinstance(items, dict) else items or ()


def module_of(value: Any) -> str:
    return str(type(value).__module__)
