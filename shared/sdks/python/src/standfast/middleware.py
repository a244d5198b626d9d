"""What a middleware receives, and the marker of the parameters that it supplies."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, Literal, NoReturn

from ._handlers import Handler, resolve_annotation
from ._worker.state import AttemptState


class _Injected:
    def __repr__(self) -> str:
        return "INJECTED"

    def __reduce__(self) -> str:
        return "INJECTED"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"cannot read `{name}` of an INJECTED parameter that has no value")


INJECTED: Any = _Injected()
"""The default of a parameter that is a dependency, such as a connection. It is never stored."""


class CallInfo:
    """An attempt of a step, or a run of a task's own code."""

    def __init__(self, handler: Handler, state: AttemptState, keywords: dict[str, Any]) -> None:
        self._handler, self._keywords = handler, keywords
        self.kind: Literal["step", "task"] = "task" if state.is_function else "step"
        #: The name of the definition or closure.
        self.name: str = handler.name
        self.function: Callable[..., Any] = handler.function
        #: The IDs of the task and the step, and the number of the attempt in which the code starts.
        self.task: str = state.claim["task"]
        self.step: str = state.claim["step"]
        self.attempt: int = state.claim["attempt"]
        #: The arguments by name. A closure has none.
        self.arguments: Mapping[str, Any] = MappingProxyType(keywords)

    def __repr__(self) -> str:
        return f"<CallInfo {self.kind} {self.name} ({self.task}/{self.step})>"

    @property
    def needs(self) -> dict[str, Any]:
        """The annotations of the `INJECTED` parameters that have no value yet, by name."""
        declared = self._handler._declared
        return {p.name: resolve_annotation(p.annotation, declared) for p in self._missing()}

    def inject(self, **dependencies: Any) -> None:
        """Supplies `INJECTED` parameters. Names that the function does not need are ignored."""
        for parameter in self._missing():
            if parameter.name in dependencies:
                self._keywords[parameter.name] = dependencies[parameter.name]

    def _missing(self) -> list[inspect.Parameter]:
        return [p for p in self._handler.injected if p.name not in self._keywords]
