"""Which failures are retried, and for how long."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Iterator

from ..errors import ApiError, Unreachable

PATIENCE_SECONDS = 120.0
"""How long a call is retried by default while the server is unavailable."""

FIRST_CONTACT_SECONDS = 5.0
"""How long a call is retried when a wrong address is more likely than an outage."""


class NotConnected(Unreachable):
    """No connection was made, so the server cannot have processed the request."""


class NoLocalServer(NotConnected):
    """No server has been found in the data folder yet."""


class Misconfigured(Unreachable):
    """Connecting failed for a reason that retrying will not fix, such as a certificate."""


class ForeignResponse(ApiError):
    """Something other than Standfast responded, such as a proxy during a deployment."""

    @property
    def passes(self) -> bool:
        return True


class UnknownServer(ForeignResponse):
    """A foreign response from an address at which Standfast has never responded."""


def is_transient(error: Exception) -> bool:
    if isinstance(error, ApiError):
        return error.passes
    return isinstance(error, Unreachable) and not isinstance(error, Misconfigured)


def backoff(longest: float = 5.0, *, first: float = 0.1) -> Iterator[float]:
    """Yields exponentially growing delays with jitter, in seconds."""
    delay = first
    while True:
        yield delay * random.uniform(0.75, 1)
        delay = min(delay * 2, longest)


class Retries:
    """The retry budget of one call."""

    def __init__(self, patience: float, *, idempotent: bool = True, longest: float = 5.0) -> None:
        self._patience, self._idempotent = patience, idempotent
        self._delays = backoff(longest)
        self._started = time.monotonic()

    async def wait(self, error: Exception) -> None:
        """Sleeps until the next try, or raises `error` if there is none."""
        delay, patience = next(self._delays), self._patience
        unprocessed = isinstance(error, NotConnected)
        if isinstance(error, ApiError):
            delay = max(delay, error.retry_after or 0)
            unprocessed = 300 <= error.status < 500 or error.status == 503
        elapsed = time.monotonic() - self._started
        if (
            not is_transient(error)
            or not (self._idempotent or unprocessed)
            or elapsed + delay > patience
            or (
                isinstance(error, (NoLocalServer, UnknownServer))
                and elapsed > FIRST_CONTACT_SECONDS
            )
        ):
            raise error
        await asyncio.sleep(delay)
