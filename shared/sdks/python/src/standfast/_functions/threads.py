"""Runs synchronous code as a branch of a function.

Each branch has a thread, and an asyncio task that awaits calls on its behalf. Only one thread of a
function runs at a time, so their calls have the same order in every replay.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
from collections.abc import Awaitable, Callable
from queue import SimpleQueue
from typing import Any

from .._worker.state import Returned
from .execution import Execution

_local = threading.local()


class Branch:
    def __init__(self, execution: Execution) -> None:
        self._execution = execution
        self._requests: asyncio.Queue[Awaitable[Any] | Returned] = asyncio.Queue()
        self._responses: SimpleQueue[Returned] = SimpleQueue()
        self._is_cancelled = False

    @staticmethod
    def current() -> Branch | None:
        return getattr(_local, "branch", None)

    def wait(self, work: Awaitable[Any]) -> Any:
        """Blocks the branch's thread while its task awaits `work`."""
        self._post(work)
        return self._responses.get().unwrap()

    async def run(self, code: Callable[[], Any], context: contextvars.Context) -> Any:
        thread = threading.Thread(
            target=context.copy().run, args=[self._main, code], name="standfast-task", daemon=True
        )
        self._execution.threads += 1
        try:
            async with self._execution.turn:
                thread.start()
                request = await self._uninterrupted(self._requests.get)
            while not isinstance(request, Returned):
                request = await self._resume(await self._serve(request))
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

    async def _resume(self, response: Returned) -> Any:
        await self._uninterrupted(self._execution.turn.acquire)
        try:
            self._responses.put(response)
            return await self._uninterrupted(self._requests.get)
        finally:
            self._execution.turn.release()

    async def _uninterrupted(self, wait: Callable[[], Awaitable[Any]]) -> Any:
        """A thread cannot be interrupted, so a cancellation applies to its next call."""
        while True:
            try:
                return await wait()
            except asyncio.CancelledError:
                self._is_cancelled = True

    def _main(self, code: Callable[[], Any]) -> None:
        _local.branch = self
        try:
            self._post(Returned(code()))
        except BaseException as error:
            self._post(Returned(error=error))

    def _post(self, request: Awaitable[Any] | Returned) -> None:
        with contextlib.suppress(RuntimeError):  # The worker has stopped and closed the loop.
            self._execution.loop.call_soon_threadsafe(self._requests.put_nowait, request)
