"""Works out how to call a user's function, and remembers the name it is registered under."""

from __future__ import annotations

import contextlib
import functools
import inspect
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextvars import Context
from inspect import Parameter, Signature
from types import CellType, FunctionType, MappingProxyType
from typing import Any, get_args, get_origin

from ._codec import Channel, decode, pack
from ._codec.annotations import Unresolved, resolve
from ._codec.classes import local_classes
from .errors import Permanent

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_NONE: Mapping[str, Any] = MappingProxyType({})
_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_ATTEMPT_AS_DATA = re.compile(r"\b(Async)?Attempt\b(?!\.)")

# Keyed by identity, because a callable object may be neither hashable nor writable.
_registered: dict[tuple[int, int], Handler] = {}


class Handler:
    """A function and its calling convention."""

    #: For a durable function, the options that the worker announces.
    defaults: dict[str, Any] | None = None
    #: For a step, the options that the server applies to every use of its handler.
    step_defaults: dict[str, Any] | None = None
    #: The context to run in, instead of the worker's.
    context: Context | None = None
    #: For a closure or method, the code whose changes to its task's data are recorded, and how.
    own_code: Any = None
    recording: Any = None
    #: The app's middleware, outermost first.
    middleware: Sequence[Callable[[Any], Any]] = ()
    #: The parameters whose default is `INJECTED`.
    injected: Sequence[Parameter] = ()

    def __init__(self, function: Callable[..., Any], name: str | None = None) -> None:
        if not callable(function):
            raise TypeError(
                f"a handler must be a function or a name, not {type(function).__name__}"
            )
        self.function = function
        #: The queue that `start` uses unless it is given one.
        self.queue: str | None = None
        self._declared = _undecorated(function)
        self._local_types = _local_types(_innermost(self._declared))
        self.name = name or _name(self._declared)
        #: Whether the call itself belongs on the event loop.
        self.is_async = inspect.iscoroutinefunction(_target(function))
        #: Whether the code that receives the attempt awaits its methods.
        self.awaits_attempt = inspect.iscoroutinefunction(_innermost(self._declared))
        self._bind(list(_signature(self._declared).parameters.values()))

    def _bind(self, parameters: list[Parameter]) -> None:
        positional = [p for p in parameters if p.kind in _POSITIONAL]
        self._input: Parameter | None = positional[0] if positional else None
        others = [p for p in parameters if p is not self._input and p.kind not in _VARIADIC]
        self._attempt = next((p for p in others if _is_attempt(p)), None)
        second = positional[1] if len(positional) > 1 else None
        if self._attempt is None and second and not _is_data(second):
            self._attempt = second
        if any(p.default is p.empty and p is not self._attempt for p in others):
            raise TypeError(self._usage())
        self._keyword = self._attempt.name if self._attempt and self._attempt is not second else ""
        self._count = len(positional[:1]) + bool(self._attempt and not self._keyword)
        if not others and any(p.kind is p.VAR_POSITIONAL for p in parameters):
            self._count = min(len(parameters), 2)
        self.takes_attempt = self._count == 2 or bool(self._keyword)

    def announced_options(self) -> dict[str, Any]:
        return self.defaults or {}

    @functools.cached_property
    def announced_step(self) -> dict[str, Any]:
        return self.step_defaults or {}

    def register(self, queues: list[str], definition: object = None) -> None:
        self.queue = None if "default" in queues else queues[0]
        self._definition = definition or self.function  # Keeps its identity from being reused.
        _registered[_identity(self._definition)] = self

    @staticmethod
    def of(function: Callable[..., Any]) -> Handler:
        """Returns the registration of a function, even if it was decorated afterwards."""
        inner = inspect.unwrap(function, stop=lambda layer: _identity(layer) in _registered)
        return _registered.get(_identity(inner)) or Handler(function)

    # Types are resolved on first use, since they may be defined below the function.

    @functools.cached_property
    def input_type(self) -> Any:
        return self._resolve(self._input.annotation) if self._input else Any

    @functools.cached_property
    def output_type(self) -> Any:
        return _awaited(self._resolve(_signature(self._declared).return_annotation))

    def _resolve(self, annotation: Any) -> Any:
        return resolve_annotation(annotation, self._declared, self._local_types)

    def output(self, value: Any, claim: dict[str, Any]) -> Any:
        """Returns the JSON to store for what the function returned."""
        return pack(value, self.output_type, "output")

    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        """Decodes the input and returns the call of the function."""
        if self._input and self._attempt and isinstance(value, dict):
            if self._input.name in value and self._attempt.name in value and self._is_suspect():
                raise Permanent(self._usage())
        given = decode(value, self.input_type, "input", Channel.EXTERNAL)
        arguments = (given, attempt)[: self._count]
        keywords = {self._keyword: attempt} if self._keyword else {}
        return functools.partial(self.function, *arguments, **keywords)

    def explain(self, error: BaseException) -> BaseException:
        """Replaces the error that a function such as `add(x, y)` raises when `y` is the attempt."""
        if type(error) is TypeError and self._is_suspect():
            if any(isinstance(text, str) and _ATTEMPT_AS_DATA.search(text) for text in error.args):
                explained = Permanent(self._usage())
                explained.__cause__ = error
                return explained
        return error

    def _is_suspect(self) -> bool:
        second = self._attempt
        return bool(second and not _is_attempt(second) and second.name not in ("ctx", "context"))

    def _usage(self) -> str:
        names = ", ".join(_signature(self._declared).parameters)
        return (
            f"handler {self.name}({names}) must take (input) or (input, attempt); "
            "pass several values as one dictionary, dataclass or model"
        )


def return_type(function: Callable[..., Any]) -> Any:
    """Returns the annotated type of a function's result, after awaiting it."""
    return _awaited(resolve_annotation(_signature(function).return_annotation, function))


def _awaited(annotation: Any) -> Any:
    is_awaitable = get_origin(annotation) in (Awaitable, Coroutine) and get_args(annotation)
    return get_args(annotation)[-1] if is_awaitable else annotation


def _identity(function: Any) -> tuple[int, int]:
    if inspect.ismethod(function):
        return id(function.__func__), id(function.__self__)
    return id(function), 0


def _is_attempt(parameter: Parameter) -> bool:
    return parameter.name == "attempt" or "Attempt" in str(parameter.annotation)


def _is_data(parameter: Parameter) -> bool:
    annotation = getattr(parameter.annotation, "__name__", parameter.annotation)
    has_value = parameter.default is not parameter.empty and parameter.default is not None
    return has_value or annotation in ("int", "float", "str", "bool")


def _name(function: Any) -> str:
    if isinstance(function, functools.partial) and not hasattr(function, "__name__"):
        return _name(function.func)
    return getattr(function, "__name__", type(function).__name__)


def _target(function: Any) -> Any:
    """Returns the function behind a partial or a callable object."""
    if isinstance(function, functools.partial):
        return _target(function.func)
    if inspect.isroutine(function) or inspect.iscoroutinefunction(function):
        return function
    return type(function).__call__


def _innermost(function: Any) -> Any:
    inner = _target(inspect.unwrap(function))
    return inner if inner is function else _innermost(inner)


def _signature(function: Any) -> Signature:
    """Returns the wrapped function's signature, unless its wrapper takes other arguments."""
    try:
        inner = inspect.signature(function)
    except ValueError:  # Some built-in functions have none.
        return Signature([Parameter("input", Parameter.POSITIONAL_ONLY)])
    with contextlib.suppress(ValueError):
        outer = inspect.signature(function, follow_wrapped=False)
        forwards = any(p.kind in _VARIADIC for p in outer.parameters.values())
        if not forwards and len(outer.parameters) != len(inner.parameters):
            return outer
    return inner


def _closure(function: Any) -> dict[str, Any]:
    found = {}
    for name, cell in cells_of(getattr(function, "__func__", function)).items():
        with contextlib.suppress(ValueError):  # The variable is not assigned yet.
            found[name] = cell.cell_contents
    return found


def cells_of(function: Any) -> dict[str, CellType]:
    """Returns the variables that a function shares with those around it."""
    if type(function) is not FunctionType:
        return {}
    return dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))


def _undecorated(function: Any, depth: int = 8) -> Any:
    """Looks through `wrapper(*args, **kwargs)` decorators that omit `functools.wraps`."""
    if depth and tuple(p.kind for p in _signature(function).parameters.values()) == _VARIADIC:
        captured = _closure(inspect.unwrap(function)).values()
        inner = [item for item in captured if inspect.isfunction(item) and item is not function]
        if len(inner) == 1 and len(_signature(inner[0]).parameters) in (1, 2):
            return _undecorated(inner[0], depth - 1)
    return function


def _local_types(function: Any) -> dict[str, Any]:
    """Returns the classes of enclosing functions, if a string annotation needs them.

    They are not in the closure. Each call of such a function defines them again, so this has to be
    asked while the latest are the right ones.
    """
    if "<locals>" not in getattr(function, "__qualname__", ""):
        return {}
    try:
        annotations = list(function.__annotations__.values())
    except (AttributeError, NameError):
        return {}
    if not any(isinstance(resolve_annotation(it, function), Unresolved) for it in annotations):
        return {}
    return local_classes(function.__module__, function.__qualname__)


def resolve_annotation(
    annotation: Any, function: Any, local_types: Mapping[str, Any] = _NONE
) -> Any:
    if annotation is Parameter.empty:
        return Any
    inner = _innermost(function)
    return resolve(
        annotation, {**getattr(inner, "__globals__", {}), **local_types, **_closure(inner)}
    )
