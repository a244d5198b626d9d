"""What a worker's attempts share: the connection to the server, and the slots."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from .._transport.loops import Mailbox
from .._transport.session import Session
from .._workspace import Workspaces
from .invocation import Executor
from .socket import Socket


class Link:
    """The state of a running worker. Used only on the worker's own event loop."""

    def __init__(
        self, worker: str, session: Session, mailbox: Mailbox, executor: Executor, slots: int
    ) -> None:
        self.worker, self.session, self.mailbox, self.executor = worker, session, mailbox, executor
        self.workspaces = Workspaces(session)
        #: The open connection. It has been granted one credit for each free slot.
        self.socket: Socket | None = None
        #: True if the server predates worker connections, and rejects the fields added with them.
        self.is_legacy = False
        #: `None` if the server predates builds.
        self.build: str | None = None
        self.captures_logs = False
        #: Whether a shutdown was requested. Unlike the rest, any thread can call it.
        self.is_stopped: Callable[[], bool] = lambda: False
        self.free_slots = slots
        self.changed = asyncio.Event()

    def release_slot(self, *, credited: bool = False) -> None:
        """Frees a slot. `credited` means that a report already carries its credit."""
        self.free_slots += 1
        if self.socket is None:
            self.changed.set()
        elif not credited:
            self.socket.send({"type": "credit", "slots": 1})

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            self.changed.clear()
            await self.changed.wait()
