"""The calling conventions of steps, inline steps and tasks."""

from __future__ import annotations

import contextvars
import functools
import inspect
from collections.abc import Callable, Mapping
from typing import Any, cast

from .._client.continuations import CONTINUED_AS, successor
from .._codec import decode, encode, json_types
from .._handlers import Handler, resolve_annotation
from .._worker.state import AttemptState, current
from ..errors import Permanent, UsageError
from ..types import Json
from .driver import Driver, Host
from .execution import Execution
from .task_middleware import around_task
from .threads import Branch


class StepHandler(Handler):
    """A function whose input is an object with one field per parameter."""

    def _bind(self, parameters: list[inspect.Parameter]) -> None:
        self._attempt, self.takes_attempt = None, False
        self.signature = inspect.Signature(parameters)
        self._rest = next((p.name for p in parameters if p.kind is p.VAR_KEYWORD), "")
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise TypeError(f"{self.name} is a generator; return a list instead")
        for parameter in parameters:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.POSITIONAL_ONLY):
                raise TypeError(
                    f"parameter `{parameter.name}` of {self.name} must accept a keyword, "
                    "because arguments are stored by name"
                )

    @functools.cached_property
    def _types(self) -> dict[str, Any]:
        parameters = self.signature.parameters.values()
        return {p.name: resolve_annotation(p.annotation, self._declared) for p in parameters}

    def arguments(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Json:
        """Encodes a call. Defaults are omitted, so adding a parameter does not break replay."""
        try:
            named = self.signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self.name}(): {error}") from None
        named.update(named.pop(self._rest, {}))
        return cast(Json, encode(named, self.name))

    def keywords(self, value: Any) -> Json:
        """Decodes the result of `arguments`."""
        value = {} if value is None else value
        try:
            self.signature.bind(**value)
        except TypeError as error:
            names = ", ".join(self.signature.parameters)
            detail = f": {error}" if isinstance(value, dict) else ""
            raise Permanent(
                f"the input of {self.name}({names}) must be an object of its arguments{detail}"
            ) from None
        other = self._types.get(self._rest, Any)
        return {k: decode(v, self._types.get(k, other), k) for k, v in value.items()}

    def result(self, output: Any) -> Any:
        # An operator may confirm an effect without a receipt.
        return None if output is None else decode(output, self.output_type, "result")

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        return functools.partial(self.function, **self.keywords(value))


class InlineHandler(Handler):
    """A closure, which sees the context variables of the code that created it."""

    def _bind(self, parameters: list[inspect.Parameter]) -> None:
        self._attempt, self.takes_attempt = None, False
        self.context = contextvars.copy_context()

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        return self.function


class TaskHandler(StepHandler):
    """A durable function. The worker invokes its driver, which runs the code."""

    defaults: Json

    def __init__(self, function: Callable[..., Any], name: str | None, defaults: Json) -> None:
        super().__init__(function, name)
        self.defaults = defaults
        self._is_blocking = not (self.is_async or self.awaits_attempt)
        self.is_async = True

    def announced_options(self) -> Json:
        """Adds the schema with which the server converts the arguments of `standfast start`."""
        named = [p for p in self.signature.parameters.values() if p.name != self._rest]
        types = {p.name: json_types(self._types[p.name]) for p in named}
        schema = {
            "properties": {name: {"type": it} if it else {} for name, it in types.items()},
            "required": [p.name for p in named if p.default is p.empty],
            "additionalProperties": bool(self._rest),
        }
        return {**self.defaults, "parameters": schema}

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        state = current.get()
        if not hasattr(state, "sync"):
            raise UsageError(f"{self.name} is a task; test it with `standfast.testing.run_task`")
        cast(AttemptState, state).is_function = True
        driver = Driver(cast(Host, state), cast(AttemptState, state), self)
        return functools.partial(driver.run, functools.partial(self._main, value))

    async def _main(self, value: Any) -> Any:
        code = around_task(self, super().prepare(value, None), is_blocking=self._is_blocking)
        if self._is_blocking:
            branch = Branch(cast(Execution, current.get()))
            output = await branch.run(code, contextvars.copy_context())
        else:
            output = code()
        while inspect.isawaitable(output):
            output = await output
        output = encode(output, "output")
        if successor(output):
            raise UsageError(f"a task cannot return the reserved field `{CONTINUED_AS}`")
        return output
