"""Restores the changes that releases before version 5 recorded for a context at module level."""

from __future__ import annotations

import contextlib
from typing import Any

from .._codec.markers import MARKER, mark, unmark
from ..types import Json
from .log import ChangeLog
from .recordings import Recording, take_from_error
from .snapshots import Snapshot

#: For each log, the context in this process that has its entries, and how many of them.
_applied: dict[str, tuple[Any, dict[str, int]]] = {}


class _SharedLog(ChangeLog):
    """Applies each entry once in a process, because the context outlives a replay."""

    def _look(self) -> Snapshot:
        return Snapshot(self._roots(), ())

    @staticmethod
    def restore(call: Recording, context: Any, changes: Json, is_skipped: bool) -> None:
        if changes["log"] not in _applied or _applied[changes["log"]][0] is not context:
            _applied[changes["log"]] = context, {}
        log = _SharedLog(own := Recording(call.execution, call.id, {"": context}))
        log._applied = _applied[changes["log"]][1]
        log._restore(own, changes, is_skipped)


def restore_from_output(call: Recording, context: Any, output: Any, is_skipped: bool) -> Any:
    """Returns the output without those changes."""
    changes = None
    with contextlib.suppress(LookupError, TypeError):
        changes = output[MARKER]["changes"]["shared"]
    if not changes:
        return output
    _SharedLog.restore(call, context, changes, is_skipped)
    body, marker = unmark(output)
    rest = {name: it for name, it in marker.pop("changes").items() if name != "shared"}
    return mark(body, marker | {"changes": rest} if rest else marker)


def restore_from_error(call: Recording, context: Any, data: Json, is_skipped: bool) -> None:
    if changes := take_from_error(data, "shared_changes"):
        _SharedLog.restore(call, context, changes, is_skipped)
