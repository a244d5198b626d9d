"""Separates a step's stored arguments from its instance and its injected dependencies.

Those exist only in the caller's process, so a call that has any is an inline call: only its task
runs it. After a restart, the replay creates them again before the step is retried.
"""

from __future__ import annotations

import contextvars
import copy
import functools
import inspect
import itertools
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from typing_extensions import Self

from .._handlers import _closure, _innermost
from ..errors import Permanent, UsageError
from ..middleware import INJECTED
from ..types import Json
from .context import execution_for
from .handlers import StepHandler
from .versions import Since

NO_INSTANCE: Any = object()


def is_method(function: Any) -> bool:
    """Whether a function in a class body takes `self` or `cls`."""
    scope = getattr(function, "__qualname__", "").rpartition(".")[0]
    if not scope or scope.endswith("<locals>") or inspect.ismethod(inspect.unwrap(function)):
        return False
    try:
        return next(iter(inspect.signature(function).parameters), None) in ("self", "cls")
    except ValueError:
        return False


def variable_of(instance: object, method: Any, task: Any) -> str | None:
    """Returns the variable that holds an instance in its method's or its task's module.

    That name identifies the instance in every process. A task's closure counts as its module.
    """
    scopes = [getattr(_innermost(it), "__globals__", {}) for it in (method, task)]
    for scope in (*scopes, _closure(_innermost(task))):
        if names := [name for name, value in list(scope.items()) if value is instance]:
            return str(min(names))
    return None


def injected_parameters(parameters: Iterable[inspect.Parameter]) -> list[inspect.Parameter]:
    return [p for p in parameters if p.default is INJECTED]


class DefinedStep(StepHandler):
    """The handler of an `@app.step`."""

    #: Whether the step can run after its task was cancelled or has failed.
    is_cleanup = False

    #: Whether a running task has defined it, so that it may capture values of that task.
    is_of_task = False

    _instance: Any = NO_INSTANCE
    _dependencies: Mapping[str, Any] = {}

    def __init__(self, function: Callable[..., Any], name: str | None) -> None:
        super().__init__(function, name)
        self._definition_handler = self
        if self.is_method and not name:  # Other classes often have a method of the same name.
            self.name = ".".join(self._declared.__qualname__.split(".")[-2:]).lstrip("_")

    def _bind(self, parameters: list[inspect.Parameter]) -> None:
        self.is_method = is_method(self._declared)
        parameters = parameters[self.is_method :]
        self.injected = injected_parameters(parameters)
        self._required = {
            p.name for p in parameters if p.default is p.empty and p.kind is not p.VAR_KEYWORD
        }
        if self._declared is not self.function or hasattr(self.function, "__wrapped__"):
            # A decorator may supply any parameter that the caller omits.
            parameters = [
                p.replace(default=INJECTED) if p.name in self._required else p for p in parameters
            ]
        super()._bind(parameters)

    def __copy__(self) -> Self:
        """Each call makes a copy, and the default takes several times as long."""
        other = object.__new__(type(self))
        other.__dict__ = self.__dict__.copy()
        return other

    def check_parameters(self, option: str, names: Iterable[str]) -> None:
        known = self.signature.parameters
        if not self._rest and (unknown := [name for name in names if name not in known]):
            raise TypeError(
                f"`{option}` lists {unknown[0]!r}, but the parameters of step {self.name} are "
                f"{list(known)}"
            )

    def split(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[Json, Json]:
        """Returns the stored arguments and the dependencies of a call."""
        if args and len(args) < len(self.signature.parameters):
            self._check_positions(len(args), kwargs)
        if not self.injected:
            return self.arguments(args, kwargs), {}
        try:
            named = self.signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self.name}(): {error}") from None
        named.update(named.pop(self._rest, {}))
        dependencies = {p.name: named.pop(p.name) for p in self.injected if p.name in named}
        return self._without(dependencies).arguments((), named), dependencies

    def _check_positions(self, count: int, kwargs: Mapping[str, Any]) -> None:
        """A decorator may add its argument before the caller's, which then have other names."""
        for p in list(self.signature.parameters.values())[count:]:
            is_supplied = p.name in self._required and p.default is INJECTED
            if is_supplied and p.kind is p.POSITIONAL_OR_KEYWORD and p.name not in kwargs:
                if execution_for(self.name).runtime >= Since.NAMED_ARGUMENTS:
                    raise UsageError(
                        f"a decorator supplies one of the arguments of {self.name}, so their "
                        "positions do not tell their names; pass them by keyword, or give that "
                        "parameter the default `INJECTED`"
                    )

    def _without(self, names: Collection[str]) -> DefinedStep:
        """Returns a handler that does not require these arguments."""
        if self._required.isdisjoint(names):
            return self
        handler = copy.copy(self)
        others = [p for p in self.signature.parameters.values() if p.name not in names]
        handler.signature = inspect.Signature(others)
        return handler

    def for_caller(self, instance: Any, dependencies: Mapping[str, Any]) -> DefinedStep:
        """Returns the handler of one call, which has the caller's context variables."""
        handler = copy.copy(self)
        handler.context = contextvars.copy_context()
        handler._instance, handler._dependencies = instance, dependencies
        if instance is not NO_INSTANCE:
            handler.function = functools.partial(self.function, instance)
            handler.own_code = handler.function
        return handler

    def output(self, value: Any, claim: Json) -> Any:
        # A call's copy would resolve the return annotation again.
        return StepHandler.output(self._definition_handler, value, claim)

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        if self.is_method and self._instance is NO_INSTANCE:
            raise Permanent(
                f"{self.name} is a method, so only a task that has an instance can call it"
            )
        keywords = self._definition_handler._without(self._dependencies).keywords(value)
        keywords.update(self._dependencies)
        if self._required <= keywords.keys():
            return functools.partial(self.function, **keywords)
        # A decorator that adds positional arguments needs the caller's to be positional too.
        leading = itertools.takewhile(
            lambda p: p.kind is p.POSITIONAL_OR_KEYWORD and p.name in keywords,
            self.signature.parameters.values(),
        )
        return functools.partial(_call_with, self.function, [p.name for p in leading], **keywords)


def _call_with(function: Callable[..., Any], positional: list[str], /, **keywords: Any) -> Any:
    return function(*[keywords.pop(name) for name in positional], **keywords)
