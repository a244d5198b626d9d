"""Runs synchronous code as a branch of a function.

Each branch has a thread, and an asyncio task that awaits calls on its behalf. Only one thread of a
function runs at a time, so their calls have the same order in every replay.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import threading
from collections.abc import Awaitable, Callable
from queue import SimpleQueue
from typing import Any

from .._transport.loops import settle
from .._worker.state import Returned
from .execution import Execution, local
from .origins import origin
from .tasks import OwnFuture
from .versions import Since
from .waits import Wait

CHECK_SECONDS = 0.02
TURN_SECONDS = 1.0
"""How often a running thread is checked for a wait on a lock, and how long it may keep the other
branches waiting. It may be waiting for one of them."""


@functools.cache
def _track_semaphores() -> None:
    """A thread that waits for a permit gives up its turn, because another branch may hold that."""
    acquire = threading.Semaphore.acquire

    @functools.wraps(acquire)
    def tracking(self: threading.Semaphore, *args: Any, **kwargs: Any) -> bool:
        if not (branch := Branch.current()):
            return acquire(self, *args, **kwargs)
        branch.is_locked = True
        try:
            return acquire(self, *args, **kwargs)
        finally:
            branch.is_locked = False

    for name in ("acquire", "__enter__"):
        setattr(threading.Semaphore, name, tracking)


class Branch:
    def __init__(self, execution: Execution) -> None:
        self._execution = execution
        self._responses: SimpleQueue[Returned] = SimpleQueue()
        self._request: Awaitable[Any] | Returned = Returned()
        self._yielded: asyncio.Future[None]
        self._thread: threading.Thread
        self._watchdog: asyncio.TimerHandle
        self._has_turn = self._is_cancelled = False
        #: True while its thread is waiting for a semaphore.
        self.is_locked = False
        _track_semaphores()

    @staticmethod
    def current() -> Branch | None:
        return getattr(local, "branch", None)

    def wait(self, work: Awaitable[Any]) -> Any:
        """Blocks the branch's thread while its task awaits `work`."""
        self._post(work)
        return self._responses.get().unwrap()

    async def run(self, code: Callable[[], Any], context: contextvars.Context) -> Any:
        context = context.copy()
        context.run(origin.set, origin.get())
        self._thread = threading.Thread(
            target=context.run, args=[self._main, code], name="standfast-task", daemon=True
        )
        self._execution.threads += 1
        try:
            self._thread.start()
            while not isinstance(request := await self._take_turn(), Returned):
                self._responses.put(await self._serve(request))
        finally:
            self._execution.threads -= 1
        return request.unwrap()

    async def _serve(self, request: Awaitable[Any]) -> Returned:
        if self._is_cancelled and (task := asyncio.current_task()):
            self._is_cancelled = False
            task.cancel()
        try:
            return Returned(await request)
        except (Exception, asyncio.CancelledError, SystemExit) as error:
            return Returned(error=error)

    async def _take_turn(self) -> Awaitable[Any] | Returned:
        """Holds the other branches back until the thread makes its next request."""
        execution = self._execution
        execution.pause()
        execution.running_threads.add(self)
        self._has_turn = True
        self._watch(0)
        while self in execution.running_threads:
            self._yielded = OwnFuture(loop=execution.loop)
            try:
                await self._yielded
            except asyncio.CancelledError:
                # A thread cannot be interrupted, so a cancellation applies to its next call.
                self._is_cancelled = True
        return self._request

    def _watch(self, elapsed: float) -> None:
        self._watchdog = self._execution.loop.call_later(
            CHECK_SECONDS, self._check, elapsed + CHECK_SECONDS, context=self._execution.outside
        )

    def _check(self, elapsed: float) -> None:
        execution = self._execution
        is_locked = self.is_locked
        if not is_locked and elapsed < TURN_SECONDS:
            self._watch(elapsed)
        # Version 1 identifies calls by their order, which overlapping threads would change.
        elif execution.runtime >= Since.HINTS or execution.threads == 1:
            execution.waits.add(self, Wait.LOCK if is_locked else Wait.THREAD)
            self._end_turn()

    def _end_turn(self) -> None:
        if self._has_turn:
            self._has_turn = False
            self._execution.resume()

    def _requested(self, request: Awaitable[Any] | Returned) -> None:
        self._request = request
        self._watchdog.cancel()
        for observer in self._execution.observers:
            observer.after_code()
        self._execution.running_threads.remove(self)
        self._execution.waits.forget(self)
        settle(self._yielded, None)
        self._end_turn()

    def _main(self, code: Callable[[], Any]) -> None:
        local.branch = self
        try:
            self._post(Returned(code()))
        except BaseException as error:
            self._post(Returned(error=error))

    def _post(self, request: Awaitable[Any] | Returned) -> None:
        loop, outside = self._execution.loop, self._execution.outside
        with contextlib.suppress(RuntimeError):  # The worker has stopped and closed the loop.
            loop.call_soon_threadsafe(self._requested, request, context=outside)
