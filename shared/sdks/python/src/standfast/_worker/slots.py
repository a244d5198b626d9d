"""A worker's slots and credit, and the limit that `concurrency="auto"` chooses. No I/O."""

from __future__ import annotations

from typing import Literal, NamedTuple

SLOTS_MIN = 8
SLOTS_START = 32
SLOTS_MAX = 10_000
"""The range of an automatic limit. An idle worker returns to `SLOTS_START`."""

CREDIT_MAX = 128
"""The most spare slots. Credit cannot be revoked, so their claims can arrive after a reduction."""

THREADS_MAX = 64
"""How many busy threads the limit allows for. Claimed work gets its threads even beyond this."""

LAG_HOLD_SECONDS = 0.1
LAG_SHRINK_SECONDS = 0.25
"""The event loop lag at which the limit stops growing, and at which it shrinks."""

MEMORY_HOLD = 0.7
MEMORY_SHRINK = 0.85
"""The same for the share of memory in use. The rest is for admitted tasks, which still grow."""

FULL = 0.75
"""The share of slots that counts as full, because some claims are always in transit."""

DECAY = 0.9
"""The share of the limit that remains after one reduction."""


class Load(NamedTuple):
    #: The most slots that were in use since the last sample.
    peak: int
    #: The threads that handlers use or wait for.
    threads: int = 0
    lag_seconds: float = 0.0
    #: Resident memory, as a share of the process's limit.
    memory: float = 0.0


def next_limit(limit: int, load: Load) -> int:
    wanted = max(load.peak + min(load.peak, CREDIT_MAX), SLOTS_START)
    has_room = load.lag_seconds < LAG_HOLD_SECONDS and load.memory < MEMORY_HOLD
    if load.lag_seconds >= LAG_SHRINK_SECONDS or load.memory >= MEMORY_SHRINK:
        limit = int(min(limit, load.peak) * DECAY)
    elif wanted < limit:
        limit = max(wanted, int(limit * DECAY))
    elif has_room:
        limit = wanted if load.peak >= limit * FULL else max(limit, SLOTS_START)
    if load.threads:
        # Assumes that further claims need threads at the same rate as the running ones.
        limit = min(limit, load.peak * THREADS_MAX // load.threads)
    return max(SLOTS_MIN, min(limit, SLOTS_MAX))


class Slots:
    """`used` exceeds `limit` after a reduction, until enough attempts have ended."""

    def __init__(self, concurrency: int | Literal["auto"]) -> None:
        self.is_auto = concurrency == "auto"
        if isinstance(concurrency, int):
            self.limit = self.maximum = self._credit_max = concurrency
        else:
            self.limit, self.maximum, self._credit_max = SLOTS_START, SLOTS_MAX, CREDIT_MAX
        self.used = 0
        #: How many more claims the open connection may send.
        self.credit = 0

    @property
    def free(self) -> int:
        return self.limit - self.used

    def take(self) -> None:
        self.used += 1
        self.credit -= 1

    def grant(self, at_most: int | None = None) -> int:
        """Returns the credit that is due, and counts it as sent."""
        due = max(min(self.free, self._credit_max) - self.credit, 0)
        granted = due if at_most is None else min(due, at_most)
        self.credit += granted
        return granted
