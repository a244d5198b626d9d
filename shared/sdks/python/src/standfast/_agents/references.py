"""Recognises code that was written for an agent without the adapter, by the names that it uses."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterable, Iterator
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

from .. import durable, sync
from .._functions.context import execution_for
from .._functions.execution import Execution
from .._functions.versions import Since
from .._worker.state import current
from ..definitions import Step, Task
from .objects import innermost, is_application, note_task_package


def predates_coverage() -> bool:
    """Whether the task began under a release that left agents without the adapter alone."""
    execution = current.get()
    return isinstance(execution, Execution) and execution.runtime < Since.AGENT_COVERAGE


def makes_durable_calls(function: Any) -> bool:
    modules = durable.__name__, sync.__name__
    return any(
        issubclass(type(it), (Step, Task))
        or (type(it) is FunctionType and it.__module__ in modules)
        for _, it in references([function])
    )


def callers_use(*names: str) -> bool:
    """Whether the task's function, a caller on the stack or one of their helpers uses a name."""
    used: set[str] = set()
    functions = [execution_for("agent").definition.function]
    frame: FrameType | None = sys._getframe()
    note_task_package()
    while frame and (module := frame.f_globals.get("__name__", "")) != "asyncio.events":
        if is_application(module):
            used.update(own := list(_names(frame.f_code)))
            functions += map(frame.f_globals.get, own)
        frame = frame.f_back
    return not used.union(name for name, _ in references(functions)).isdisjoint(names)


def references(functions: Iterable[Any]) -> Iterator[tuple[str, Any]]:
    """Yields the names in the application's functions and their helpers, and any known values."""
    note_task_package()
    queue, seen = list(functions), set[int]()
    for value in queue:
        if issubclass(type(value), (Step, Task)) or not callable(value):
            continue
        if type(function := innermost(value)) is not FunctionType or id(function) in seen:
            continue
        seen.add(id(function))
        if not is_application(function.__globals__.get("__name__", "")):
            continue
        names = list(_names(function.__code__))
        found = [(name, function.__globals__.get(name)) for name in names]
        for cell in function.__closure__ or ():
            with contextlib.suppress(ValueError):  # The variable is not assigned yet.
                found.append(("", cell.cell_contents))
        modules = [it for _, it in found if type(it) is ModuleType]
        found += [(name, vars(module).get(name)) for module in modules for name in names]
        queue += (it for _, it in found)
        yield from found


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)
