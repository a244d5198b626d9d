"""Reports the calls that a new build makes with other arguments than those of their records.

The code receives their results at once. Before it can act on them, the server compares the
arguments, and ends the attempt unless only editable ones have changed.
"""

from __future__ import annotations

from collections import deque

from .._codec import dumps
from ..types import Json
from .calls import Call, Hint


class ChangedCalls:
    """The calls that other builds have recorded, and those that this code makes differently."""

    def __init__(self) -> None:
        self.unreported: deque[Json] = deque()
        #: Whether one of those has nothing editable, so that the replay is about to end.
        self.is_urgent = False
        #: A call that has taken the result of a later one, because it was inserted before that.
        self.inserted: Call | None = None
        #: Reports a call that has changed data which has another value in this code.
        self.changed_data: Json | None = None
        #: The IDs of the calls that other builds have recorded.
        self.of_other_builds: set[str] = set()
        self._recorded: set[tuple[str, str, str | None]] = set()
        self._open: dict[str, Json] = {}
        #: The changed calls by their recorded arguments.
        self._displaced: dict[tuple[str, str], Call] = {}

    def note(self, id: str, fields: Json) -> None:
        if build := fields.get("other_build"):
            self.of_other_builds.add(id)
            if "status" not in fields:
                self._open[id] = {**fields, "step": id}
            self._recorded.add((build, id.rpartition("-")[0], fields.get("fingerprint")))

    def note_data(self, id: str, variable: str) -> None:
        error = f"ChangedData: this call changed `{variable}`, which now starts with other values"
        self.changed_data = self.changed_data or {"missing": id, "error": error[:200]}

    def accept(self, entry: Json, call: Call) -> bool:
        """Returns whether `call` may receive an entry that has another fingerprint."""
        hint = Hint.parse(entry.get("hint"))
        if not (entry.get("may_differ") and call.may_have_effects):
            return False
        if hint and hint.position != call.position:
            return False
        # These arguments belong to another entry, so calls were inserted, removed or reordered.
        if (entry["other_build"], call.stem, call.fingerprint) in self._recorded:
            return False
        self._displaced[call.stem, entry["fingerprint"]] = call
        self.unreported.append(_report(call))
        self.is_urgent |= not (call.is_model_call or call.editable)
        return True

    def accept_open(self, call: Call) -> None:
        """Lets an open call finish with its recorded arguments. Otherwise the server refuses it."""
        record = self._open.get(call.id)
        if record and record.get("fingerprint") not in (None, call.fingerprint):
            self.accept(record, call)

    def check_new(self, call: Call) -> None:
        """Notices a new call with the arguments for which an earlier one has got the result."""
        if self._displaced and not self.inserted:
            self.inserted = self._displaced.get((call.stem, call.fingerprint))

    def next_report(self, calls_max: int, bytes_max: int) -> Json:
        changed: list[Json] = []
        while self.unreported and len(changed) < calls_max:
            bytes_max -= len(dumps(self.unreported[0]))
            if changed and bytes_max < 0:
                break
            changed.append(self.unreported.popleft())
        self.is_urgent &= bool(self.unreported)
        return {"changed": changed}


def _report(call: Call) -> Json:
    if call.is_model_call:
        return {"step": call.id, "is_model_call": True}
    args = call.step.get("args")
    if isinstance(args, dict):
        args = {name: value for name, value in args.items() if name not in call.editable}
    return {"step": call.id, "editable": list(call.editable), "args": args}
