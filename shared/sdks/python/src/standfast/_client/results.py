"""Waits for any number of task results over a few streaming requests."""

from __future__ import annotations

import asyncio
import copy
import math
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from .._codec import decode, dumps
from .._transport.loops import TaskSet, settle
from .._transport.retries import Retries
from .._transport.session import RESPONSE_SECONDS, Call, Session
from ..errors import ApiError, ResultTimeout, StandfastError, TaskBlocked, TaskCancelled, TaskFailed
from ..types import Json, TaskResult

WAIT_SECONDS = 25
"""The duration of one long poll, below the idle timeout of common proxies."""

STREAM_TASKS_MAX = 1000
"""The server's limit."""

MERGE_STREAMS = 8
"""This many streams of similar size are merged into one."""

SIZE_CLASSES = (range(1, 8), range(8, 64), range(64, 512))
"""Merging only within a class means that a task is moved at most three times as waits pile up."""

IDLE_SECONDS = 1.0
"""A stream that broke after this long may have been cut by an idle timeout."""

REOPEN_SECONDS = 0.05
"""Prevents a busy loop when a server that is shutting down ends streams immediately."""


def seconds(timeout: float | timedelta | None) -> float | None:
    if isinstance(timeout, timedelta):
        return timeout.total_seconds()
    if timeout is not None and (not isinstance(timeout, (int, float)) or math.isnan(timeout)):
        raise TypeError(f"`timeout` must be seconds, a timedelta or None, not {timeout!r}")
    return timeout


def timed_out(task: str, timeout: float | None) -> ResultTimeout:
    return ResultTimeout(
        f"task {task} has no result after {timeout} s; `standfast explain {task}` shows why"
    )


def output_of(result: TaskResult, result_type: Any) -> Any:
    """Returns the decoded output of a completed task, or raises its error."""
    if result["status"] == "completed":
        # The outputs of earlier SDKs have no markers, and must stay readable.
        return decode(result.get("output"), result_type, "result")
    errors = {"blocked": TaskBlocked, "cancelled": TaskCancelled}
    raise errors.get(result["status"], TaskFailed)(result)


@dataclass(eq=False)
class _Stream:
    tasks: set[str]
    reader: asyncio.Task[None] = field(init=False)
    #: A transient error that the server reported for one of the tasks.
    error: ApiError | None = None


class Results:
    """The pending `result()` calls of one client, tenant and user.

    An open request cannot take more tasks, so new waits get a new stream at once.
    """

    def __init__(self, session: Session, headers: dict[str, str]) -> None:
        self._session, self._headers = session, headers
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[str, set[asyncio.Future[TaskResult]]] = {}
        self._unassigned: set[str] = set()
        self._streams: set[_Stream] = set()
        self._readers = TaskSet()

    async def wait(self, task: str, timeout: float | None) -> TaskResult:
        """Waits until a task, or its latest continuation, is no longer pending."""
        future: asyncio.Future[TaskResult] = self._loop.create_future()
        timer = None
        if timeout is not None:
            timer = self._loop.call_later(timeout, lambda: settle(future, timed_out(task, timeout)))
        if task not in self._waiters:
            if not self._unassigned:
                self._loop.call_soon(self._assign)
            self._unassigned.add(task)
        waiters = self._waiters.setdefault(task, set())
        waiters.add(future)
        try:
            return await future
        finally:
            if timer:
                timer.cancel()
            waiters.discard(future)
            if not waiters and self._waiters.get(task) is waiters:
                self._forget(task)

    async def close(self) -> None:
        self._unassigned.clear()
        for task in list(self._waiters):
            self._deliver(task, StandfastError("the client was closed"))
        await self._readers.close()

    def _forget(self, task: str) -> None:
        del self._waiters[task]
        self._unassigned.discard(task)
        for stream in [stream for stream in self._streams if task in stream.tasks]:
            stream.tasks.remove(task)
            if not stream.tasks:
                self._cancel(stream)

    def _cancel(self, stream: _Stream) -> None:
        self._streams.remove(stream)
        stream.reader.cancel()

    def _assign(self) -> None:
        for sizes in SIZE_CLASSES:
            similar = [stream for stream in self._streams if len(stream.tasks) in sizes]
            if len(similar) >= MERGE_STREAMS:
                for stream in similar:
                    self._unassigned |= stream.tasks
                    self._cancel(stream)
        tasks, self._unassigned = list(self._unassigned), set()
        for start in range(0, len(tasks), STREAM_TASKS_MAX):
            stream = _Stream(set(tasks[start : start + STREAM_TASKS_MAX]))
            stream.reader = self._readers.spawn(self._read(stream))
            self._streams.add(stream)

    async def _read(self, stream: _Stream) -> None:
        retries = None
        try:
            while stream.tasks:
                opened = self._loop.time()
                try:
                    await self._poll(stream)
                    retries = None
                except StandfastError as error:
                    # A proxy that cuts idle streams is not an outage, as long as the API responds.
                    if self._loop.time() - opened > IDLE_SECONDS and await self._is_available():
                        retries = None
                    retries = retries or Retries(self._session.patience)
                    await retries.wait(error)
        except Exception as error:
            for task in stream.tasks:
                self._deliver(task, copy.copy(error))
        finally:
            self._streams.discard(stream)

    async def _is_available(self) -> bool:
        try:
            await self._session.request(Call("GET", "/readyz"))
        except StandfastError:
            return False
        return True

    async def _poll(self, stream: _Stream) -> None:
        body = dumps({"tasks": list(stream.tasks), "wait_ms": WAIT_SECONDS * 1000, "follow": True})
        call = Call("POST", "/v1/results", body, timeout=WAIT_SECONDS + RESPONSE_SECONDS)
        call.headers = self._headers
        await self._session.stream(call, lambda line: self._receive(stream, line))
        error, stream.error = stream.error, None
        if error:
            raise error
        if stream.tasks:
            await asyncio.sleep(REOPEN_SECONDS)

    def _receive(self, stream: _Stream, line: Json) -> None:
        problem = line.get("problem")
        error = ApiError(problem["status"], problem) if problem else None
        if error and error.passes:
            stream.error = error
        elif line["task"] in stream.tasks:
            stream.tasks.remove(line["task"])
            self._deliver(line["task"], error or line["result"])

    def _deliver(self, task: str, value: TaskResult | Exception) -> None:
        for index, future in enumerate(self._waiters.pop(task, ())):
            settle(future, copy.deepcopy(value) if index else value)
