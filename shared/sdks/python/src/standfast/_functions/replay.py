"""What earlier attempts recorded, and which of the code's calls each record belongs to.

The order in which parallel branches make their calls can differ in a replay, for example if they
share a lock with other tasks or are started from a set. So a record goes to the call with its
fingerprint that has the most captured values in common with it, and then to the same branch.
"""

from __future__ import annotations

import bisect
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from ..types import Json
from .calls import Call, Hint
from .changes import ChangedCalls
from .clock import Run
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


class Replay:
    def __init__(self) -> None:
        #: The records that no call has been matched to.
        self.records: dict[str, Record] = {}
        #: The open `timer` calls of native timers that have not been matched.
        self.timers: dict[str, Key | None] = {}
        self.ids: set[str] = set()
        self.milestones: deque[Milestone] = deque()
        #: The Unix time of each event, by the entries and events that came before it.
        self.event_times: dict[tuple[int, int], float] = {}
        #: The keys of the timers whose starts are stored.
        self.timer_starts: list[Key] = []
        #: The furthest point that the code is known to have reached, if the journal tells.
        self.frontier: tuple[int, int] | None = None
        #: The most entries that the code had seen when it set a timer that became a call.
        self.last_timer = -1
        #: The calls that have no record yet, in the order in which the code made them.
        self.unmatched: dict[Call, None] = {}
        #: A record that went to the wrong closure.
        self.swapped: str | None = None
        self.changes = ChangedCalls()
        self._positions: set[str] = set()
        self._times: list[tuple[int, float]] = []
        #: The clock readings that have yet to be repeated, latest first, by the entries seen.
        self._readings: dict[int, list[Run]] = {}
        self._by_id: dict[str, Call] = {}
        self._by_position: dict[str, Call] = {}
        self._by_token: defaultdict[tuple[str, ...], dict[Call, None]] = defaultdict(dict)
        #: The records that went to a closure with other captured values, by the recorded ones.
        self._displaced: dict[tuple[str, ...], str] = {}

    def load(self, entries: Iterable[Json], open: Mapping[str, Json], delivered: int) -> None:
        milestones: list[Milestone] = []
        for id, fields in (*((entry["step"], entry) for entry in entries), *open.items()):
            self.ids.add(id)
            if (kind := own_kind(id)) == "events":
                output = fields["output"]
                for number, text in output["events"]:
                    milestones.append(Milestone(output["seen"], number, self._key(text)))
                for event, time_ms in zip(output["events"], output.get("times", ()), strict=False):
                    self.event_times[output["seen"], event[0]] = time_ms / 1000
                self.timer_starts += map(Key.parse, output.get("starts", ()))
                for run in output.get("clock", ()):
                    self._readings.setdefault(output["seen"], []).append(list(run))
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
                    milestones.append(Milestone(hint.seen, hint.events_seen, record))
                    self._times.append((hint.seen, hint.time))
                    self._positions.add(hint.position)
                    self.timer_starts += starts_of(hint)
        self._times += ((key.seen, key.time_ms / 1000) for key in self.timer_starts)
        self._times.sort()
        for runs in self._readings.values():
            runs.sort(reverse=True)
        milestones.sort(key=lambda it: (it.seen, it.events_seen, isinstance(it.subject, Key)))
        self.milestones.extend(milestones)
        points = [(seen, number + isinstance(it, Key)) for seen, number, it in milestones[-1:]]
        if points or delivered or self.last_timer >= 0:
            self.frontier = max([*points, (max(delivered, self.last_timer), 0)])

    def _key(self, text: str) -> Key:
        key = Key.parse(text)
        self._times.append((key.seen, key.time_ms / 1000))
        return key

    def time_at(self, seen: int) -> float | None:
        """Returns the Unix time at which the code had seen that many entries, or a later one."""
        index = bisect.bisect_left(self._times, (seen, 0))
        return self._times[index][1] if index < len(self._times) else None

    def next_reading(self, seen: int) -> int | None:
        """Returns the next recorded clock reading at that point, as a Unix time in microseconds."""
        if not (runs := self._readings.get(seen)):
            return None
        micros, count = runs.pop()
        if count > 1:
            runs.append([micros + 1, count - 1])
        return micros

    def add(self, call: Call) -> None:
        self.unmatched[call], self._by_id[call.id] = None, call
        if call.position:
            self._by_position[call.position] = call
            for key in _keys(call.stem, call.fingerprint, call.tokens):
                self._by_token[key][call] = None

    def remove(self, call: Call) -> None:
        del self.unmatched[call]
        self._by_id.pop(call.id, None)
        if call.position:
            self._by_position.pop(call.position, None)
            for key in _keys(call.stem, call.fingerprint, call.tokens):
                self._by_token[key].pop(call, None)
                if not self._by_token[key]:
                    del self._by_token[key]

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
        """Returns the best call with the record's fingerprint, or the one with its ID."""
        if not (record.fingerprint and record.hint and record.hint.position):
            return self._by_id.get(record.id)
        tokens = record.hint.tokens
        own = self._by_position.get(record.hint.position)
        candidates = [own] if own and own.fingerprint == record.fingerprint else []
        if not candidates or candidates[0].tokens != tokens:
            groups = (self._by_token.get(k) for k in _keys(record.stem, record.fingerprint, tokens))
            candidates += (next(iter(group)) for group in groups if group)
        return max(candidates, key=lambda call: len({*call.tokens} & {*tokens}), default=None)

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
        for recorded, own in zip(record.hint.captures, call.captures, strict=True):
            if recorded and recorded != own:
                self._check_swap(call, own)
                self._displaced[(record.stem, *recorded)] = record.id

    def check_swap(self, call: Call) -> None:
        """Notices a closure whose result has gone to an earlier one.

        That closure's captured values differed from its record's, which a deployment may cause.
        Only when the recorded values turn up again is it clear that the order has changed.
        """
        if self._displaced:
            for tokens in call.captures:
                self._check_swap(call, tokens)

    def _check_swap(self, call: Call, tokens: tuple[str, ...]) -> None:
        self.swapped = self.swapped or self._displaced.get((call.stem, *tokens))


def _keys(stem: str, fingerprint: str, tokens: tuple[str, ...]) -> Iterable[tuple[str, ...]]:
    """Returns the groups of similar calls, from the most specific one."""
    groups = dict.fromkeys([tokens, *((token,) for token in tokens), ()])
    return [(stem, fingerprint, *group) for group in groups]
