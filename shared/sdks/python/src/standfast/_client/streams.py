"""Reads a stream of server-sent events, and resumes it after an interruption."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator
from typing import Any

from .._transport.retries import Retries
from .._transport.session import Call, path
from ..errors import StandfastError, Unreachable
from ..types import Json, StreamEvent
from .requests import Requests

SILENCE_SECONDS = 45.0
"""A connection without a keep-alive comment for this long is dead."""


def read_stream(
    requests: Requests, task: str, after: int | None
) -> AsyncGenerator[StreamEvent, None]:
    if after is not None and (type(after) is not int or after < 0):
        raise TypeError(f"`after` must be the integer `id` of an event, not {after!r:.80}")
    return read_events(requests, path("tasks", task, "stream"), {}, after, last="end")


async def read_events(
    requests: Requests, url: str, query: Json, after: object, *, last: str
) -> AsyncGenerator[Any, None]:
    """Ends after an event of the type `last`. `requests` must be bound."""
    session, headers = (await requests._connections.get()).session, requests._delegation.headers()
    retries = None
    while True:
        params = query if after is None else {**query, "after": after}
        call = Call("GET", url, params=params, headers=headers, timeout=SILENCE_SECONDS)
        try:
            async with session.lines(call, "text/event-stream") as lines:
                retries = None
                async for line in lines:
                    # The server writes each event's data, with its ID and type, on one line.
                    if line.startswith(b"data:"):
                        event = json.loads(line[5:])
                        after, is_last = event["id"], event["type"] == last
                        yield event
                        if is_last:
                            return
            raise Unreachable(f"the stream at {url} was interrupted")
        except StandfastError as error:
            retries = retries or Retries(session.patience)
            await retries.wait(error)
