"""Lets a new build use a recorded result although the call's arguments have changed."""

from __future__ import annotations

from ..types import Json
from .calls import Call, Hint

COMPARED_BYTES_MAX = 2 << 20
"""The size of the changed arguments that one replay sends. A loop's later calls add little."""


class ChangedCalls:
    """The calls that other builds have recorded, and those that this code makes differently."""

    def __init__(self) -> None:
        #: The changed calls that the server has yet to be told about, and new ones to compare.
        self.unreported: list[Call] = []
        #: A call that has taken the result of a later one, because it was inserted before that.
        self.inserted: Call | None = None
        #: The IDs of the calls that other builds have recorded.
        self.of_other_builds: set[str] = set()
        self._recorded: set[tuple[str, str, str | None]] = set()
        self._open: dict[str, Json] = {}
        #: The changed calls by their recorded arguments.
        self._displaced: dict[tuple[str, str], Call] = {}
        #: The latest changed call of each step, until a new call of that step follows it.
        self._latest: dict[str, Call] = {}
        self._room = COMPARED_BYTES_MAX
        self._kept: set[Call] = set()
        #: The calls whose arguments are sent with their report.
        self._compared: set[Call] = set()

    def note(self, id: str, fields: Json) -> None:
        if build := fields.get("other_build"):
            self.of_other_builds.add(id)
            if "status" not in fields:
                self._open[id] = {**fields, "step": id}
            self._recorded.add((build, id.rpartition("-")[0], fields.get("fingerprint")))

    def accept(self, entry: Json, call: Call) -> bool:
        """Returns whether `call` may receive an entry that has another fingerprint."""
        hint = Hint.parse(entry.get("hint"))
        if not entry.get("may_differ") or (hint and hint.position != call.position):
            return False
        # These arguments belong to another entry, so calls were inserted, removed or reordered.
        if (entry["other_build"], call.stem, call.fingerprint) in self._recorded:
            return False
        self._displaced[call.stem, entry["fingerprint"]] = call
        self._latest[call.stem] = call
        self._kept.add(call)
        self._add(call)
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
        latest = self._latest.pop(call.stem, None)
        if latest and latest in self._compared:
            if latest not in self.unreported:
                self.unreported.append(latest)
            self._add(call)

    def _add(self, call: Call) -> None:
        self.unreported.append(call)
        if call.size <= self._room and "args" in call.step:
            self._room -= call.size
            self._compared.add(call)

    def next_report(self, calls_max: int) -> Json | None:
        """Returns a request with the next calls. The server compares those of the same step."""
        self.unreported.sort(key=lambda call: call.stem)
        calls = self.unreported[:calls_max]
        # Batches overlap, so that neighbors are always compared.
        del self.unreported[: calls_max - (len(self.unreported) > calls_max)]
        changed = [call.id for call in calls if call in self._kept]
        arguments = {call.id: call.step["args"] for call in calls if call in self._compared}
        return {"changed": changed, "arguments": arguments} if changed else None
