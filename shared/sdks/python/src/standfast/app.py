"""Defines durable functions and runs them."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from typing_extensions import TypedDict, Unpack

from ._client.plans import check_options, function_fields, schedule_fields
from ._functions.acceptance import Acceptance, AcceptingHandler
from ._functions.binding import DefinedStep
from ._functions.cache import CACHE_BYTES, CACHE_SIZE, Cache
from ._functions.handlers import StepHandler, TaskHandler
from ._functions.steps import check_flag, step_defaults
from ._worker.costs import NAME
from ._worker.schedules import DeclaredSchedules
from .client import Client
from .definitions import Step, Task
from .types import AcceptanceOptions, Json, ScheduleOptions, StepOptions, TaskOptions
from .worker import Worker

P = ParamSpec("P")
R = TypeVar("R")

_BUILT_IN = ("approval", "exec", "http", "input", "signal", "task", "timer")


class WorkerOptions(TypedDict, total=False):
    """Options of an app's worker."""

    #: The default is the app's queue and every queue that its tasks and steps name.
    queues: str | Iterable[str]
    #: The number of slots (8). A waiting task uses none.
    concurrency: int
    #: Seconds that running steps get to finish during a shutdown (20).
    grace: float
    #: How many waiting tasks stay in memory (1,000). The others are replayed when they resume.
    cache_size: int
    #: The limit on their estimated size (64 MiB).
    cache_bytes: int


class _StepDecorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Step[P, R]: ...


class _TaskDecorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class App:
    """A set of tasks and steps. It connects on first use.

    `url` and `token` have the same defaults as for `Client`. `queue` is the tasks' default queue.
    """

    def __init__(
        self, url: str | None = None, token: str | None = None, *, queue: str = "default"
    ) -> None:
        self._url, self._token, self._queue = url, token, queue
        self._handlers: dict[str, StepHandler] = {}
        self._schedules: dict[str, Json] = {}
        self._workers: weakref.WeakSet[Worker] = weakref.WeakSet()

    @functools.cached_property
    def client(self) -> Client:
        """The client that starts this app's tasks."""
        return Client(self._url, self._token)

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

        With `cleanup`, a `finally` block can call it after the task was cancelled or has failed.
        """
        check_flag("cleanup", cleanup)

        def define(function: Callable[P, R]) -> Step[P, R]:
            handler = DefinedStep(function, name)
            handler.is_cleanup = cleanup
            step: Step[P, R] = Step(self, handler, options)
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
        **options: Any,
    ) -> Any:
        """Defines a task: a function that survives restarts by replaying its calls' results.

        Given the same results, it must make the same calls, so put I/O in steps.

        With `cron`, each worker creates or updates a schedule with the task's name when it starts.
        Removing `cron` does not delete the schedule.

        With `acceptance`, the task completes only with an accepted result. See `propose`.
        """

        def define(function: Callable[P, R]) -> Task[P, R]:
            defaults = {"queue": self._queue, **function_fields(options)}
            handler = (
                TaskHandler(function, name, defaults)
                if acceptance is None
                else AcceptingHandler(function, name, defaults, Acceptance.of(acceptance))
            )
            task: Task[P, R] = Task(self, handler, defaults)
            schedule = None if cron is None else _schedule(handler, cron)
            self._register(handler, task, defaults["queue"])
            if schedule:
                self._schedules[handler.name] = schedule
            return task

        return define if function is None else define(function)

    def _register(self, handler: StepHandler, definition: object, queue: str | None) -> None:
        name = handler.name
        if not NAME.fullmatch(name):
            raise ValueError(
                f"invalid name {name!r}: pass `name=` with a letter or digit, "
                "then up to 63 letters, digits, `.`, `_` or `-`"
            )
        if name in self._handlers or name in _BUILT_IN:
            owner = "a built-in step" if name in _BUILT_IN else "another task or step"
            raise ValueError(f"{name!r} is the name of {owner}; choose another with `name=`")
        handler.register([queue or self._queue], definition)
        self._handlers[name] = handler

    def worker(self, **options: Unpack[WorkerOptions]) -> Worker:
        """Creates a worker for the tasks and steps that are defined so far."""
        if not self._handlers:
            raise ValueError("the app has no tasks or steps; define one with @app.task")
        queues = [handler.queue or "default" for handler in self._handlers.values()]
        given: dict[str, Any] = {"queues": [self._queue, *queues], **options}
        cache = Cache(given.pop("cache_size", CACHE_SIZE), given.pop("cache_bytes", CACHE_BYTES))
        worker = Worker(self._url, self._token, **given)
        worker._handlers.update(self._handlers)
        worker._cache = cache
        if self._schedules:
            target = self.client._operations._connections.target
            worker._schedules = DeclaredSchedules(target, dict(self._schedules))
        self._workers.add(worker)
        return worker

    def run(self, **options: Unpack[WorkerOptions]) -> None:
        """Runs a worker until SIGTERM or Ctrl-C."""
        self.worker(**options).run()

    async def serve(self, **options: Unpack[WorkerOptions]) -> None:
        """Runs a worker on the current event loop until it is cancelled."""
        await self.worker(**options).serve()

    def _is_serving(self) -> bool:
        return any(worker._is_running for worker in self._workers)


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
