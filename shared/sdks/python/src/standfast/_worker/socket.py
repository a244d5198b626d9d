"""One WebSocket connection of a worker, which the server's pings keep alive."""

from __future__ import annotations

import time
from collections.abc import Callable

import aiohttp

from .._transport.socket import Socket
from ..errors import Unreachable
from ..types import Json

SILENCE_SECONDS = 15
"""The connection is dead after three missed pings."""


def now_ms() -> float:
    return time.monotonic() * 1000


class WorkerSocket(Socket):
    def __init__(
        self, websocket: aiohttp.ClientWebSocketResponse, receive: Callable[[Socket, Json], None]
    ) -> None:
        super().__init__(websocket)
        self._on_message, self._heard_at = receive, 0

    def _heard(self) -> None:
        self._heard_at = self._seconds

    def _receive(self, message: Json) -> None:
        if message.get("type") == "ping":
            self.send({"type": "pong", "clock_ms": int(now_ms())})
        else:
            self._on_message(self, message)

    def _tick(self) -> None:
        if self._seconds - self._heard_at >= SILENCE_SECONDS:
            raise Unreachable(f"the server has been silent for {SILENCE_SECONDS} s")
