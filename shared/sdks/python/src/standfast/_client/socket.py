"""Moves the submissions and waits of a busy client from HTTP to one WebSocket connection."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable
from contextvars import Context
from typing import Any

import aiohttp

from .._transport.endpoint import Endpoint, Target
from .._transport.loops import TaskSet, settle
from .._transport.retries import backoff
from .._transport.session import CHUNK_BYTES, Call, Session, path
from .._transport.socket import Socket
from ..errors import ApiError, StandfastError, Unreachable
from ..types import Json

MESSAGE_TYPES = {"/v1/tasks/batch": "submit", "/v1/results": "results"}
"""The routes that the connection carries."""

BUSY_REQUESTS = 8
"""After this many HTTP requests without an idle period between them, a connection is opened."""

IDLE_SECONDS = 4.0
"""A connection that has been silent for this long takes no requests, and closes if it has none."""

REOPEN_SECONDS = (2.0, 120.0)
"""The first and the longest delay before another connection, while none gets a response."""

OPEN_REQUESTS_MAX = 512
"""Further requests use HTTP. The server's limit is twice that, and counts cancelled ones."""

Receive = Callable[[Json], None]


class ClientSocket(Socket):
    """The server sends no pings, so only a recent frame shows that the connection works."""

    def __init__(self, websocket: aiohttp.ClientWebSocketResponse, endpoint: Endpoint) -> None:
        super().__init__(websocket)
        self.endpoint, self.has_responded = endpoint, False
        self._loop = asyncio.get_running_loop()
        # Not in ticks: they stop while the loop is not running, unlike the server's idle timeout.
        self._heard_at = self._loop.time()
        self._receivers: dict[int, Receive | None] = {}

    @property
    def _is_silent(self) -> bool:
        return self._loop.time() - self._heard_at >= IDLE_SECONDS

    def accepts(self, call: Call) -> bool:
        has_room = len(self._requests) < OPEN_REQUESTS_MAX
        is_small = len(call.content or b"") <= CHUNK_BYTES
        return has_room and is_small and not self._is_silent and not self._ending.is_set()

    async def exchange(self, call: Call, receive: Receive | None) -> Any:
        envelope = {"type": MESSAGE_TYPES[call.path], "headers": call.headers or {}}
        response = self._loop.create_future()
        reply = functools.partial(settle, response)
        number = self.request(envelope, call.content or b"{}", call.timeout, reply)
        self._receivers[number] = receive
        try:
            return await response
        finally:
            del self._receivers[number]
            if self._requests.pop(number, None):
                self.send({"type": "cancel", "id": number})

    def _heard(self) -> None:
        self._heard_at, self.has_responded = self._loop.time(), True

    def _receive(self, message: Json) -> None:
        if message.get("type") == "line" and (receive := self._receivers.get(message["id"])):
            receive(message["body"])

    def _tick(self) -> None:
        if self._is_silent and not self._requests:
            self.end()


class ClientSession(Session):
    """A request has the same response and errors over either transport."""

    def __init__(self, target: Target, patience: float) -> None:
        super().__init__(target, patience)
        self._socket: ClientSocket | None = None
        self._tasks = TaskSet()
        self._is_serving = self._is_closed = False
        self._recent_requests = 0
        self._requested_at = self._reopen_at = 0.0
        self._delays = backoff(first=REOPEN_SECONDS[0], longest=REOPEN_SECONDS[1])

    async def close(self) -> None:
        self._is_closed = True
        await self._tasks.close()
        await super().close()

    async def request(self, call: Call) -> Any:
        if socket := self._socket_for(call):
            return await self._exchange(socket, call, None)
        response = await super().request(call)
        self._count(call)
        return response

    async def stream(self, call: Call, receive: Receive) -> None:
        if socket := self._socket_for(call):
            await self._exchange(socket, call, receive)
        else:
            await super().stream(call, receive)
            self._count(call)

    def _socket_for(self, call: Call) -> ClientSocket | None:
        socket = self._socket
        if socket and call.path in MESSAGE_TYPES and socket.endpoint == self._endpoint:
            return socket if socket.accepts(call) else None
        return None

    async def _exchange(self, socket: ClientSocket, call: Call, receive: Receive | None) -> Any:
        try:
            return await socket.exchange(call, receive)
        except ApiError as error:
            raise await self._interpret(socket.endpoint, error) from None
        except Unreachable as error:
            raise self._unreachable(socket.endpoint, error) from None

    def _count(self, call: Call) -> None:
        """Notes a successful HTTP request, and opens a connection if the client is busy."""
        if call.path not in MESSAGE_TYPES or self._is_serving or self._is_closed:
            return
        now = asyncio.get_running_loop().time()
        is_recent = now - self._requested_at < IDLE_SECONDS
        self._recent_requests = self._recent_requests + 1 if is_recent else 1
        self._requested_at = now
        if self._recent_requests >= BUSY_REQUESTS and now >= self._reopen_at:
            self._is_serving = True
            # The connection outlives its first caller, which may be a step.
            Context().run(self._tasks.spawn, self._serve()).add_done_callback(self._served)

    async def _serve(self) -> None:
        with contextlib.suppress(StandfastError):  # HTTP reports whatever is wrong.
            endpoint = self._endpoint or await self._locate()
            websocket = await self.upgrade(path("connect"), endpoint)
            socket = self._socket = ClientSocket(websocket, endpoint)
            try:
                await socket.run()
            finally:
                await socket.close()

    def _served(self, serving: asyncio.Task[None]) -> None:
        if self._socket and self._socket.has_responded:
            self._delays = backoff(first=REOPEN_SECONDS[0], longest=REOPEN_SECONDS[1])
        self._socket, self._is_serving, self._recent_requests = None, False, 0
        self._reopen_at = serving.get_loop().time() + next(self._delays)
