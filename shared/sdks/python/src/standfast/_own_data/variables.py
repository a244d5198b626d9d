"""Finds the task's variables that a function reaches through its closure, defaults and `self`."""

from __future__ import annotations

import functools
import sys
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from types import BuiltinMethodType, CellType, FunctionType, MethodType, ModuleType
from typing import TYPE_CHECKING, Any

from .._handlers import cells_of
from .objects import has_parts, is_application, parts_of
from .ownership import (
    FRAMEWORKS,
    children,
    is_of_framework,
    is_outside,
    module_of,
    reachable,
    workers_objects,
)

if TYPE_CHECKING:
    from .._functions.execution import Execution

_CODE = (FunctionType, MethodType, functools.partial)


def variables_of(code: Any, shared: Container[int]) -> dict[str, Any]:
    """Returns the cells and objects that a function, or one that it holds, can change, by name."""
    found: dict[int, tuple[str, Any]] = {}
    counts = Counter[str]()
    for holder in reachable([code], shared).values():
        for name, value in _held(holder, holder is code):
            if id(value) not in found and not is_outside(value, shared):
                counts[name] += 1
                found[id(value)] = f"{name}#{counts[name]}".removesuffix("#1"), value
    return dict(found.values())


def holds_data(variable: Any, shared: Container[int]) -> bool:
    """False for a variable that holds code, or an object that is not the task's."""
    content = _content(variable)
    return not (
        issubclass(type(content), (*_CODE, type, ModuleType)) or is_outside(content, shared)
    )


def bound_values(code: Any) -> Iterator[tuple[str, Any]]:
    """Yields the names of the cells and values that a callable holds itself."""
    if type(code) is FunctionType:
        yield from cells_of(code).items()
        parameters = reversed(code.__code__.co_varnames[: code.__code__.co_argcount])
        yield from zip(parameters, reversed(code.__defaults__ or ()), strict=False)
        yield from (code.__kwdefaults__ or {}).items()
    elif type(code) is functools.partial:
        yield from ((f"args[{number}]", it) for number, it in enumerate(code.args))
        yield from code.keywords.items()
    elif code is not None:
        yield "self", code.__self__ if type(code) in (MethodType, BuiltinMethodType) else code


def _held(holder: Any, is_root: bool) -> Iterator[tuple[str, Any]]:
    kind = type(holder)
    if kind is FunctionType and not is_application(_home(holder)):
        return
    for name, value in bound_values(holder) if is_root or callable(holder) else ():
        if kind in (FunctionType, functools.partial, BuiltinMethodType):
            if type(value) is CellType or has_parts(value):
                yield name, value
        elif is_application(module_of(value)) and not issubclass(type(value), type):
            yield name, value


def _home(function: FunctionType) -> str:
    """Unlike `__module__`, this is not copied by `functools.wraps`."""
    return str(function.__globals__.get("__name__", ""))


def _content(value: Any) -> Any:
    return next(children(value), None) if type(value) is CellType else value


def task_variable(execution: Execution, functions: Iterable[Any]) -> str | None:
    """Returns the name of a value that a tool has from its task, through a closure or `self`."""
    pending, seen, shared = list(functions), set[int](), workers_objects(execution)
    for code in pending:
        module = getattr(sys.modules.get(getattr(code, "__module__", "")), "__dict__", {})
        if id(code) in shared or id(code) in seen or any(it is code for it in [*module.values()]):
            continue
        seen.add(id(code))
        if type(code) is FunctionType and _home(code).startswith((*FRAMEWORKS, "standfast.")):
            continue
        pending += [code.func] if type(code) is functools.partial else []
        pending += [code.__func__] if type(code) is MethodType else []
        for name, value in bound_values(code):
            content = _content(value)
            is_constant = type(code) is FunctionType and content is value and not has_parts(value)
            if is_constant or id(value) in shared or isinstance(content, (type, ModuleType)):
                continue
            if type(content) in _CODE:
                pending.append(content)
            elif not _is_framework_part(content):
                if name != "self" or _has_own_state(value, shared):
                    return name
    return None


def _is_framework_part(value: Any) -> bool:
    """Agents, models and tools are configuration, like the code itself."""
    return is_of_framework(value) or module_of(value).startswith("standfast.")


def _has_own_state(instance: Any, shared: Mapping[int, Any]) -> bool:
    """A framework copies tools and toolsets, so an equal object of the worker counts too."""

    def state(value: Any) -> dict[str, int]:
        attributes = parts_of(value).attributes.items()
        is_own = {k: v for k, v in attributes if not k.startswith(("__", "_step_", "_was_"))}
        return {k: id(v) for k, v in is_own.items() if k not in ("wrapped", "metadata")}

    own, kinds = state(instance), type(instance).__mro__
    twins = (it for it in list(shared.values()) if type(it) in kinds[:-1])
    return bool(own) and not any(state(it) == own for it in twins)


def held_variables(code: Any, *names: str) -> list[Any]:
    """Returns these variables of the nearest function that `code` holds and that has them all."""
    holders = [code]
    for holder in holders:
        if (cells := cells_of(holder)).keys() >= set(names):
            return [_content(cells[name]) for name in names]
        inner = [_content(it) for _, it in bound_values(holder)] if type(holder) in _CODE else []
        holders += [it for it in inner if type(it) in _CODE and it not in holders]
    return []


def held_attribute(code: Any, name: str) -> Any:
    """Returns an attribute of the nearest object in a function's closure that has it."""
    for value in reachable([code], ()).values():
        if is_of_framework(value) or is_application(module_of(value)):
            if name in (attributes := parts_of(value).attributes):
                return attributes[name]
    return None
