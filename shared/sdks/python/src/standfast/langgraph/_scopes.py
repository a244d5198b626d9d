"""Runs LangGraph's code beside the task, and makes durable calls on its behalf.

LangGraph uses thread pools, and a step cannot make calls. So a graph and its nodes run outside the
task's scheduler, and hand each call to the task. The functions of this package are written once,
as coroutines. With `is_sync` they block instead of suspending, and `drive` runs them.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future, InvalidStateError
from contextvars import Context, ContextVar, copy_context
from typing import Any, NoReturn, TypeVar, cast

from .._agents.langchain_hook import fail_task
from .._functions.branches import overtaken_check
from .._functions.clock import adapter_clock
from .._functions.context import dispatch, execution_for
from .._functions.execution import Execution
from .._functions.origins import Origin, origin
from .._functions.tasks import OwnFuture
from .._functions.waits import Wait
from .._transport.loops import settle
from .._worker import handoffs
from .._worker.state import Returned, current
from ..errors import UsageError
from ._clocks import GraphClock, joining, own_clock

T = TypeVar("T")

SETTLE_SECONDS = 0.25
SETTLE_TICKS = 25
"""How long a suspension waits for the framework to start or cancel the siblings of a waiting call.

The time is counted in ticks, so that a pause of the whole process uses up only one of them.
"""

START_TURNS = 32
"""A new asyncio task gets to its model call within this many turns of the loop."""

active: ContextVar[Scope | None] = ContextVar("standfast.langgraph.scope", default=None)


class Scope:
    """A graph run, a node or a tool. Its calls wait until it is opened."""

    def __init__(
        self, execution: Execution, owner: str, place: str = "", clock: GraphClock | None = None
    ) -> None:
        """Without a `clock`, its code sees real time and randomness, as a step does."""
        self.execution, self.parent = execution, active.get()
        #: The step that its calls belong to, and their place within that step.
        self.owner, self.place = owner, place
        #: True if its calls always have the same order.
        self.is_sequential = False
        #: True if it must stay a single step.
        self.is_atomic = False
        #: An error that stops the task, even if the code catches it.
        self.fatal: Exception | None = None
        self.context = copy_context()
        self.context.run(active.set, self)
        self.context.run(adapter_clock.set, clock)
        #: The calls that were pending when the code had read a model's stream.
        self._overtaken: list[Future[Returned]] = []
        if current.get() is execution:
            self.context.run(current.set, execution.attempt)
        self._origin = Origin(owner + place)
        self._held: list[Callable[[], None]] | None = []
        self._calls: dict[Future[Returned], asyncio.Task[Any]] = {}
        #: Those calls, and the ones that are held or on their way to the event loop.
        self._submitted: set[Future[Returned]] = set()
        self._code: asyncio.Task[Returned] | None = None
        self._settling: asyncio.TimerHandle | None = None
        self._is_running = self._is_closed = False

    async def stream_ended(self) -> None:
        for _ in range(START_TURNS):
            await asyncio.sleep(0)
        self.note_overtaken_calls()

    def note_overtaken_calls(self) -> None:
        """A stored stream arrives at once, so the code has to wait for a check that it started."""
        self._overtaken += self._submitted.copy()

    def lineage(self) -> Iterator[Scope]:
        yield self
        yield from self.parent.lineage() if self.parent else ()

    def paused(self) -> None:
        """Called when the code begins to wait for calls."""

    def resumed(self) -> None:
        """Called when its last call has ended."""

    def start(self, code: Callable[[], Any], is_sync: bool) -> asyncio.Future[Returned]:
        """Synchronous code gets its own thread, because it may wait for days."""
        loop = self.execution.loop
        ending = OwnFuture(loop=loop)

        def end(returned: Returned) -> None:
            self._is_running = False
            if not returned.error and any(
                it.cancelled() or not it.done() for it in self._overtaken
            ):
                self.fatal = self.fatal or overtaken_check(f"a call of {self.owner}")
            settle(ending, returned)
            self._update()

        self._is_running = True
        self._update()
        if is_sync:
            _start_thread(self.context, code, lambda returned: self._post(end, returned))
        else:
            self._code = loop.create_task(caught(code), context=self.context)
            self._code.add_done_callback(lambda it: end(_outcome(it)), context=Context())
        return ending

    async def run(self, code: Callable[[], Any], is_sync: bool) -> Any:
        self.open()
        try:
            returned = await self.start(code, is_sync)
        except asyncio.CancelledError:
            self.close()
            raise
        return returned.unwrap()

    def open(self) -> None:
        held, self._held = self._held or (), None
        for begin in held:
            begin()
        self._update()

    def close(self) -> None:
        """Cancels the code. A thread notices that at its next call."""
        self._is_closed = True
        self.open()
        for task in (*self._calls.values(), *filter(None, [self._code])):
            task.cancel()

    def close_soon(self) -> None:
        self._post(self.close)

    def is_caller(self) -> bool:
        """Whether this is the code that created the scope, and not a garbage collection."""
        is_here = active.get() is self.parent if self.parent else current.get() is self.execution
        return is_here and not self.execution.is_frozen

    def discard(self, chunks: Any) -> None:
        """Closes a blocking generator. That waits for its threads, which need the event loop."""
        if chunks.ag_frame:
            _start_thread(self.context.copy(), lambda: drive(chunks.aclose()), lambda _: None)

    def submit(self, work: Callable[[], Awaitable[Any]]) -> Future[Returned]:
        """Runs `work` as the task's own code. Thread-safe."""
        future: Future[Returned] = Future()
        context = copy_context()
        context.run(current.set, self.execution)
        context.run(origin.set, self._origin)

        def cancel() -> None:
            if task := self._calls.get(future):
                context.copy().run(task.cancel)

        self._submitted.add(future)
        future.add_done_callback(self._submitted.discard)
        future.add_done_callback(lambda _: future.cancelled() and self._post(cancel))
        if not self._post(self._begin, work, future, context):
            raise asyncio.CancelledError
        return future

    def _begin(self, work: Any, future: Future[Returned], context: Context) -> None:
        def end(task: asyncio.Task[Returned] | None) -> None:
            if self._calls.pop(future, None) and not self._calls:
                self._run_hook(self.resumed)
            self._update()
            with contextlib.suppress(InvalidStateError):
                future.set_result(_outcome(task))

        if self._is_closed or self.execution.is_frozen or future.cancelled():
            return end(None)
        if not self._calls:
            self._run_hook(self.paused)
        if self._held is not None:
            return self._held.append(lambda: self._begin(work, future, context))
        task = self._calls[future] = self.execution.create_task(caught(work), None, context)
        task.add_done_callback(end, context=context)
        self._update()

    def _run_hook(self, hook: Callable[[], None]) -> None:
        """The event loop would only log an exception, and leave the caller waiting."""
        try:
            hook()
        except Exception as error:
            self.fatal = error

    def _update(self) -> None:
        """Tells the driver whether the code can continue without a result."""
        execution = self.execution
        execution.waits.forget(self)
        if self._settling:
            self._settling.cancel()
        if self._is_running and self._held is None and not self._is_closed:
            execution.waits.add(self, Wait.IO if self._calls else Wait.WORK)
            if self._calls:
                self._settle()
        execution.changed.set()

    def _settle(self, ticks: int = SETTLE_TICKS) -> None:
        if self.execution.is_catching_up:
            self._settling = later(self.execution, SETTLE_SECONDS, self._settle)
        elif ticks:
            seconds = SETTLE_SECONDS / SETTLE_TICKS
            self._settling = later(self.execution, seconds, lambda: self._settle(ticks - 1))
        else:
            self.execution.waits.forget(self)
            self.execution.changed.set()

    def _post(self, callback: Callable[..., None], *args: Any) -> bool:
        with contextlib.suppress(RuntimeError):  # The worker has stopped.
            self.execution.loop.call_soon_threadsafe(callback, *args, context=Context())
            return True
        return False


def can_call() -> bool:
    """Whether the caller can make steps."""
    scope = active.get()
    return not scope.is_atomic if scope else isinstance(current.get(), Execution)


async def on_task(work: Callable[[], Coroutine[Any, Any, T]], is_sync: bool) -> T:
    """Runs `work` as the task's own code."""
    scope = active.get()
    execution = scope.execution if scope else execution_for("invoke")
    if is_sync and asyncio._get_running_loop() is execution.loop:
        refuse(
            "a synchronous LangChain call would block the worker's event loop; in async code, use "
            "the async method, such as `await model.ainvoke(…)` or `await graph.aget_state(…)`"
        )
    if not scope:
        result = dispatch(execution, work())
        return cast(T, result if is_sync else await result)
    future = scope.submit(lambda: joining(work))
    return cast(T, (future.result() if is_sync else await asyncio.wrap_future(future)).unwrap())


async def repeated(
    code: Callable[[], Any], is_sync: bool, place: str = "", *, is_sequential: bool = False
) -> Any:
    """Runs code that every replay repeats. Call it in the task."""
    outer = active.get()
    owner, before = (outer.owner, outer.place) if outer else ("", "")
    scope = Scope(execution_for("invoke"), owner, before + place, own_clock())
    scope.is_sequential = is_sequential
    return await scope.run(code, is_sync)


def stop(error: Exception) -> NoReturn:
    """Fails the task. An exception alone could reach the model, or trigger a fallback."""
    if scope := active.get():
        scope.fatal = error
        scope._post(scope.execution.finish, Returned(error=error))
    elif isinstance(execution := handoffs.owner(), Execution):
        fail_task(execution, error)
    raise error


def refuse(advice: str) -> NoReturn:
    stop(UsageError(advice))


def later(execution: Execution, seconds: float, callback: Callable[[], Any]) -> asyncio.TimerHandle:
    """Sets a timer that the journal does not record."""
    return Context().run(execution.loop.call_later, seconds, callback)


def drive(work: Awaitable[T]) -> T:
    """Runs a coroutine that blocks instead of suspending."""
    try:
        next(work.__await__())
    except StopIteration as ended:
        return cast(T, ended.value)
    raise RuntimeError("synchronous code has awaited the event loop")


async def finished(result: Any, is_sync: bool) -> Any:
    return result if is_sync else await result


async def caught(work: Callable[[], Awaitable[Any]]) -> Returned:
    try:
        return Returned(await work())
    except (Exception, asyncio.CancelledError, SystemExit) as error:
        return Returned(error=error)


def _outcome(task: asyncio.Task[Returned] | None) -> Returned:
    """A task can end without its code, if it is cancelled before it starts."""
    if not task or task.cancelled():
        return Returned(error=asyncio.CancelledError())
    return Returned(error=error) if (error := task.exception()) else task.result()


async def in_thread(code: Callable[[], T]) -> T:
    """Unlike `asyncio.to_thread`, this is not limited to a few threads."""
    future: Future[Returned] = Future()
    future.set_running_or_notify_cancel()
    _start_thread(copy_context(), code, future.set_result)
    return cast(T, (await asyncio.wrap_future(future)).unwrap())


def _start_thread(
    context: Context, code: Callable[[], Any], end: Callable[[Returned], Any]
) -> None:
    def main() -> None:
        try:
            returned = Returned(context.run(code))
        except BaseException as error:
            returned = Returned(error=error)
        end(returned)

    threading.Thread(target=main, name="standfast-graph", daemon=True).start()
