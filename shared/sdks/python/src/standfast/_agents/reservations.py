"""Divides the one reservation of an attempt among its unfinished model calls."""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import time
import weakref
from collections import Counter
from collections.abc import Callable, Mapping
from fractions import Fraction

from .._worker.state import AttemptState
from ..errors import LimitReached

ONE = 1_000_000

WAIT_SECONDS = 120.0
"""How long a call waits for budget that other calls have reserved. They may be waiting for it."""

POLL_SECONDS = 0.1
POLL_SECONDS_MAX = 5.0
"""The first and the longest interval between checks of what other attempts have released."""

Micros = Counter[str]
"""Millionths by meter."""


class _Ledger:
    def __init__(self) -> None:
        self.shares: set[Share] = set()
        self.turn = asyncio.Lock()
        self.released = asyncio.Event()


_ledgers: weakref.WeakKeyDictionary[AttemptState, _Ledger] = weakref.WeakKeyDictionary()


class Share:
    """One call's part of the reservation. The coroutines run on the attempt's event loop.

    `cost` returns the most that the call costs with an output limit. The call starts once
    `least` output tokens are covered, and can produce `most`.
    """

    def __init__(
        self, state: AttemptState, cost: Callable[[int], Micros], least: int, most: int
    ) -> None:
        self._state, self._cost, self._least = state, cost, least
        self._ledger = _ledgers.setdefault(state, _Ledger())
        self.estimate = self._held = cost(least)
        self._bound = cost(most) if most > least else self.estimate
        self._is_released = False

    async def acquire(self, limit_max: int) -> int | None:
        """Returns the largest output limit that is covered, or `None` if any reply is."""
        async with self._ledger.turn:
            free, limit = await self._wait_for_estimate(), None
            if not _fits(self._bound, free):
                higher = range(self._least + 1, limit_max + 1)
                extra = bisect.bisect(higher, False, key=lambda n: not _fits(self._cost(n), free))
                limit = min(self._least + extra, limit_max)
            self._held = self._cost(limit) if limit else self._bound
            self._ledger.shares.add(self)
            self._state.costs.unsettled[self] = _fractions(self.estimate)
            if self._is_released:  # Its caller, on another thread, was cancelled.
                self.release()
            return limit

    def release(self) -> None:
        """Idempotent and thread-safe."""
        self._is_released = True
        self._ledger.shares.discard(self)
        self._state.costs.unsettled.pop(self, None)
        self._state.mailbox.post(self._ledger.released.set)

    async def request_bound(self) -> None:
        """Holds the task at its limit, unless the budget can cover the longest reply."""
        with contextlib.suppress(LimitReached):
            await self._state.reserve(_fractions(self._bound))

    async def _wait_for_estimate(self) -> Mapping[str, int]:
        deadline, delay = time.monotonic() + WAIT_SECONDS, POLL_SECONDS
        while True:
            self._ledger.released.clear()
            if (free := await self._reserve()) is not None and _fits(self.estimate, free):
                return free
            if time.monotonic() >= deadline:
                await self._state.reserve(_fractions(self._others() + self.estimate))
                return self.estimate
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._ledger.released.wait(), delay)
            delay = min(delay * 2, POLL_SECONDS_MAX)

    async def _reserve(self) -> Mapping[str, int] | None:
        """Returns what this call may spend, or `None` while other calls leave too little."""
        # `reserve` would hold the task for what this attempt's other calls may never spend.
        if self._ledger.shares and (unspent := await self._unspent()):
            if _fits(self.estimate, unspent) and not _fits(self._others() + self.estimate, unspent):
                return None
        expected = sum((it.estimate for it in self._ledger.shares.copy()), self.estimate)
        try:
            await self._state.reserve(_fractions(expected))
        except LimitReached:
            if (unspent := await self._unspent()) and _fits(expected, unspent):
                return None
            raise
        wanted = self._others() + self._bound
        if wanted == expected:
            return self.estimate
        room = await self._state.headroom(_fractions(wanted))
        others = self._others()
        return {meter: it - others[meter] for meter, it in self._left(room.reserved).items()}

    async def _unspent(self) -> dict[str, int]:
        return self._left((await self._state.headroom({})).unspent)

    def _others(self) -> Micros:
        return sum((it._held for it in self._ledger.shares.copy()), Counter())

    def _left(self, totals: Mapping[str, int]) -> dict[str, int]:
        spent = self._state.costs.total()
        return {meter: it - round(spent.get(meter, 0) * ONE) for meter, it in totals.items()}


def _fits(cost: Micros, free: Mapping[str, int]) -> bool:
    return all(amount <= free.get(meter, amount) for meter, amount in cost.items())


def _fractions(amounts: Micros) -> dict[str, Fraction]:
    return {meter: Fraction(amount, ONE) for meter, amount in amounts.items()}
