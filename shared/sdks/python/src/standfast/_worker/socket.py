"""One WebSocket connection of a worker: framing, requests and liveness."""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections import deque
from collections.abc import Callable

import aiohttp

from .._codec import dumps
from .._transport.loops import TaskSet
from .._transport.session import NETWORK_ERRORS
from ..errors import ApiError, StandfastError, Unreachable
from ..types import Json

FRAME_BYTES = 1 << 20
"""A frame that has reached this size takes no more messages."""

SILENCE_SECONDS = 15
"""The connection is dead after three missed pings."""

CLOSE_SECONDS = 1.0
"""How long the closing handshake may take."""

Reply = Callable[[Json | StandfastError], None]
"""Receives the response to a request, or its error. Called exactly once."""


def now_ms() -> float:
    return time.monotonic() * 1000


class Socket:
    """Sends the messages of one loop iteration in one frame, and matches responses to requests."""

    def __init__(self, websocket: aiohttp.ClientWebSocketResponse) -> None:
        self._websocket = websocket
        self._outgoing: deque[bytes] = deque()
        self._has_outgoing = asyncio.Event()
        self._ending = asyncio.Event()
        self._requests: dict[int, tuple[Reply, float]] = {}
        self._last_id = 0
        # Time is counted in ticks of this loop, so a stall of this process is not silence.
        self._seconds = self._heard_at = 0

    def send(self, message: Json) -> None:
        self._outgoing.append(dumps(message))
        self._has_outgoing.set()

    def request(self, envelope: Json, body: bytes, timeout: float, reply: Reply) -> None:
        self._last_id += 1
        self._requests[self._last_id] = reply, self._seconds + timeout
        self._outgoing.append(
            b'%b,"id":%d,"body":%b}' % (dumps(envelope)[:-1], self._last_id, body)
        )
        self._has_outgoing.set()

    def end(self) -> None:
        """Makes `run` return."""
        self._ending.set()

    async def run(self, receive: Callable[[Json], None]) -> None:
        """Exchanges messages until `end` is called. Raises if the connection is lost."""
        tasks = TaskSet()
        work = (self._read(receive), self._write(), self._watch(), self._ending.wait())
        running = [tasks.spawn(coroutine) for coroutine in work]
        try:
            await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            errors = [task.exception() for task in running if task.done()]
        finally:
            await tasks.close()
        if isinstance(errors[0], (*NETWORK_ERRORS, json.JSONDecodeError)):
            raise Unreachable(f"the connection was lost: {errors[0]}")
        if errors[0]:
            raise errors[0]

    async def close(self) -> None:
        """Fails the open requests, which their attempts then retry over HTTP."""
        self._expire(float("inf"))
        with contextlib.suppress(*NETWORK_ERRORS):
            await asyncio.wait_for(self._websocket.close(), CLOSE_SECONDS)

    async def _read(self, receive: Callable[[Json], None]) -> None:
        while (frame := await self._websocket.receive()).type is aiohttp.WSMsgType.TEXT:
            self._heard_at = self._seconds
            for line in filter(None, frame.data.split("\n")):
                message = json.loads(line)
                match message.get("type"):
                    case "response":
                        if request := self._requests.pop(message["id"], None):
                            status, body = message["status"], message["body"]
                            request[0](body if status < 300 else ApiError(status, body))
                    case "ping":
                        self.send({"type": "pong", "clock_ms": int(now_ms())})
                    case "error":
                        raise ApiError(message["status"], message["body"])
                    case _:
                        receive(message)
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
        while self._seconds - self._heard_at < SILENCE_SECONDS:
            await asyncio.sleep(1)
            self._seconds += 1
            self._expire(self._seconds)
        raise Unreachable(f"the server has been silent for {SILENCE_SECONDS} s")

    def _expire(self, now: float) -> None:
        for number, (reply, deadline) in list(self._requests.items()):
            if deadline <= now:
                del self._requests[number]
                reply(Unreachable("the server did not respond"))
