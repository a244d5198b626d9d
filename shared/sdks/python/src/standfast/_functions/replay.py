"""What earlier attempts recorded, and which of the code's calls each record belongs to.

The order in which parallel branches make their calls can differ in a replay, for example if they
share a lock with other tasks or are started from a set. So a record goes to the call with its name
and arguments that has its place in the same branch. A closure's captured values stand in for its
arguments where they repeat exactly.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from .._own_data.captures import Captures
from ..types import Json
from .calls import Call, Hint
from .changes import ChangedCalls
from .events import own_kind
from .starts import Key, starts_of


class Record(NamedTuple):
    id: str
    #: `None` matches any arguments.
    fingerprint: str | None
    hint: Hint | None

    @staticmethod
    def of(id: str, fields: Json) -> Record:
        return Record(id, fields.get("fingerprint"), Hint.parse(fields.get("hint")))

    @property
    def stem(self) -> str:
        return self.id.rpartition("-")[0]


class Milestone(NamedTuple):
    """Something that happened between two entries: the code made a call, or an event fired."""

    seen: int
    events_seen: int
    subject: Record | Key
    #: The call that has recorded it.
    id: str


class Replay:
    def __init__(self) -> None:
        #: The records that no call has been matched to.
        self.records: dict[str, Record] = {}
        #: The open `timer` calls of native timers that have not been matched.
        self.timers: dict[str, Key | None] = {}
        self.ids: set[str] = set()
        self.milestones: deque[Milestone] = deque()
        #: The keys of the timers whose starts are stored.
        self.timer_starts: list[Key] = []
        #: Those, and the keys of the events that have fired.
        self.timer_keys: list[Key] = []
        #: The furthest point that the code is known to have reached, if the journal tells.
        self.frontier: tuple[int, int] | None = None
        #: The most entries that the code had seen when it set a timer that became a call.
        self.last_timer = -1
        #: The calls that have no record yet, in the order in which the code made them.
        self.unmatched: dict[Call, None] = {}
        #: A record that went to the wrong closure.
        self.swapped: str | None = None
        self.changes = ChangedCalls()
        #: Whether the journal has changes that steps have made to the task's own data.
        self.has_changes = False
        self._positions: set[str] = set()
        self._by_id: dict[str, Call] = {}
        self._by_position: dict[str, Call] = {}
        self._by_request: defaultdict[tuple[object, ...], dict[Call, None]] = defaultdict(dict)
        #: The records that went to a closure with other captured values, by the recorded ones.
        self._displaced: dict[tuple[str, object], str] = {}

    def load(self, entries: Iterable[Json], open: Mapping[str, Json], delivered: int) -> None:
        milestones: list[Milestone] = []
        for id, fields in (*((entry["step"], entry) for entry in entries), *open.items()):
            self.ids.add(id)
            if (kind := own_kind(id)) == "events":
                output = fields["output"]
                for number, text in output["events"]:
                    self.timer_keys.append(fired := Key.parse(text))
                    milestones.append(Milestone(output["seen"], number, fired, id))
                self.timer_starts += map(Key.parse, output.get("starts", ()))
            elif kind == "timer":
                key = Key.parse(fields["hint"]) if fields.get("hint") else None
                self.last_timer = max(self.last_timer, key.seen if key else -1)
                self.timer_starts += [key] if key else []
                if id in open:
                    self.timers[id] = key
            else:
                record = self.records[id] = Record.of(id, fields)
                self.changes.note(id, fields)
                if hint := record.hint:
                    milestones.append(Milestone(hint.seen, hint.events_seen, record, id))
                    self._positions.add(hint.position)
                    self.timer_starts += starts_of(hint)
        self.timer_keys += self.timer_starts
        milestones.sort(key=lambda it: (it.seen, it.events_seen, isinstance(it.subject, Key)))
        self.milestones.extend(milestones)
        points = [(seen, number + isinstance(it, Key)) for seen, number, it, _ in milestones[-1:]]
        if points or delivered or self.last_timer >= 0:
            self.frontier = max([*points, (max(delivered, self.last_timer), 0)])

    def add(self, call: Call) -> None:
        self.unmatched[call], self._by_id[call.id] = None, call
        if call.position:
            self._by_position[call.position] = call
            for key in _requests(call.stem, call.fingerprint, call.captures):
                self._by_request[key][call] = None

    def remove(self, call: Call) -> None:
        del self.unmatched[call]
        self._by_id.pop(call.id, None)
        if call.position:
            self._by_position.pop(call.position, None)
            for key in _requests(call.stem, call.fingerprint, call.captures):
                del self._by_request[key][call]
                if not self._by_request[key]:
                    del self._by_request[key]

    def was_made(self, record: Record) -> bool:
        if record.id not in self.records:
            return True
        position = record.hint and record.hint.position
        return position in self._by_position if position else record.id in self._by_id

    def may_have_record(self, call: Call) -> bool:
        """Whether an earlier attempt may have sent an unmatched call."""
        if (own := self.records.get(call.id)) and not own.hint:
            return True
        return call.position in self._positions or any(
            record.stem == call.stem
            and not (record.hint and record.hint.seen > call.seen)
            and not self.was_made(record)
            for record in self.records.values()
        )

    def find(self, record: Record) -> Call | None:
        """Returns the call that a record belongs to, or without a hint, the one with its ID."""
        if not (record.fingerprint and record.hint and record.hint.position):
            return self._by_id.get(record.id)
        in_place = self._by_position.get(record.hint.position), self._by_id.get(record.id)
        for key in _requests(record.stem, record.fingerprint, record.hint.captures):
            if calls := self._by_request.get(key):
                return next((it for it in in_place if it in calls), next(iter(calls)))
        return None

    def find_changed(self, record: Record) -> Call | None:
        """Returns the call that seems to have replaced a recorded one."""
        if not record.hint or not record.hint.position:
            return None
        similar = (c for c in self.unmatched if c.stem == record.stem and not c.is_cancelled)
        return self._by_position.get(record.hint.position) or next(similar, None)

    def match(self, record: Record, call: Call) -> None:
        self.remove(call)
        self.records.pop(record.id, None)
        if not record.hint or not record.fingerprint:
            return
        own, recorded = self._captured(call.captures), self._captured(record.hint.captures)
        for other in own - recorded:
            self.swapped = self.swapped or self._displaced.get((call.stem, other))
        self._displaced.update(((record.stem, it), record.id) for it in recorded - own)

    def check_swap(self, call: Call) -> None:
        """Notices a closure whose result has gone to an earlier one.

        That closure's captured values differed from its record's, which a deployment may cause.
        Only when the recorded values turn up again is it clear that the order has changed.
        """
        for value in self._captured(call.captures) if self._displaced else ():
            self.swapped = self.swapped or self._displaced.get((call.stem, value))

    def _captured(self, captures: Captures) -> set[object]:
        """A variable that parallel steps change lags in a replay, so it proves nothing alone."""
        return {*filter(None, captures), *(() if self.has_changes else captures.constants)}


def _requests(stem: str, fingerprint: str, captures: Captures) -> Iterable[tuple[object, ...]]:
    """Returns the identity of a call with its captured values, and without them."""
    return (stem, fingerprint, captures.constants or captures.others), (stem, fingerprint)
