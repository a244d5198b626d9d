"""Calls `stream_ended` when the task's code has read a stored stream.

No public hook comes between a durable run's stream and its reader, so this wraps two internal
functions. Outside a task's own code, they behave as before.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterable, AsyncIterator
from typing import Any

from pydantic_ai import _utils
from pydantic_ai.models import CompletedStreamedResponse

from .._functions.branches import stream_ended
from .._functions.tasks import current_branch


@functools.cache
def report_stream_ends() -> None:
    response: Any = CompletedStreamedResponse
    replay, group = response._iter_buffered, _utils.group_by_temporal

    async def replaying(self: Any, events: list[Any]) -> AsyncIterator[Any]:
        async with contextlib.aclosing(replay(self, events)) as source:
            async for event in source:
                yield event
        await stream_ended()

    def grouping(aiterable: AsyncIterable[Any], soft_max_interval: float | None) -> Any:
        if not current_branch():
            return group(aiterable, soft_max_interval)
        return contextlib.aclosing(_groups(group(aiterable, None), soft_max_interval is not None))

    response._iter_buffered, vars(_utils)["group_by_temporal"] = replaying, grouping


async def _groups(singles: Any, is_debounced: bool) -> AsyncIterator[list[Any]]:
    """All events of a stored stream arrive at the same time, so debouncing makes one group."""
    async with singles as source:
        if not is_debounced:
            async for group in source:
                yield group
        elif items := [item async for group in source for item in group]:
            yield items
    await stream_ended()
