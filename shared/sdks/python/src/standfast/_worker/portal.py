"""Lets synchronous code wait for awaitables on an event loop."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections.abc import Awaitable
from queue import SimpleQueue
from typing import Any

from .._transport.loops import Mailbox
from .state import Returned

_Job = tuple[Awaitable[Any], "SimpleQueue[Returned]"]


class Portal:
    """Runs one thread's awaitables in a single asyncio task, as async context managers require."""

    def __init__(self, mailbox: Mailbox) -> None:
        self._mailbox = mailbox
        self._jobs: asyncio.Queue[_Job | None] | None = None
        self._task: asyncio.Task[None] | None = None

    def wait(self, work: Awaitable[Any]) -> Any:
        if self._jobs is None:
            self._jobs = asyncio.Queue()
            self._mailbox.post(contextvars.copy_context().run, self._start, self._jobs)
        response: SimpleQueue[Returned] = SimpleQueue()
        self._mailbox.post(self._jobs.put_nowait, (work, response))
        return response.get().unwrap()

    def close(self) -> None:
        if self._jobs:
            self._mailbox.post(self._jobs.put_nowait, None)

    def _start(self, jobs: asyncio.Queue[_Job | None]) -> None:
        self._task = self._mailbox.loop.create_task(self._serve(jobs))

    async def _serve(self, jobs: asyncio.Queue[_Job | None]) -> None:
        while True:
            # The thread cannot be interrupted, and still needs this task afterwards.
            with contextlib.suppress(asyncio.CancelledError):
                if (job := await jobs.get()) is None:
                    return
                work, response = job
                try:
                    response.put(Returned(await work))
                except BaseException as error:
                    response.put(Returned(error=error))
