"""Uploads an attempt's log. A log that cannot be sent never fails the attempt."""

from __future__ import annotations

import asyncio
import contextlib
import math

from .._transport.loops import TaskSet
from .._transport.retries import Retries
from .._transport.session import Call, Session
from ..errors import StandfastError
from ..types import Json

GATHER_SECONDS = 0.3
"""How long lines are collected before they are sent."""

FLUSH_SECONDS = 5.0
"""How long the rest of a log may delay the attempt's result."""

REQUEST_BYTES_MAX = 60_000
"""Below the server's limit for one append."""

BUFFER_BYTES_MAX = 16 << 20
"""Further lines are dropped while this much is unsent."""


class LogWriter:
    """The unsent part of one attempt's log."""

    def __init__(self, session: Session, path: str, holder: Json, tasks: TaskSet) -> None:
        self._session, self._path, self._holder, self._tasks = session, path, holder, tasks
        self._buffer = bytearray()
        self._offset = 0
        self._flushing = asyncio.Event()
        self._sender: asyncio.Task[None] | None = None

    def append(self, line: bytes) -> None:
        if not self._buffer:
            self._sender = self._tasks.spawn(self._send())
        if len(self._buffer) < BUFFER_BYTES_MAX:
            self._buffer += line
        elif not self._buffer.endswith(marker := b"[lines dropped]\n"):
            self._buffer += marker

    def hurry(self) -> None:
        """Starts to send the collected lines now."""
        if self._buffer:
            self._flushing.set()

    async def flush(self) -> None:
        self._flushing.set()
        if self._sender:
            await asyncio.wait([self._sender], timeout=FLUSH_SECONDS)

    async def _send(self) -> None:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._flushing.wait(), GATHER_SECONDS)
        self._flushing.clear()
        while self._buffer:
            # Decoding drops a character that the limit has split.
            text = self._buffer[:REQUEST_BYTES_MAX].decode(errors="ignore").encode()
            params = {**self._holder, "offset": self._offset}
            call = Call("POST", self._path, text, params, "text/plain; charset=utf-8")
            with contextlib.suppress(StandfastError):
                await self._session.send(call, Retries(math.inf, longest=1.0))
                self._offset += len(text)
            del self._buffer[: len(text)]
