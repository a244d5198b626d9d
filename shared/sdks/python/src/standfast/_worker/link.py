"""What a worker's attempts share: the connection to the server, and the slots."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable

from .._transport.loops import Mailbox
from .._transport.session import Session
from .._transport.socket import Socket
from .._workspace import Workspaces
from .invocation import Executor
from .slots import Slots

LISTENERS_MAX = 256
"""How many attempts of an automatic worker poll for their cancellation without a WebSocket.

Each poll takes a file descriptor. The other attempts find out with their next heartbeat.
"""


class Link:
    """The state of a running worker. Used only on the worker's own event loop."""

    def __init__(
        self, worker: str, session: Session, mailbox: Mailbox, executor: Executor, slots: Slots
    ) -> None:
        self.worker, self.session, self.mailbox, self.executor = worker, session, mailbox, executor
        self.workspaces = Workspaces(session)
        #: The open connection.
        self.socket: Socket | None = None
        self.build = ""
        self.captures_logs = False
        #: False inside a host application, whose process-wide settings must stay as they are.
        self.owns_process = False
        #: Whether a shutdown was requested. Unlike the rest, any thread can call it.
        self.is_stopped: Callable[[], bool] = lambda: False
        self.slots = slots
        self.listeners = asyncio.Semaphore(LISTENERS_MAX if slots.is_auto else sys.maxsize)
        self.changed = asyncio.Event()

    def release_slot(self, *, credited: bool = False) -> bool:
        """Frees a slot. With `credited`, returns whether the caller's report must add a credit."""
        self.slots.used -= 1
        if credited:
            return self.slots.grant(1) > 0
        self.offer_slots()
        return False

    def offer_slots(self) -> None:
        if self.socket is None:
            self.changed.set()
        elif credit := self.slots.grant():
            self.socket.send({"type": "credit", "slots": credit})

    def set_limit(self, limit: int) -> None:
        if limit != self.slots.limit:
            self.slots.limit = limit
            self.report_limit()
            self.offer_slots()

    def report_limit(self) -> None:
        if self.socket and self.slots.is_auto:
            self.socket.send({"type": "concurrency", "slots": self.slots.limit})

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            self.changed.clear()
            await self.changed.wait()
