"""Recognizes the journals of earlier releases that this one cannot replay exactly.

Those releases chose by the calling frame which clock readings and random numbers to record, and
restored contexts at module level. Such a task ends in a replay mismatch, so it stays on its build.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable
from typing import Any

from .._agents.nesting import in_agent
from .._codec.markers import MARKER
from ..types import Json
from .calls import Hint
from .clock import Clock
from .events import own_kind

_SEED_PREFIX = "~"
"""Begins the label of an agent's call, where it was followed by a seed."""

_UUID_DRAW = "16 bytes"


class OldClock(Clock):
    """The clock of a journal without a start and a seed."""

    def __init__(self, now_ms: int, seed: str, entries: Iterable[Json], open: Json) -> None:
        records = {**{entry["step"]: entry for entry in entries}, **open}
        super().__init__(next(iter(records.values())).get("at_ms", now_ms), seed)
        #: A call that depends on a value which this replay cannot repeat.
        self.unrepeatable = next(
            (id for id, it in records.items() if _is_unrepeatable(id, it)), None
        )
        #: The agent runs that are starting, before `in_agent` is set.
        self.starting_runs = 0
        #: The agents' calls that have yet to be delivered.
        self._seeded = [id for id, it in records.items() if _has_seed(id, it)]

    def deliver(self, entry: Json) -> None:
        super().deliver(entry)
        if entry["step"] in self._seeded:
            self._seeded.remove(entry["step"])

    def draw(self, kind: str, size: int) -> bytes:
        was_recorded = kind in ("random", _UUID_DRAW) or kind.endswith(" bits")
        # Within a run, the caller is the framework, or a hook that shapes a model's request.
        if was_recorded and self._seeded and not (in_agent.get() or self.starting_runs):
            self.unrepeatable = self._seeded[0]
        return super().draw(kind, size)


@contextlib.asynccontextmanager
async def starting_run(clock: OldClock, run: Any) -> AsyncIterator[Any]:
    """Enters `run`, for which the framework draws IDs of its own."""
    async with contextlib.AsyncExitStack() as stack:
        clock.starting_runs += 1
        try:
            started = await stack.enter_async_context(run)
        finally:
            clock.starting_runs -= 1
        yield started


def _is_unrepeatable(id: str, fields: Json) -> bool:
    """Whether a call has clock readings, or changes to a context at module level."""
    if own_kind(id):
        return "clock" in (fields.get("output") or ())
    with contextlib.suppress(LookupError, TypeError):
        return "shared" in fields["output"][MARKER]["changes"]
    return False


def _has_seed(id: str, fields: Json) -> bool:
    hint = None if own_kind(id) else Hint.parse(fields.get("hint"))
    return bool(hint and hint.label.startswith(_SEED_PREFIX) and hint.label != _SEED_PREFIX)
