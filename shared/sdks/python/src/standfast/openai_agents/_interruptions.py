"""Keeps a Standfast approval from silently replacing the application's own decision."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ..errors import UsageError

_BYPASSED = (
    "this run's tools waited for Standfast approvals, so `result.interruptions` is empty; import "
    "`Runner` from `standfast.openai_agents`, and pass `interruptions=True` to decide in your own "
    "code, or `interruptions=False` to keep the approvals"
)


class Decided(list[Any]):
    """The `interruptions` of a run of `agents.Runner` whose approvals went to Standfast."""

    def __len__(self) -> int:
        raise UsageError(_BYPASSED)

    def __iter__(self) -> Iterator[Any]:
        raise UsageError(_BYPASSED)
