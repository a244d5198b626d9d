"""Defines durable functions and runs them."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, Literal, ParamSpec, Protocol, TypeVar, overload

from typing_extensions import TypedDict, Unpack

from ._agents.langchain_hook import cover_langchain
from ._agents.openai_hook import cover_openai_agents
from ._agents.pydantic_hook import cover_pydantic_ai
from ._client.plans import check_options, duration_field, function_fields, schedule_fields
from ._codec import encode
from ._functions.acceptance import Acceptance, AcceptingHandler
from ._functions.binding import DefinedStep, injected_parameters, is_method
from ._functions.cache import CACHE_BYTES, CACHE_SIZE, Cache
from ._functions.defaults import check_defaults
from ._functions.handlers import StepHandler, TaskHandler
from ._functions.steps import check_flag, needs_approval, step_defaults
from ._functions.turns import ConversationHandler
from ._worker.chain import Layer, as_layer
from ._worker.costs import NAME
from ._worker.handoffs import owner
from ._worker.schedules import DeclaredApp
from .client import Client
from .conversations import Conversation
from .definitions import Method, Step, Task
from .middleware import CallInfo
from .types import AcceptanceOptions, Duration, Json, ScheduleOptions, StepOptions, TaskOptions
from .worker import Worker

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")
T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)
M = TypeVar("M", bound=Callable[[CallInfo], Any])

_BUILT_IN = ("approval", "exec", "http", "input", "signal", "task", "timer")
_NAME_FORM = "a letter or digit, then up to 63 letters, digits, `.`, `_` or `-`"


class WorkerOptions(TypedDict, total=False):
    """Options of an app's worker."""

    #: The default is the app's queue and every queue that its tasks and steps name.
    queues: str | Iterable[str]
    #: The number of slots (8), or "auto" to adapt it to the load. A waiting task uses none.
    concurrency: int | Literal["auto"]
    #: Seconds that running steps get to finish during a shutdown (20).
    grace: float
    #: Whether the `logging` output of tasks and steps is stored in their logs (true).
    capture_logs: bool
    #: How many waiting tasks stay in memory (1,000). The others are replayed when they resume.
    #: A discarded copy unwinds with `asyncio.CancelledError`. The calls in its `finally` blocks do
    #: not run until the task really reaches them.
    cache_size: int
    #: The limit on their estimated size (64 MiB).
    cache_bytes: int


class _TakesSelf(Protocol[P, R_co]):
    """Matches by the parameter's name, so that a method's step has its bound signature."""

    def __call__(_, self: Any, *args: P.args, **kwargs: P.kwargs) -> R_co: ...


class _TakesCls(Protocol[P, R_co]):
    def __call__(_, cls: Any, *args: P.args, **kwargs: P.kwargs) -> R_co: ...


class _StepDecorator(Protocol):
    @overload
    def __call__(self, function: _TakesSelf[P, R], /) -> Step[P, R]: ...

    @overload
    def __call__(self, function: _TakesCls[P, R], /) -> Step[P, R]: ...

    @overload
    def __call__(self, function: Callable[P, R], /) -> Step[P, R]: ...


class _TaskDecorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class _ConversationDecorator(Protocol):
    @overload
    def __call__(
        self, function: Callable[[S, T], Coroutine[Any, Any, R]], /
    ) -> Conversation[S, T, R]: ...

    @overload
    def __call__(self, function: Callable[[S, T], R], /) -> Conversation[S, T, R]: ...


class App:
    """A set of tasks and steps. It connects on first use.

    An app with a `name` owns its tasks, steps and schedules: the server refuses the workers of
    another app that announces one of them on the same queue. Apps without a name count as one app.

    `queue` is the tasks' default queue, and defaults to the name or else to `default`. `url` and
    `token` have the same defaults as for `Client`. `build` names the version of the code, as for
    `Worker`.
    """

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        name: str | None = None,
        queue: str | None = None,
        build: str | None = None,
    ) -> None:
        if name is not None and not (isinstance(name, str) and NAME.fullmatch(name)):
            raise ValueError(f"invalid app name {name!r}: use {_NAME_FORM}")
        cover_pydantic_ai()
        cover_openai_agents()
        cover_langchain()
        self._name, self._build = name, build
        self._url, self._token, self._queue = url, token, queue or name or "default"
        self._handlers: dict[str, StepHandler] = {}
        self._middleware: list[Layer] = []
        self._schedules: dict[str, Json] = {}
        self._workers: weakref.WeakSet[Worker] = weakref.WeakSet()

    @functools.cached_property
    def client(self) -> Client:
        """The client that starts this app's tasks."""
        return Client(self._url, self._token)

    @overload
    def step(self, function: _TakesSelf[P, R], /) -> Step[P, R]: ...

    @overload
    def step(self, function: _TakesCls[P, R], /) -> Step[P, R]: ...

    @overload
    def step(self, function: Callable[P, R], /) -> Step[P, R]: ...

    @overload
    def step(
        self, /, *, name: str | None = None, cleanup: bool = False, **options: Unpack[StepOptions]
    ) -> _StepDecorator: ...

    def step(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        cleanup: bool = False,
        **options: Any,
    ) -> Any:
        """Defines a step: a function that is retried on failure, and whose result is stored.

        ```python
        @app.step(retry=5, effect="irreversible", approval=True)
        async def refund(order: str, cents: int) -> Receipt: ...
        ```

        Arguments are stored by name and converted by their annotations, as `CodecError` describes.
        With `cleanup`, a `finally` block can call the step after the task was cancelled or has
        failed. See `StepOptions` for the other options, and `Step` for methods and decorators.
        """
        check_flag("cleanup", cleanup)

        def define(function: Callable[P, R]) -> Step[P, R]:
            handler = DefinedStep(_undecorated_method(function), name)
            handler.is_cleanup, handler.is_of_task = cleanup, owner() is not None
            step: Step[P, R] = (Method if handler.is_method else Step)(self, handler, options)
            if isinstance(step, Method):
                step._is_class_method = isinstance(function, classmethod)
            handler.step_defaults = step_defaults(step._fields)
            self._register(handler, step, options.get("queue"))
            return step

        return define if function is None else define(function)

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        cron: str | ScheduleOptions | None = None,
        acceptance: AcceptanceOptions | None = None,
        pinned: bool = False,
        **options: Unpack[TaskOptions],
    ) -> _TaskDecorator: ...

    def task(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        cron: Any = None,
        acceptance: Any = None,
        pinned: bool = False,
        **options: Any,
    ) -> Any:
        """Defines a task: a function that survives restarts by replaying its calls' results.

        ```python
        @app.task(lease={"limits": {"usd": 2}})
        async def support(order: str) -> Receipt:
            return await refund(order, await assess(order))
        ```

        Given the same results, it must make the same calls, so put I/O in steps. See `Task` for the
        rules on concurrency and timeouts. Besides `TaskOptions`, a definition takes these:

        - `cron` runs the task on a schedule. It is an expression in UTC, or `ScheduleOptions`.
        - `acceptance` lets the task complete only with an accepted result. See `propose`.
        - `pinned` keeps each run on the build that has started it, even if another could replay it.
        """
        check_flag("pinned", pinned)
        check_options(options, TaskOptions, "name", "cron", "acceptance", "pinned")

        def define(function: Callable[P, R]) -> Task[P, R]:
            function = _undecorated_method(function)
            if is_method(function):
                raise TypeError(
                    f"task {function.__qualname__} cannot be a method, because any worker may run "
                    "it; use a function or a static method, and create the instance inside it"
                )
            defaults = {"queue": self._queue, **function_fields(options)}
            handler = (
                TaskHandler(function, name, defaults)
                if acceptance is None
                else AcceptingHandler(function, name, defaults, Acceptance.of(acceptance))
            )
            defaults |= handler.checked(defaults, self._handlers.values())
            handler.is_pinned = pinned
            handler.injected = injected_parameters(handler.signature.parameters.values())
            if needs_approval(defaults):
                check_defaults(f"task {handler.name}", handler.signature)
            task: Task[P, R] = Task(self, handler, defaults)
            schedule = None if cron is None else _schedule(handler, cron)
            self._register(handler, task, defaults["queue"])
            if schedule:
                self._declare(handler.name, schedule | {"queue": defaults["queue"]})
            return task

        return define if function is None else define(function)

    @overload
    def conversation(
        self, function: Callable[[S, T], Coroutine[Any, Any, R]], /
    ) -> Conversation[S, T, R]: ...

    @overload
    def conversation(self, function: Callable[[S, T], R], /) -> Conversation[S, T, R]: ...

    @overload
    def conversation(
        self,
        /,
        *,
        name: str | None = None,
        state: Callable[[], Any] | None = None,
        busy: Literal["queue", "steer", "interrupt", "reject"] = "queue",
        budget: Mapping[str, Any] | None = None,
        expires: Duration | None = None,
        **options: Unpack[TaskOptions],
    ) -> _ConversationDecorator: ...

    def conversation(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        state: Callable[[], Any] | None = None,
        busy: str = "queue",
        budget: Any = None,
        expires: Any = None,
        **options: Any,
    ) -> Any:
        """Defines a conversation: a task that runs once per message, as `function(state, message)`.

        `state` creates the initial state, which the function changes in place. By default, that is
        the parameter's annotated class, or `list`. `busy` decides what a message does during a
        turn. `budget`, such as `{"usd": 5}`, limits all turns together, and `lease` each one.
        After being idle for `expires`, the conversation closes.
        """
        if busy not in ("queue", "steer", "interrupt", "reject"):
            raise ValueError(f"`busy` must be queue, steer, interrupt or reject, not {busy!r}")
        if state is not None and not callable(state):
            raise TypeError("`state` must create the initial state, as in `state=list`")
        terms = {"busy": busy, "budget": budget, "expires": duration_field(expires)}
        terms = encode({k: v for k, v in terms.items() if v is not None}, "conversation")
        defaults = {"queue": self._queue, **function_fields(options), "conversation": terms}

        def define(function: Callable[..., Any]) -> Any:
            handler = ConversationHandler(_undecorated_method(function), name, defaults, state)
            handler.defaults = handler.checked(defaults, self._handlers.values())
            handler.injected = injected_parameters(handler.signature.parameters.values())
            defined: Any = Conversation(
                lambda: self.client._operations, handler.name, handler, self
            )
            self._register(handler, defined, defaults["queue"])
            return defined

        return define if function is None else define(function)

    def middleware(self, function: M) -> M:
        """Wraps every attempt of a step, and every run of a task's own code.

        ```python
        @app.middleware
        def transaction(call: CallInfo):
            if "db" not in call.needs:
                yield
                return
            with Session.begin() as db:
                call.inject(db=db)
                yield

        @app.step
        def save(order: Order, db: Session = INJECTED) -> None: ...
        ```

        `function` receives a `CallInfo` and yields once, where the code runs. It can be a generator
        or an async generator, or return a context manager. The first one is outermost. The code's
        exception is raised at the `yield`, and can be replaced but not suppressed.

        The transaction above commits before the result is stored, so a crash between the two
        repeats the step. Open transactions only for steps, because a task's middleware stays open
        while the task waits in memory. When a worker discards a waiting task, the middleware sees
        `asyncio.CancelledError`, never an `Exception`.

        A `def` middleware runs on the same thread as the code, and an `async def` one on the event
        loop. If a plain function returns a coroutine, a `def` middleware is on the function's
        thread.
        """
        self._middleware.append(as_layer(function))
        return function

    def _declare(self, task: str, schedule: Json) -> None:
        name, app = (f"{self._name}.{task}", {"app": self._name}) if self._name else (task, {})
        self._schedules[name] = {**schedule, **app, "declared": True}

    def _register(self, handler: StepHandler, definition: object, queue: str | None) -> None:
        name = handler.name
        if not NAME.fullmatch(name):
            raise ValueError(f"invalid name {name!r}: pass `name=` with {_NAME_FORM}")
        if name in self._handlers or name in _BUILT_IN:
            holder = "a built-in step" if name in _BUILT_IN else "another task or step"
            raise ValueError(f"{name!r} is the name of {holder}; choose another with `name=`")
        handler.middleware = self._middleware
        handler.register([queue or self._queue], definition)
        self._handlers[name] = handler

    def worker(self, **options: Unpack[WorkerOptions]) -> Worker:
        """Creates a worker for the tasks and steps that are defined so far."""
        if not self._handlers:
            raise ValueError("the app has no tasks or steps; define one with @app.task")
        queues = [handler.queue or "default" for handler in self._handlers.values()]
        given: dict[str, Any] = {"queues": [self._queue, *queues], **options}
        cache = Cache(given.pop("cache_size", CACHE_SIZE), given.pop("cache_bytes", CACHE_BYTES))
        worker = Worker(self._url, self._token, build=self._build, **given)
        worker._handlers.update(self._handlers)
        worker._cache = cache
        target = self.client._operations._connections.target
        worker._app = DeclaredApp(self._name, target, dict(self._schedules))
        self._workers.add(worker)
        return worker

    def run(self, **options: Unpack[WorkerOptions]) -> None:
        """Runs a worker until SIGTERM or Ctrl-C."""
        self.worker(**options).run()

    async def serve(self, **options: Unpack[WorkerOptions]) -> None:
        """Runs a worker on the current event loop, for example inside a web application.

        ```python
        @contextlib.asynccontextmanager
        async def lifespan(_):
            worker = asyncio.create_task(app.serve())
            yield
            worker.cancel()
            await asyncio.gather(worker, return_exceptions=True)
        ```

        Cancel it and await it to shut down gracefully. See `Worker.serve`.
        """
        await self.worker(**options).serve()

    def _is_serving(self) -> bool:
        return any(worker._is_running for worker in self._workers)


def _undecorated_method(function: Callable[P, R]) -> Callable[P, R]:
    return function.__func__ if isinstance(function, (staticmethod, classmethod)) else function


def _schedule(handler: TaskHandler, cron: str | ScheduleOptions) -> Json:
    options = {"cron": cron} if isinstance(cron, str) else cron
    if not isinstance(options, Mapping):
        raise TypeError('`cron` must be an expression, or a mapping such as {"every": "5m"}')
    check_options(options, ScheduleOptions)
    schedule = schedule_fields({**options, "function": handler.name})
    try:
        handler.signature.bind(**schedule.get("input", {}))
    except TypeError as error:
        raise TypeError(
            f"the schedule of {handler.name} must have its arguments in `input`: {error}"
        ) from None
    return schedule
