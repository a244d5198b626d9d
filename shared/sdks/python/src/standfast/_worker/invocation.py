"""Runs user code on a thread or the user's event loop, and contains whatever it does."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import os
import threading
import traceback
from collections import deque
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from typing import Any

from .._codec.classes import remember_classes
from .._codec.salvage import salvage
from .._delegation import NO_DELEGATION, acting
from .._handlers import Handler
from .._tracing import continue_trace
from .._transport.loops import Mailbox
from ..attempt import AsyncAttempt, Attempt
from ..errors import CodecError, IncompleteReceipt, Permanent
from ..middleware import CallInfo
from .chain import Layer, require_dependencies, run_async, run_blocking, wait_in_context
from .handoffs import track_handoffs
from .portal import Portal
from .state import AttemptState, Returned, current


class Executor:
    """The user's event loop and a pool of threads.

    Unlike those of `ThreadPoolExecutor`, the threads are daemons: a stuck handler cannot keep the
    process from exiting. The worker's slots bound their number.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.mailbox = Mailbox(loop)
        self.context = contextvars.copy_context()
        self.context.run(remember_classes)
        self.context.run(acting.set, NO_DELEGATION)  # A worker serves all tenants.
        track_handoffs()
        self._idle: deque[SimpleQueue[Invocation | None]] = deque()
        self._threads: list[SimpleQueue[Invocation | None]] = []

    @property
    def busy_threads(self) -> int:
        return len(self._threads) - len(self._idle)

    def run_in_thread(self, invocation: Invocation) -> None:
        if self._idle:
            jobs = self._idle.pop()
        else:
            jobs = SimpleQueue()
            threading.Thread(
                target=self._work, args=[jobs], name="standfast-handler", daemon=True
            ).start()
            self._threads.append(jobs)
        jobs.put(invocation)

    def close(self) -> None:
        for jobs in self._threads:
            jobs.put(None)

    def _work(self, jobs: SimpleQueue[Invocation | None]) -> None:
        while invocation := jobs.get():
            proceed = invocation.call_blocking()
            self._idle.append(jobs)  # Before the slot is freed, or the pool would outgrow it.
            proceed()
            del invocation, proceed


class Invocation:
    """One call of a handler.

    `done` is called exactly once, on the handler's thread, with the encoded output or the error.
    """

    def __init__(
        self,
        executor: Executor,
        handler: Handler,
        state: AttemptState,
        done: Callable[[Returned], None],
    ) -> None:
        self._executor, self._handler, self._state, self._done = executor, handler, state, done
        declared = handler.defaults or handler.step_defaults or {}
        state.is_sensitive |= bool(declared.get("sensitive"))
        self._context = (handler.context or executor.context).copy()
        self._context.run(current.set, state)
        self._context.run(continue_trace, state.claim.get("traceparent"))
        self._task: asyncio.Task[Any] | None = None
        self._attempt: object = None
        self._cancelled = self._is_watched = False
        if handler.takes_attempt:
            self._attempt = AsyncAttempt(state) if handler.awaits_attempt else Attempt(state)

    def start(self) -> None:
        if self._handler.recording:
            self._executor.mailbox.post(self._begin_recording)
        else:
            self._start()

    def _begin_recording(self) -> None:
        try:
            self._handler.recording.begin(self._state, is_blocking=not self._handler.is_async)
        except Exception as error:
            return self._done(Returned(error=error))
        if self._handler.is_async:
            self._start()
        else:
            self._state.mailbox.post(self._start)  # Only that loop hands out threads.

    def _end_recording(self, returned: Returned) -> None:
        try:
            returned = self._handler.recording.end(returned)
        except Exception as error:
            returned = Returned(error=error)
        self._done(returned)

    def _start(self) -> None:
        if self._handler.is_async:
            self._schedule(self._call)
            return
        try:
            self._executor.run_in_thread(self)
        except RuntimeError as error:  # The system is out of threads.
            self._finish(Returned(error=error))

    def cancel(self) -> None:
        """Cancels a coroutine. A thread cannot be interrupted."""
        self._executor.mailbox.post(self._cancel)

    def call_blocking(self) -> Callable[[], None]:
        """Calls the handler on this thread, and returns what to do next."""
        try:
            value = self._context.run(self._call)
            if inspect.isawaitable(value):
                # Only now is it known that a wrapper passed the attempt on to async code.
                if self._attempt is not None:
                    self._attempt.__class__ = AsyncAttempt
                return lambda: self._schedule(lambda: value)
            returned = self._context.run(self._output, value)
        except BaseException as error:
            returned = Returned(error=self._handler.explain(error))
        return lambda: self._finish(returned)

    def _call(self) -> Any:
        call = self._handler.prepare(self._state.claim.get("input"), self._attempt)
        layers = _middleware(self._handler)
        if self._handler.defaults is not None or not (layers or self._handler.injected):
            self._state.was_called = True
            return call()
        # The output is encoded inside the middleware, so that a failure rolls a transaction back.
        code = functools.partial(call)
        info = CallInfo(self._handler, self._state, code.keywords)
        if self._handler.is_async:
            return run_async(layers, info, lambda: self._finish_call(self._begin_call(info, code)))
        portal = Portal(self._executor.mailbox)

        def blocking() -> Any:
            value = self._begin_call(info, code)
            if inspect.isawaitable(value):
                return wait_in_context(portal.wait, self._finish_for_thread(value))
            return self._output(value)

        try:
            return run_blocking(layers, info, blocking, portal.wait)
        finally:
            portal.close()

    def _begin_call(self, info: CallInfo, code: Callable[[], Any]) -> Any:
        require_dependencies(info)
        self._state.was_called = True
        return code()

    async def _finish_call(self, value: Any) -> Returned:
        if self._handler.recording and not self._is_watched:
            self._is_watched = True
            watched: Returned = await self._handler.recording.watched(self._finish_call(value))
            return watched
        while inspect.isawaitable(value):
            value = await value
        return self._output(value)

    async def _finish_for_thread(self, value: Any) -> Returned:
        self._task = asyncio.current_task()
        if self._cancelled:
            self._cancel()
        try:
            return await self._finish_call(value)
        finally:
            self._task = None

    def _output(self, value: Any) -> Returned:
        if isinstance(value, Returned):  # The middleware's innermost layer has encoded it.
            return value
        for method, name, call in self._state.must_await:
            if inspect.getcoroutinestate(call) != inspect.CORO_CLOSED:
                raise Permanent(
                    f"{method} {name} was not awaited; write `await attempt.{method}(…)`"
                )
        claim = self._state.claim
        try:
            return Returned(self._handler.output(value, claim))
        except CodecError as error:
            if not claim.get("effect"):
                raise
            message = f"the step's effect happened, but its stored receipt is incomplete: {error}"
            raise IncompleteReceipt(message, salvage(value)) from error

    def _schedule(self, call: Callable[[], Any]) -> None:
        self._executor.mailbox.post(self._context.run, self._spawn, call)

    def _spawn(self, call: Callable[[], Any]) -> None:
        self._task = self._executor.mailbox.loop.create_task(self._await(call))
        self._task.add_done_callback(self._never_started)
        if self._cancelled:
            self._task.cancel()

    def _cancel(self) -> None:
        self._cancelled = True
        if self._task:
            self._task.cancel()

    def _never_started(self, task: asyncio.Task[None]) -> None:
        if task.cancelled():
            self._finish(Returned(error=asyncio.CancelledError()))

    async def _await(self, call: Callable[[], Any]) -> None:
        if self._task:  # An eager task factory gets here before `_spawn` has the task.
            self._task.remove_done_callback(self._never_started)
        try:
            returned = await self._finish_call(call())
        except BaseException as error:
            returned = Returned(error=self._handler.explain(error))
        self._finish(returned)

    def _finish(self, returned: Returned) -> None:
        if os.getpid() != self._state.pid:
            _exit_forked_child(returned.error)
        if self._handler.recording:
            self._executor.mailbox.post(self._end_recording, returned)
        else:
            self._done(returned)


def _middleware(handler: Handler) -> Sequence[Layer]:
    """A closure has the middleware of the task that created it."""
    if handler.middleware or handler.context is None:
        return handler.middleware
    task = getattr(handler.context.get(current), "definition", handler)
    return task.middleware


def _exit_forked_child(error: BaseException | None) -> None:
    """Ends a child of `os.fork` that left the handler, so it does not act as a second worker."""
    code = error.code if isinstance(error, SystemExit) else error
    if code is None or isinstance(code, int):
        os._exit(code or 0)
    traceback.print_exception(error)
    os._exit(1)
