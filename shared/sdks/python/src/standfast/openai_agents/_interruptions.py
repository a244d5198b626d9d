"""Keeps a Standfast approval from silently replacing the application's own decision."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

from .._agents.objects import is_application
from .._agents.references import callers_use
from .._codec.warnings import warn_once
from ..errors import UsageError

_BYPASSED = (
    "this run's tools waited for Standfast approvals, so `result.interruptions` is empty; import "
    "`Runner` from `standfast.openai_agents`, and pass `interruptions=True` to decide in your own "
    "code, or `interruptions=False` to keep the approvals"
)


def task_handles_interruptions() -> bool:
    return callers_use("interruptions", "get_interruptions")


class Decided(list[Any]):
    """The `interruptions` of a run whose approvals went to Standfast by default."""

    #: False for the adapter's `Runner`, with which an empty list has always been documented.
    is_error = False

    def __len__(self) -> int:
        self._report()
        return super().__len__()

    def __iter__(self) -> Iterator[Any]:
        self._report()
        return super().__iter__()

    def _report(self) -> None:
        if is_application(sys._getframe(2).f_globals.get("__name__", "")):
            if self.is_error:
                raise UsageError(_BYPASSED)
            warn_once(_BYPASSED)
