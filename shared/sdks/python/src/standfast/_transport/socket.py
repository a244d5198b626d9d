"""Framing and requests on a WebSocket connection, for workers and clients."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable

import aiohttp

from .._codec import dumps
from ..errors import ApiError, StandfastError, Unreachable
from ..types import Json
from .loops import TaskSet
from .session import NETWORK_ERRORS

FRAME_BYTES = 1 << 20
"""A frame that has reached this size takes no more messages."""

CLOSE_SECONDS = 1.0
"""How long the closing handshake may take."""

Reply = Callable[[Json | StandfastError], None]
"""Receives the response to a request, or its error. Called once, unless it is cancelled."""


class Socket(ABC):
    """Sends the messages of one loop iteration in one frame, and matches responses to requests."""

    def __init__(self, websocket: aiohttp.ClientWebSocketResponse) -> None:
        self._websocket, self._pid = websocket, os.getpid()
        self._outgoing: deque[bytes] = deque()
        self._has_outgoing = asyncio.Event()
        self._ending = asyncio.Event()
        self._requests: dict[int, tuple[Reply, float]] = {}
        self._last_id = 0
        # Time is counted in ticks of this loop, so a stall of this process is not a timeout.
        self._seconds = 0

    @abstractmethod
    def _heard(self) -> None:
        """Called for each frame."""

    @abstractmethod
    def _receive(self, message: Json) -> None:
        """Handles a message that is neither a response nor an error."""

    @abstractmethod
    def _tick(self) -> None:
        """Called once a second."""

    def send(self, message: Json) -> None:
        self._outgoing.append(dumps(message))
        self._has_outgoing.set()

    def request(self, envelope: Json, body: bytes, timeout: float, reply: Reply) -> int:
        """Returns the request's ID."""
        self._last_id += 1
        self._requests[self._last_id] = reply, self._seconds + timeout
        self._outgoing.append(
            b'%b,"id":%d,"body":%b}' % (dumps(envelope)[:-1], self._last_id, body)
        )
        self._has_outgoing.set()
        return self._last_id

    def end(self) -> None:
        """Makes `run` return."""
        self._ending.set()

    async def run(self) -> None:
        """Exchanges messages until `end` is called. Raises if the connection is lost."""
        tasks = TaskSet()
        work = (self._read(), self._write(), self._watch(), self._ending.wait())
        running = [tasks.spawn(coroutine) for coroutine in work]
        try:
            await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            errors = [task.exception() for task in running if task.done()]
        finally:
            self.end()
            await tasks.close()
        if isinstance(errors[0], (*NETWORK_ERRORS, json.JSONDecodeError)):
            raise Unreachable(f"the connection was lost: {errors[0]}")
        if errors[0]:
            raise errors[0]

    async def close(self) -> None:
        """Fails the open requests, which their callers then retry over HTTP."""
        self._expire(float("inf"))
        if os.getpid() == self._pid:  # A forked child would close its parent's connection.
            with contextlib.suppress(*NETWORK_ERRORS):
                await asyncio.wait_for(self._websocket.close(), CLOSE_SECONDS)

    async def _read(self) -> None:
        while (frame := await self._websocket.receive()).type is aiohttp.WSMsgType.TEXT:
            self._heard()
            for line in filter(None, frame.data.split("\n")):
                message = json.loads(line)
                match message.get("type"):
                    case "response":
                        if request := self._requests.pop(message["id"], None):
                            status, body = message["status"], message["body"]
                            request[0](body if status < 300 else ApiError.of(status, body))
                    case "error":
                        raise ApiError(message["status"], message["body"])
                    case _:
                        self._receive(message)
        raise Unreachable("the connection was closed")

    async def _write(self) -> None:
        while await self._has_outgoing.wait():
            self._has_outgoing.clear()
            while self._outgoing:
                lines, size = [], 0
                while self._outgoing and size < FRAME_BYTES:
                    lines.append(self._outgoing.popleft())
                    size += len(lines[-1])
                await self._websocket.send_frame(b"\n".join(lines), aiohttp.WSMsgType.TEXT)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(1)
            self._seconds += 1
            self._expire(self._seconds)
            self._tick()

    def _expire(self, now: float) -> None:
        for number, (reply, deadline) in list(self._requests.items()):
            if deadline <= now:
                del self._requests[number]
                reply(Unreachable("the server did not respond"))
