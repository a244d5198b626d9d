"""Uploads the chunks that an attempt emits. Chunks that cannot be sent never fail the attempt."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections import deque

from .._codec import dumps
from .._transport.loops import TaskSet
from .._transport.retries import Retries
from .._transport.session import Call, Session
from ..errors import ApiError, StandfastError
from ..types import Json

CHUNK_BYTES_MAX = 255 << 10
REQUEST_CHUNKS_MAX = 1000
"""The server's limits on a request, less 1 KiB for its other fields."""

BUFFER_BYTES_MAX = 8 << 20
"""The oldest unsent chunks are dropped beyond this. The server keeps only half as much."""

GATHER_SECONDS = 0.02
"""The pause after a request, so that a fast model does not cause one request per token."""

FLUSH_SECONDS = 30.0
"""How long unsent chunks may delay the attempt's result while none of them is accepted."""

log = logging.getLogger("standfast")


class ChunkWriter:
    """The unsent part of one attempt's stream."""

    def __init__(self, session: Session, path: str, holder: Json, tasks: TaskSet) -> None:
        self._session, self._path, self._holder, self._tasks = session, path, holder, tasks
        self._buffer: deque[bytes] = deque()
        self._bytes = 0
        #: The position of the first buffered chunk. The server reports a jump as a gap.
        self._offset = 0
        self._accepted = 0
        self._closed = asyncio.Event()
        self._sender: asyncio.Task[None] | None = None

    def append(self, chunk: bytes) -> None:
        if self._closed.is_set():
            return
        self._buffer.append(chunk)
        self._bytes += len(chunk)
        while self._bytes > BUFFER_BYTES_MAX:
            self._pop()
        if self._sender is None or self._sender.done():
            self._sender = self._tasks.spawn(self._send())

    async def flush(self) -> None:
        """Sends the remaining chunks, and ignores later ones."""
        self._closed.set()
        while self._sender and not self._sender.done():
            accepted = self._accepted
            await asyncio.wait([self._sender], timeout=FLUSH_SECONDS)
            if self._accepted == accepted:
                self._sender.cancel()

    def _pop(self) -> bytes:
        chunk = self._buffer.popleft()
        self._bytes -= len(chunk)
        self._offset += 1
        return chunk

    def _next_request(self) -> Call:
        fields = dumps({**self._holder, "offset": self._offset})
        batch = [self._pop()]
        size = len(batch[0])
        while self._buffer and len(batch) < REQUEST_CHUNKS_MAX:
            size += len(self._buffer[0]) + 1
            if size > CHUNK_BYTES_MAX:
                break
            batch.append(self._pop())
        return Call("POST", self._path, b'%s,"chunks":[%s]}' % (fields[:-1], b",".join(batch)))

    async def _send(self) -> None:
        try:
            while self._buffer:
                await self._session.send(self._next_request(), Retries(math.inf, longest=1.0))
                self._accepted += 1
                with contextlib.suppress(asyncio.TimeoutError):
                    await asyncio.wait_for(self._closed.wait(), GATHER_SECONDS)
        except StandfastError as error:
            self._closed.set()
            self._buffer.clear()
            if not (isinstance(error, ApiError) and error.type == "fenced"):
                log.warning("%s failed, so the attempt streams no more: %s", self._path, error)
