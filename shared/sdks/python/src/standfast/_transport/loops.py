"""The SDK's own event loops, and calls between threads."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
import selectors
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any, TypeVar

T = TypeVar("T")

EXIT_SECONDS = 2.0
"""How long closing connections may delay the interpreter's exit."""

# By process ID, because a forked child inherits a loop but not its thread.
_background: dict[int, asyncio.AbstractEventLoop] = {}


def new_loop() -> asyncio.AbstractEventLoop:
    """Creates a loop that survives `fork`.

    An epoll instance would be shared with the child, whose cleanup would unregister our sockets.
    """
    if hasattr(selectors, "PollSelector"):
        return asyncio.SelectorEventLoop(selectors.PollSelector())
    return asyncio.new_event_loop()


def background_loop() -> asyncio.AbstractEventLoop:
    """Returns the loop that serves all blocking clients, starting it on first use."""
    pid = os.getpid()
    if pid not in _background:
        loop = new_loop()
        if _background.setdefault(pid, loop) is loop:
            threading.Thread(target=loop.run_forever, name="standfast-client", daemon=True).start()
        else:
            loop.close()
    return _background[pid]


def block_on(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine on the background loop and waits for it. Ctrl-C cancels it."""
    future = asyncio.run_coroutine_threadsafe(work, background_loop())
    try:
        return future.result()
    finally:
        future.cancel()


@atexit.register
def _close_connections() -> None:
    if loop := _background.get(os.getpid()):
        with contextlib.suppress(Exception):
            asyncio.run_coroutine_threadsafe(loop.shutdown_asyncgens(), loop).result(EXIT_SECONDS)


def settle(future: asyncio.Future[Any], value: Any) -> None:
    """Resolves a future unless it is already done. An exception is raised in its waiter."""
    if future.done():
        return
    if isinstance(value, Exception):
        future.set_exception(value)
    else:
        future.set_result(value)


class Mailbox:
    """Runs callbacks from any thread on a loop, in order, with one wake-up per burst."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._calls: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._scheduled = False

    def post(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Queues a callback, or drops it if the loop is closed. Safe in a signal handler."""
        if self.loop.is_closed():
            return
        self._calls.append((callback, arguments))
        if not self._scheduled:
            self._scheduled = True
            with contextlib.suppress(RuntimeError):
                # In the caller's context, the callbacks could get the clock of its task.
                self.loop.call_soon_threadsafe(self._deliver, context=Context())

    def _deliver(self) -> None:
        self._scheduled = False
        for _ in range(len(self._calls)):
            callback, arguments = self._calls.popleft()
            try:
                callback(*arguments)
            except Exception as error:
                self.loop.call_exception_handler({"message": "callback failed", "exception": error})


class TaskSet:
    """Background tasks that end with their owner."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def cancel(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def close(self) -> None:
        self.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
