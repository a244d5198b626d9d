"""Adds the run's data that a tool reads to its approval, and to the request of its effect."""

from __future__ import annotations

import functools
import inspect
from types import SimpleNamespace
from typing import Any

from .._functions.approvals import Binding
from .._functions.approvals.objects import innermost
from .._functions.approvals.reach import Reach, Read
from .._functions.approvals.values import Entry
from .._functions.execution import Execution
from ..types import Json
from .closures import is_of_framework, worker_ids
from .objects import is_application, note_task_package


def with_context(function: Any, /, **data: Any) -> Any:
    """Binds the first parameter to a stub of the framework's context, which has only `data`."""
    return functools.partial(
        function, **dict.fromkeys(parameters(function)[:1], SimpleNamespace(**data))
    )


def parameters(function: Any) -> list[str]:
    try:
        return list(inspect.signature(function).parameters)
    except (TypeError, ValueError):
        return []


def binding_of(execution: Execution, reader: Any, defaults: Json | None) -> Binding | None:
    """`reader` is the tool's function, with the run's data as the keywords of a `partial`."""
    plain = Binding(functools.partial(dict, **defaults), with_code=False) if defaults else None
    note_task_package()
    if not is_application(getattr(innermost(reader), "__module__", None) or "builtins"):
        return plain
    binding = _ToolBinding(execution, reader, plain)
    return binding if "captured" in binding.current() else plain


class _ToolBinding(Binding):
    """As for an `@app.step`, a deployment may change the code and the worker's variables."""

    def __init__(self, execution: Execution, reader: Any, defaults: Binding | None) -> None:
        task = execution.definition.function
        super().__init__(reader, parameters(reader), with_code=True, task=task)
        self._defaults, self._worker = defaults, worker_ids(execution)
        self._given: Json = reader.keywords if isinstance(reader, functools.partial) else {}

    def attempt_ended(self) -> None:
        """The next attempt starts by reverting this one's changes, however it made them."""
        self._left = self._read()[0]

    def _describe(self) -> tuple[dict[str, Entry], list[str]]:
        entries, code = self._defaults._describe() if self._defaults else ({}, [])
        return entries | super()._describe()[0], code

    def _reach(self) -> Reach:
        return Reach(
            self._function,
            self._supplied,
            self._task,
            with_code=True,
            worker=self._worker,
            is_opaque=is_of_framework,
        )

    def _covers(self, read: Read) -> bool:
        variable = read.name.partition(".")[0]
        if type(given := self._given.get(variable)) is SimpleNamespace and read.holder is given:
            return read.member in vars(given)
        return variable in self._given or not read.is_global
