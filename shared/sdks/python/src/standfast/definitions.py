"""The objects that `@app.step` and `@app.task` return."""

from __future__ import annotations

import asyncio
import copy
import functools
import inspect
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping
from types import MethodType
from typing import (
    TYPE_CHECKING,
    Any,
    Generic,
    NoReturn,
    ParamSpec,
    TypeVar,
    cast,
    overload,
)
from uuid import UUID

from typing_extensions import Self, Unpack

from ._client.delegating import binds_at_call
from ._client.operations import Operations
from ._client.plans import (
    ROOT_OPTIONS,
    business_key,
    check_options,
    function_fields,
    idempotency_key,
)
from ._client.submissions import batch_item
from ._direct import refuse_lost_call
from ._floor import overridden
from ._functions.binding import NO_INSTANCE, DefinedStep, variable_of
from ._functions.calls import Call
from ._functions.context import execution_for, make
from ._functions.defaults import check_defaults
from ._functions.execution import Execution
from ._functions.handlers import StepHandler
from ._functions.steps import (
    check_cleanup,
    child_call,
    effect_of,
    guards,
    ignored_options,
    needs_approval,
    refuse_approval,
    remote_option,
    step_fields,
)
from ._functions.values import call_encoding, start_encoding
from ._transport.loops import block_on
from ._worker.state import current
from .errors import CodecError, UsageError
from .handles import AsyncTaskHandle, TaskHandle
from .types import Json, SignalOptions, StepOptions, TaskOptions

if TYPE_CHECKING:
    from .app import App

P = ParamSpec("P")
R = TypeVar("R", covariant=True)
T = TypeVar("T")


class _Definition(ABC, Generic[P, R]):
    def __init__(self, app: App, handler: StepHandler, fields: Json) -> None:
        functools.update_wrapper(self, handler.function)
        #: The name by which clients and plans refer to it.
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
            self._check_direct_call()
            return self.function(*args, **kwargs)
        return cast(R, make(self._call_with(args, kwargs)))

    def aio(self, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Calls a synchronous function from async code, with the right static type."""
        if current.get() is None:
            self._check_direct_call()
            return asyncio.to_thread(self.function, *args, **kwargs)
        return cast(Coroutine[Any, Any, R], self(*args, **kwargs))

    def blocking(
        self: _Definition[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Calls an async function from synchronous code, with the right static type."""
        result = self(*args, **kwargs)
        return asyncio.run(result) if current.get() is None else cast(T, result)

    def _check_direct_call(self) -> None:
        if isinstance(sys.exc_info()[1], GeneratorExit) and self._app._is_serving():
            raise asyncio.CancelledError  # A discarded generator is finalized.
        problem = self._direct_call_problem()
        refuse_lost_call(self.name, is_guarded=bool(problem))
        if problem:
            raise UsageError(f"{problem}. To run only its code, call `{self.name}.function(…)`")

    @abstractmethod
    def _direct_call_problem(self) -> str | None:
        """Describes what a call outside a task would skip, unless that is harmless."""

    def _call_with(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call:
        return self._call(self._handler.arguments(args, kwargs))

    @abstractmethod
    def _call(self, args: Json) -> Call: ...


class Step(_Definition[P, R]):
    """Inside a task, a call runs as a durable step.

    A step runs in its task's process and sees its caller's context variables, unless it names a
    `queue`. Then any worker of that queue runs it, without them. Up to 16 steps share their task's
    worker slot, and further ones use the worker's free slots.

    **Methods.** `@app.step` can decorate a method. The instance is not stored: a replay creates it
    again, so the step always runs in its task's process. A method or class method therefore cannot
    have `queue`, `concurrency` or `rate`, be an `undo` or a `check`, or be used by a plan. A static
    method has none of these limits, and neither has `app.step(shop.price)` for an object at module
    level. A Pydantic model with steps needs
    `model_config = ConfigDict(ignored_types=(standfast.Step,))`.

    A method can have an `approval` only if its instance is a global variable of its own module or
    of the task's. The approval then covers that variable's name.

    A replay skips the step, so its changes to an instance that the task has created are stored with
    its result, and restored. A change that cannot be stored fails the step. Objects at module level
    are the worker's, and are neither stored nor restored.

    **Other decorators.** A decorator below `@app.step` runs with each attempt, so put transactions
    there. One above it is part of the task's code, so what it adds is stored like any argument.
    Give a parameter that a decorator supplies the default `INJECTED`. It is then not stored, and if
    it comes from above, the call has the limits of a method and no `approval`.

    **Calls outside a task.** A step with `approval`, `effect`, `concurrency` or `rate` raises
    `UsageError` there. Any other step is a plain function call. Tests can call `step.function(…)`.

    **Threads.** A step that a task calls through its own thread, process or pool cannot be
    recorded, so it raises `UsageError`.
    """

    _handler: DefinedStep
    _instance: Any = NO_INSTANCE

    def __init__(self, app: App, handler: DefinedStep, options: Json) -> None:
        super().__init__(app, handler, {})
        self._configure(handler.checked(options))
        if options.get("editable") and effect_of(self._fields) != "none":
            raise TypeError(
                f"step {self.name} has an `effect` or `approval`, so its arguments cannot be "
                "`editable`; guard a change to them with `patched`"
            )

    def _configure(self, options: Json) -> None:
        self._options, self._fields = options, step_fields(options)
        if self._handler.is_cleanup:
            check_cleanup(self.name, self._fields)
        self._handler.check_parameters("editable", options.get("editable", ()))
        if self._handler.is_of_task:
            self._refuse_guards()
        if options.get("approval") is not None:
            check_defaults(f"step {self.name}", self._handler.signature)

    def _refuse_guards(self) -> None:
        if found := guards(self._fields):
            raise UsageError(
                f"step {self.name} is defined inside a running task, so it cannot have "
                f"`{found[0]}`; define it at module level, and pass the task's values as arguments"
            )

    def _with_fields(self, fields: Json) -> Self:
        """Returns a copy for an agent's call, whose options are already merged."""
        step = copy.copy(self)
        step._configure(self._options | {k: fields[k] for k in fields.keys() & {"approval"}})
        step._fields = fields
        return step

    def options(self, **options: Unpack[StepOptions]) -> Self:
        """Returns a copy with further options: `refund.options(approval={"expires": "1h"})(…)`.

        The definition is a floor. An option that would weaken it raises `UsageError`.
        """
        step = copy.copy(self)
        step._configure(overridden(self._options, self._handler.checked(options)))
        return step

    def _direct_call_problem(self) -> str | None:
        if skipped := guards(self._fields):
            return (
                f"step `{self.name}` was called outside a task, which would skip its "
                f"`{'`, `'.join(skipped)}`; call it in a task, and start that with `.start(…)`"
            )
        return None

    def _call_with(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call:
        return self._call(*self._split(args, kwargs))

    def _split(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[Json, Json]:
        try:
            return self._handler.split(args, kwargs)
        except CodecError as error:
            error.args = (f"{error}. For a connection or the like, make the default `INJECTED`",)
            raise

    def _call(self, args: Json, dependencies: Mapping[str, Any] | None = None) -> Call:
        step = {"uses": self.name, "args": args, **call_encoding(), **self._fields}
        handler = self._handler.for_caller(self._instance, dependencies or {})
        is_inline = bool(dependencies) or self._handler.is_method
        if dependencies and (option := remote_option(self._fields)):
            raise UsageError(
                f"step {self.name} has `{option}`, so another worker may run it, where its "
                f"argument `{min(dependencies)}` does not exist; supply that in an "
                "@app.middleware, or in a decorator below @app.step"
            )
        if dependencies:
            refuse_approval(
                self._options,
                f"this call of {self.name}, whose argument `{min(dependencies)}` is not stored,",
                "supply that in an @app.middleware, or in a decorator below @app.step",
            )
        kind = "inline" if is_inline else "step" if "queue" in step else "local"
        call = Call(self.name, self.name, args, step, self._handler.result, kind)
        if is_inline:
            call.closure = handler
        elif kind == "local":
            call.local = handler
        call.is_cleanup = self._handler.is_cleanup
        call.is_interruptible = self._options.get("interruptible", False)
        call.editable = self._options.get("editable", ())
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


class Method(Step[P, R]):
    """A step in a class. It runs in its task's process, because the instance exists only there."""

    _is_class_method = False

    def _configure(self, options: Json) -> None:
        super()._configure(options)
        if option := remote_option(self._fields):
            raise TypeError(
                f"method {self.name} cannot have `{option}`, because another worker would not "
                "have its instance; use a function or a static method"
            )

    def __get__(self, instance: object, owner: Any = None) -> Any:
        if self._instance is not NO_INSTANCE:
            return self
        if self._is_class_method:
            return self._bind(owner or type(instance))
        return self if instance is None else self._bind(instance)

    def _bind(self, instance: object) -> Self:
        bound = copy.copy(self)
        bound._instance = instance
        bound.function = MethodType(self.function, instance)
        vars(bound)["__wrapped__"] = bound.function
        return bound

    def _call_with(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Call:
        if self._instance is not NO_INSTANCE or not args:
            return super()._call_with(args, kwargs)
        return self._bind(args[0])._call(*self._split(args[1:], kwargs))

    def _call(self, args: Json, dependencies: Mapping[str, Any] | None = None) -> Call:
        if self._instance is NO_INSTANCE:
            raise UsageError(f"{self.name} is a method; call it on an instance")
        call = super()._call(args, dependencies)
        if dependencies or (effect_of(self._fields) == "none" and "approval" not in self._options):
            return call
        task = execution_for(self.name).definition.function
        if variable := variable_of(self._instance, self._handler.function, task):
            call.fields["covers"] = {
                "context": {"self": variable},
                **self._handler.announced_input(),
            }
        else:
            method = self.name.rpartition(".")[2]
            refuse_approval(
                self._options,
                f"method {self.name} of an object that is not a global variable",
                "pass the object's data to a function with @app.step, or create the object at "
                f"module level and write `{method} = app.step(approval=True)(shop.{method})`",
            )
        return call

    def _refuse(self) -> NoReturn:
        raise TypeError(
            f"method {self.name} can only be called by a task that has its instance; for a plan, "
            "`start`, `undo` or `check`, use a function or a static method"
        )

    _as_step = _as_check = _as_undo = _refuse


@binds_at_call
class Task(_Definition[P, R]):
    """Inside a task, a call runs as a child task. Elsewhere, use `start`: a call raises.

    A task is a function or a static method, either `async def` or `def`. Both kinds can call both
    kinds of step. For `def` tasks, see `standfast.sync`.

    **Concurrency.** `gather`, `wait`, `as_completed`, `TaskGroup`, `shield`, locks, queues,
    `to_thread`, `run_in_executor` and anyio work in any nesting, also on uvloop. When the task
    returns, each asyncio task that it has created must have finished, been cancelled or lost a
    race. Only one that waits for a signal, or for a lock, event or queue of the task, can be left.

    Iterate over lists rather than sets, because a set of strings has a different order in each
    process. A replay still recognizes parallel calls by their arguments and captured values, but
    closures that run in sequence or behind a semaphore block the task with `replay_mismatch`.

    **Time and randomness.** In the task's own code, `time`, `datetime` and `loop.time()` read the
    time at which its last result was recorded, plus the timers that have fired since. `random`,
    `uuid`, `secrets` and `os.urandom` follow from a stored seed and that result, so create
    credentials in a step. Steps and log records have the real time and real random numbers.

    **Timeouts.** `asyncio.timeout`, `wait_for`, `asyncio.sleep` and other timers keep their
    deadlines across restarts. A timer's start is stored with the task's next call or suspension,
    or after 10 seconds while a step runs (at most once between two results). If the attempt ends
    before that, the timer starts again: it fires late rather than early. A task keeps its worker
    slot for a timer that is due within a second.

    A replay recognizes a timer by its duration and its order in its branch. One that a deployment
    adds starts at that deployment, and one that it removes is cancelled. Another duration is a
    `replay_mismatch`.

    A timer appears among the steps only if the task is suspended while it runs (`asyncio.timer-1`),
    or if it fires or no call can carry its start (`asyncio.events-1`).

    Cancelling an asyncio task, as a timeout does, cancels its call and withdraws any approval
    request. A step that is already running finishes unless it is `interruptible`, so a payment can
    succeed although its timeout has fired. To limit only the wait for an approval, use
    `approval={"expires": "1h"}` and catch `Expired`.

    **Cancellation.** When the task is cancelled, fails or passes its deadline, its code gets
    `asyncio.CancelledError`, also in a `def` task and in branches that nothing awaits. From then
    on, only cleanup steps, `now`, `random` and `uuid` run.

    **Locks that tasks share.** A module-level lock or semaphore of asyncio, anyio or `threading`
    limits only the tasks that are in memory. If a task has waited for one for 10 seconds (1 second
    on a full worker), the worker discards its suspended tasks, which releases
    their locks. For a limit that holds across waits and workers, use `concurrency`.
    """

    _key: str | None = None
    _bound_operations: Operations | None = None
    #: The options given to `options` that a call inside a task may have to ignore.
    _root_options: frozenset[str] = frozenset()

    def options(self, *, key: str | None = None, **options: Unpack[TaskOptions]) -> Self:
        """Returns a copy with other options: `support.options(key="ticket-17").start(…)`.

        Repeating a `key` with the same arguments returns a handle for the existing task. An option
        that would weaken the definition, such as a higher limit, raises `UsageError`.
        """
        task = copy.copy(self)
        fields = self._handler.checked(function_fields(options), self._app._handlers.values())
        task._fields, task._key = overridden(self._fields, fields), key or self._key
        if needs_approval(fields):
            check_defaults(f"task {self.name}", self._handler.signature)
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

        Inside a task, this is a durable call that starts a detached task exactly once. The methods
        of its handle are not durable, so use them only in a step.
        """
        given = self._start_arguments(args, kwargs)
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
        return start(AsyncTaskHandle, self._start_arguments(args, kwargs))

    @overload
    def start_or_signal(
        self: Task[P, Coroutine[Any, Any, T]],
        key: str | int | UUID,
        name: str,
        payload: Any = None,
        **options: Unpack[SignalOptions],
    ) -> TaskHandle[T]: ...

    @overload
    def start_or_signal(
        self,
        key: str | int | UUID,
        name: str,
        payload: Any = None,
        **options: Unpack[SignalOptions],
    ) -> TaskHandle[R]: ...

    def start_or_signal(self, key: object, name: str, payload: Any = None, **options: Any) -> Any:
        """Signals the open task that has `key`, after starting one if there is none.

        The task receives it with `wait_for_signal(name)`. `input` has the arguments of a new task.
        """
        return block_on(self._signal(TaskHandle, key, name, payload, options))

    @overload
    def start_or_signal_async(
        self: Task[P, Coroutine[Any, Any, T]],
        key: str | int | UUID,
        name: str,
        payload: Any = None,
        **options: Unpack[SignalOptions],
    ) -> Coroutine[Any, Any, AsyncTaskHandle[T]]: ...

    @overload
    def start_or_signal_async(
        self,
        key: str | int | UUID,
        name: str,
        payload: Any = None,
        **options: Unpack[SignalOptions],
    ) -> Coroutine[Any, Any, AsyncTaskHandle[R]]: ...

    def start_or_signal_async(
        self, key: object, name: str, payload: Any = None, **options: Any
    ) -> Any:
        """The asyncio version of `start_or_signal`."""
        return self._signal(AsyncTaskHandle, key, name, payload, options)

    async def _signal(
        self, kind: type[Any], key: object, name: str, payload: Any, options: Json
    ) -> Any:
        check_options(options, SignalOptions)
        args = self._handler.arguments((), options.pop("input", {}))
        start = {"wait_for_handlers": True, **self._as_plan(), "input": args} | start_encoding(args)
        if self._key:
            start["idempotency_key"] = idempotency_key(self._key)
        sent = await self._operations().signal(
            name, key=business_key(key), payload=payload, start=start, **options
        )
        if not sent["tasks"]:
            raise UsageError("a signal without a task was already sent with this `id`")
        is_new = bool(sent.get("started") and not sent.get("duplicate"))
        return self._handle(kind, {"id": sent["tasks"][0], "created": is_new})

    def _start_arguments(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Json:
        if current.get() is None:
            refuse_lost_call(f"{self.name}.start")
        return self._handler.arguments(args, kwargs)

    def _direct_call_problem(self) -> str:
        return (
            f"task `{self.name}` was called outside a task, where it would not be durable and its "
            f"options would not apply; use `{self.name}.start(…)`"
        )

    def _as_plan(self) -> Json:
        return {"function": self.name, **self._fields}

    def _operations(self) -> Operations:
        return self._bound_operations or self._app.client._operations

    def _bound(self) -> Self:
        bound = copy.copy(self)
        bound._bound_operations = self._operations()._bound()
        return bound

    def _handle(self, kind: type[Any], task: Any) -> Any:
        return kind(self._operations(), task, self._handler.output_type)

    async def _submit(self, kind: type[Any], args: Json) -> Any:
        plan = {"function": self.name, "input": args, "wait_for_handlers": True, **self._fields}
        item = batch_item(plan | start_encoding(args), self._key)
        submission = await self._operations()._submit(item)
        return self._handle(kind, submission)

    def _detach(self, kind: type[Any], args: Json) -> Any:
        return make(self._child(args, functools.partial(self._handle, kind), detached=True))

    def _call(self, args: Json) -> Call:
        return self._child(args, self._handler.result, detached=False)

    def _child(self, args: Json, convert: Callable[[Any], Any], *, detached: bool) -> Call:
        if self._key:
            raise UsageError("remove `key`: a call inside a task already starts only one task")
        if ignored := self._root_options.intersection(ignored_options(detached)):
            advice = "start the task from a step" if "fairness" in ignored else "use `start`"
            raise UsageError(
                f"`{min(ignored)}` does not apply to this call inside a task; "
                f"remove it, or {advice}"
            )
        return child_call(self.name, self._fields, args, convert, detached=detached)
