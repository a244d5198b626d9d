"""Follows a task through `continue_as_new`."""

from __future__ import annotations

import contextlib
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Any, TypeVar

from ..errors import ApiError, ResultTimeout
from ..types import StreamEvent, TaskResult
from .operations import Operations
from .results import timed_out

CONTINUED_AS = "$continued_as"

T = TypeVar("T", bound=Mapping[str, Any])


def successor(output: Any) -> str | None:
    """Returns the ID of the task that continues the one with this output."""
    found = output.get(CONTINUED_AS) if isinstance(output, dict) and len(output) == 1 else None
    return found if isinstance(found, str) else None


class Chain:
    """A task and its successors. A task that has none costs no extra request."""

    def __init__(self, operations: Operations, task: str) -> None:
        self._operations, self._first, self._latest = operations, task, task

    def _advance(self, result: TaskResult) -> bool:
        if following := successor(result.get("output")):
            self._latest = following
        return bool(following)

    async def status(self) -> TaskResult:
        while self._advance(result := await self._operations.status(self._latest)):
            pass
        return result

    async def latest(self) -> str:
        return (await self.status())["task"]

    async def result(self, timeout: float | None) -> TaskResult:
        started, left = time.monotonic(), timeout
        try:
            while self._advance(result := await self._operations._result(self._latest, left)):
                left = None if timeout is None else timeout - (time.monotonic() - started)
        except ResultTimeout:
            raise timed_out(self._latest, timeout) from None
        return result

    async def stream(self, after: int | None) -> AsyncGenerator[StreamEvent, None]:
        """Joins the tasks' streams. Only the last one's `end` event is passed on."""
        task: str | None = self._first
        while current := task:
            async with contextlib.aclosing(self._operations.stream(current, after)) as events:
                task = after = None
                async for event in events:
                    if event["type"] == "end" and event["state"] == "completed":
                        task = successor((await self._operations.status(current)).get("output"))
                    if current != self._first:
                        event["task"] = current
                    if not task:
                        yield event

    async def send(self, command: Callable[..., Awaitable[T]], **fields: Any) -> T:
        """Sends a command to the latest task."""
        while True:
            task = self._latest
            try:
                response = await command(task=task, **fields)
            except ApiError as error:
                if error.status != 409 or not await self._has_continued(task):
                    raise
            else:
                if response.get("state") != "completed" or not await self._has_continued(task):
                    return response

    async def _has_continued(self, task: str) -> bool:
        try:
            return (await self.status())["task"] != task
        except ApiError:  # A caller may be allowed to signal a task but not to read it.
            return False
