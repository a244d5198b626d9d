"""Reads a task's stream of server-sent events, and resumes it after an interruption."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator

from .._transport.retries import Retries
from .._transport.session import Call, Session, path
from ..errors import StandfastError, Unreachable
from ..types import StreamEvent

SILENCE_SECONDS = 45.0
"""A connection without a keep-alive comment for this long is dead."""


async def read_stream(
    session: Session, task: str, after: int | None
) -> AsyncGenerator[StreamEvent, None]:
    if after is not None and (type(after) is not int or after < 0):
        raise TypeError(f"`after` must be the integer `id` of an event, not {after!r:.80}")
    retries = None
    while True:
        params = None if after is None else {"after": after}
        call = Call("GET", path("tasks", task, "stream"), params=params, timeout=SILENCE_SECONDS)
        try:
            async with session.lines(call, "text/event-stream") as lines:
                retries = None
                async for line in lines:
                    # The server writes each event's data, with its ID and type, on one line.
                    if line.startswith(b"data:"):
                        event: StreamEvent = json.loads(line[5:])
                        after, is_last = event["id"], event["type"] == "end"
                        yield event
                        if is_last:
                            return
            raise Unreachable(f"the stream of task {task} was interrupted")
        except StandfastError as error:
            retries = retries or Retries(session.patience)
            await retries.wait(error)
