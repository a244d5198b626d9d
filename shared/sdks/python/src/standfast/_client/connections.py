"""A client's connections, opened on first use and closed with their event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Any
from weakref import WeakValueDictionary

from .._delegation import Delegation
from .._transport.endpoint import Target
from .._transport.retries import Retries
from .._transport.session import RESPONSE_SECONDS, Call, Session
from .._worker.handoffs import owner
from .._worker.state import AttemptState
from ..errors import UsageError
from .results import Results
from .socket import ClientSession
from .submissions import Submissions

REQUESTS_MAX = 64
"""Ordinary requests in flight. Long polls have their own limit, so they cannot delay these."""

LONG_POLLS_MAX = 500
"""Event and log polls in flight: half of what one API process accepts."""

# Keeps the garbage collector from finalizing a session before it has been closed.
_open: set[Connection] = set()


def refuse_in_task() -> None:
    if not isinstance(owner(), AttemptState | None):
        raise UsageError(
            "a task's own code cannot use a client, because every replay would repeat the request; "
            "make it in an @app.step. To start an @app.task, call its own `start`"
        )


class Connection:
    """The state of one client on one event loop."""

    def __init__(self, session: Session) -> None:
        self.session = session
        # A request has one tenant and user. An entry lasts while calls are waiting on it.
        self._submissions: WeakValueDictionary[Delegation, Submissions] = WeakValueDictionary()
        self._results: WeakValueDictionary[Delegation, Results] = WeakValueDictionary()
        self._batches = asyncio.Semaphore(REQUESTS_MAX)
        self._requests = asyncio.Semaphore(REQUESTS_MAX)
        self._long_polls = asyncio.Semaphore(LONG_POLLS_MAX)

    def submissions(self, of: Delegation) -> Submissions:
        if not (found := self._submissions.get(of)):
            found = self._submissions[of] = Submissions(self.session, of.headers(), self._batches)
        return found

    def results(self, of: Delegation) -> Results:
        if not (found := self._results.get(of)):
            found = self._results[of] = Results(self.session, of.headers())
        return found

    async def close(self) -> None:
        for submissions in list(self._submissions.values()):
            await submissions.close()
        for results in list(self._results.values()):
            await results.close()
        await self.session.close()

    async def send(self, call: Call) -> Any:
        retries = Retries(self.session.patience, idempotent=call.idempotent)
        async with self._long_polls if call.timeout > RESPONSE_SECONDS else self._requests:
            return await self.session.send(call, retries)


async def _lifetime(connection: Connection) -> AsyncGenerator[None, None]:
    """Closes a connection that its user did not close.

    asyncio finalizes a suspended generator when it is dropped or its loop shuts down.
    """
    _open.add(connection)
    try:
        yield
    finally:
        await connection.close()
        _open.discard(connection)


class Connections:
    """One connection per event loop, so a client works across threads, loops and forks."""

    def __init__(self, target: Target, patience: float) -> None:
        self.target, self._patience = target, patience
        self._by_loop: dict[
            asyncio.AbstractEventLoop, tuple[Connection, AsyncGenerator[None, None]]
        ] = {}

    async def get(self) -> Connection:
        refuse_in_task()
        loop = asyncio.get_running_loop()
        if loop not in self._by_loop:
            for other in list(self._by_loop):
                if other.is_closed():
                    self._by_loop.pop(other, None)
            connection = Connection(ClientSession(self.target, self._patience))
            lifetime = _lifetime(connection)
            self._by_loop[loop] = connection, lifetime
            await anext(lifetime)
        return self._by_loop[loop][0]

    async def close(self) -> None:
        entry = self._by_loop.get(asyncio.get_running_loop())
        self._by_loop.clear()  # Other loops finalize theirs.
        if entry:
            await entry[1].aclose()
