"""The objects that `@app.step` and `@app.task` return."""

from __future__ import annotations

import asyncio
import copy
import functools
import inspect
import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, cast, overload

from typing_extensions import Self, Unpack

from ._client.plans import ROOT_OPTIONS, function_fields
from ._client.submissions import batch_item
from ._functions.binding import DefinedStep
from ._functions.calls import Call
from ._functions.context import make
from ._functions.execution import Execution
from ._functions.handlers import StepHandler
from ._functions.steps import check_cleanup, child_call, needs_approval, step_fields
from ._transport.loops import block_on
from ._worker.state import current
from .errors import UsageError
from .handles import AsyncTaskHandle, TaskHandle
from .types import Json, StepOptions, TaskOptions

if TYPE_CHECKING:
    from .app import App

P = ParamSpec("P")
R = TypeVar("R", covariant=True)
T = TypeVar("T")


class _Definition(ABC, Generic[P, R]):
    def __init__(self, app: App, handler: StepHandler, fields: Json) -> None:
        functools.update_wrapper(self, handler.function)
        self.name = handler.name
        #: The undecorated function. Calling it is never durable.
        self.function: Callable[P, R] = handler.function
        self._app, self._handler, self._fields = app, handler, fields
        if inspect.iscoroutinefunction(handler.function):
            # Frameworks use `iscoroutinefunction`, which reads these, to decide how to call a tool.
            for name in ("__code__", "__defaults__", "__kwdefaults__"):
                setattr(self, name, getattr(handler.function, name, None))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        if current.get() is None:
            self._check_plain_call()
            return self.function(*args, **kwargs)
        return cast(R, make(self._call(self._handler.arguments(args, kwargs))))

    def aio(self, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Calls a synchronous function from async code, with the right static type."""
        if current.get() is None:
            return asyncio.to_thread(self, *args, **kwargs)
        return cast(Coroutine[Any, Any, R], self(*args, **kwargs))

    def blocking(
        self: _Definition[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Calls an async function from synchronous code, with the right static type."""
        result = self(*args, **kwargs)
        return asyncio.run(result) if current.get() is None else cast(T, result)

    def _check_plain_call(self) -> None:
        """Catches calls from a task's code that have lost its context."""
        if not self._app._is_serving():
            return
        if isinstance(sys.exc_info()[1], GeneratorExit):  # A discarded generator is finalized.
            raise asyncio.CancelledError
        is_guarded = needs_approval(self._fields) or "effect" in self._fields
        if is_guarded and threading.current_thread() is not threading.main_thread():
            raise UsageError(
                f"`{self.name}` was called on a thread that belongs to no task, which would skip "
                "its approval and effect tracking; in a task, use `asyncio.gather` or "
                f"`standfast.sync.parallel`, and elsewhere call `{self.name}.function(…)`"
            )

    @abstractmethod
    def _call(self, args: Json) -> Call: ...


class Step(_Definition[P, R]):
    """Inside a task, a call runs as a durable step. Elsewhere it is a plain function call."""

    _handler: DefinedStep

    def __init__(self, app: App, handler: DefinedStep, options: Json) -> None:
        super().__init__(app, handler, step_fields(options))
        self._options = options
        if handler.is_cleanup:
            check_cleanup(self.name, self._fields)

    def options(self, **options: Unpack[StepOptions]) -> Self:
        """Returns a copy with other options: `refund.options(approval=cents > 500)(…)`."""
        return type(self)(self._app, self._handler, {**self._options, **options})

    def _call(self, args: Json) -> Call:
        step = {"uses": self.name, "args": args, **self._fields}
        call = Call(self.name, self.name, args, step, self._handler.result)
        call.is_cleanup = self._handler.is_cleanup
        call.is_interruptible = self._options.get("interruptible", False)
        return call

    def _as_step(self) -> Json:
        """Returns its fields outside a function, where no code could handle its failure."""
        queue = {"queue": self._handler.queue} if self._handler.queue else {}
        fields = {k: v for k, v in self._fields.items() if k != "on_failure"}
        return {"uses": self.name, **queue, **fields}

    def _as_check(self) -> Callable[[Any], Call]:
        try:
            self._handler.arguments((None,), {})
        except TypeError:
            raise TypeError(
                f"check step {self.name} must take one argument: the proposed result"
            ) from None
        return lambda result: self._call(self._handler.arguments((result,), {}))

    def _as_undo(self) -> Json:
        try:
            given = self._handler.arguments(("${{ effect.receipt }}",), {})
        except TypeError:
            raise TypeError(
                f"undo step {self.name} must take one argument: the result of the original step"
            ) from None
        if needs_approval(self._fields):
            raise TypeError(f"undo step {self.name} cannot require an approval")
        names = self._fields.keys() & {"queue", "retry", "timeout", "effect"}
        return {"uses": self.name, "with": given, **{k: self._fields[k] for k in sorted(names)}}


class Task(_Definition[P, R]):
    """Inside a task, a call runs as a child task. Elsewhere it is a plain function call."""

    _key: str | None = None
    #: The options given to `options` that a call inside a task would have to ignore.
    _root_options: frozenset[str] = frozenset()

    def options(self, *, key: str | None = None, **options: Unpack[TaskOptions]) -> Self:
        """Returns a copy with other options: `support.options(key="ticket-17").start(…)`.

        Repeating a `key` with the same arguments returns a handle for the existing task.
        """
        task = copy.copy(self)
        fields = function_fields(options)
        task._fields, task._key = self._fields | fields, key or self._key
        task._root_options |= {name for name in ROOT_OPTIONS if fields.get(name)}
        return task

    @overload
    def start(
        self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> TaskHandle[T]: ...

    @overload
    def start(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskHandle[R]: ...

    def start(self, /, *args: Any, **kwargs: Any) -> Any:
        """Starts the task and returns its handle. No worker needs to be online yet.

        Inside a task, this is a durable call that starts a detached task exactly once.
        """
        given = self._handler.arguments(args, kwargs)
        if isinstance(current.get(), Execution):
            return self._detach(TaskHandle, given)
        return block_on(self._submit(TaskHandle, given))

    @overload
    def start_async(
        self: Task[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, AsyncTaskHandle[T]]: ...

    @overload
    def start_async(
        self, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, AsyncTaskHandle[R]]: ...

    def start_async(self, /, *args: Any, **kwargs: Any) -> Any:
        """The asyncio version of `start`."""
        start = self._detach if isinstance(current.get(), Execution) else self._submit
        return start(AsyncTaskHandle, self._handler.arguments(args, kwargs))

    def _handle(self, kind: type[Any], task: Any) -> Any:
        return kind(self._app.client._operations, task, self._handler.output_type)

    async def _submit(self, kind: type[Any], args: Json) -> Any:
        plan = {"function": self.name, "input": args, "wait_for_handlers": True, **self._fields}
        submission = await self._app.client._operations._submit(batch_item(plan, self._key))
        return self._handle(kind, submission)

    def _detach(self, kind: type[Any], args: Json) -> Any:
        return make(self._child(args, functools.partial(self._handle, kind), detached=True))

    def _call(self, args: Json) -> Call:
        return self._child(args, self._handler.result, detached=False)

    def _child(self, args: Json, convert: Callable[[Any], Any], *, detached: bool) -> Call:
        if self._key:
            raise UsageError("remove `key`: a call inside a task already starts only one task")
        if self._root_options:
            raise UsageError(
                f"`{min(self._root_options)}` does not apply to a task that another task starts; "
                "remove it, or start the task from a step"
            )
        return child_call(self.name, self._fields, args, convert, detached=detached)
