"""Converts between the values of a test and those that a server would store."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Callable
from typing import Any

from .._codec import Channel, pack
from .._codec.markers import unmark
from .._functions.handlers import InlineHandler, StepHandler, TaskHandler
from .._functions.values import output_channel
from .._handlers import Handler
from ..middleware import INJECTED
from ..types import Json
from ._script import StepRun


class Fake(InlineHandler):
    """Gets the arguments of the real handler, and its result is stored like that handler's."""

    def __init__(self, fake: Any, name: str, real: Handler | None) -> None:
        super().__init__(fake if callable(fake) else functools.partial(_produce, fake), name)
        self._real, self._takes_arguments = real, callable(fake)

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        if self._takes_arguments and isinstance(self._real, StepHandler):
            bound = self._real.signature.bind(**self._real.keywords(value))
            bound.apply_defaults()
            for name in [name for name, it in bound.arguments.items() if it is INJECTED]:
                del bound.arguments[name]
            return self._call(*bound.args, **bound.kwargs)
        if self._takes_arguments and not self._real:
            return self._call(value)
        return self.function

    def _call(self, /, *args: Any, **kwargs: Any) -> Callable[[], Any]:
        try:
            with contextlib.suppress(ValueError):  # Some built-in functions have no signature.
                inspect.signature(self.function).bind(*args, **kwargs)
        except TypeError as error:
            problem = f"the fake of {self.name} must take the call's arguments by position: {error}"
            return functools.partial(_produce, AssertionError(problem))
        return functools.partial(self.function, *args, **kwargs)

    def output(self, value: Any, claim: Json) -> Any:
        if isinstance(self._real, TaskHandler):
            return pack(value, self._real.output_type, "output", output_channel(claim))
        return self._real.output(value, claim) if self._real else super().output(value, claim)


def external(value: Any, name: str) -> Any:
    """Returns a signal's payload or an answer, as a client would send it."""
    return pack(value, Any, name, Channel.EXTERNAL)


def recorded(name: str, args: Any) -> StepRun:
    return StepRun(name, _without_markers(args))


def _without_markers(data: Any) -> Any:
    body, _ = unmark(data)
    if isinstance(body, dict):
        return {key: _without_markers(item) for key, item in body.items()}
    return [_without_markers(item) for item in body] if isinstance(body, list) else body


def _produce(result: Any) -> Any:
    if isinstance(result, BaseException):
        raise result
    return result
