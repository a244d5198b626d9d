"""When native timers started, so that a replay neither shortens nor restarts them.

A replay skips slow code and I/O, so it cannot tell a timer's start from its place in the journal.
The start is therefore stored in the hint of the next call, which costs no request and no step. A
timer without a stored start begins again at the end of the replay.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from .calls import Call, Hint

if TYPE_CHECKING:
    from .events import Timer

HINT_BYTES_MAX = 128
"""The server's limit."""

UNSTORED_SECONDS = 10.0
"""While a step runs, a start that no call has carried for this long gets a record of its own."""


class Key(NamedTuple):
    """Identifies an event in a replay."""

    position: str
    #: The number of entries that had been delivered when the code created it.
    seen: int
    #: The real Unix time of its creation.
    time_ms: int
    #: Negative for a thread.
    delay_ms: int

    def __str__(self) -> str:
        return f"{self.position}  {self.seen} {self.time_ms} {self.delay_ms}"

    @staticmethod
    def parse(text: str) -> Key:
        position, _, *numbers = text.split(" ")  # Earlier releases had a label.
        return Key(position, *map(int, numbers))


def starts_of(hint: Hint) -> Iterator[Key]:
    for text in hint.starts:
        key = Key.parse(text.replace(",", " "))
        yield key._replace(time_ms=key.time_ms + round(hint.time * 1000))


class Starts:
    def __init__(self) -> None:
        #: The pending timers whose starts are not stored, oldest first.
        self.unstored: dict[Timer, None] = {}

    def is_overdue(self, now_ms: int) -> bool:
        oldest = next(iter(self.unstored), None)
        return oldest is not None and now_ms - oldest.key.time_ms >= UNSTORED_SECONDS * 1000

    def attach(self, call: Call) -> None:
        """Adds as many starts as fit to the hint of a call that is about to be sent."""
        if not self.unstored or not (hint := Hint.parse(call.hint)):
            return
        while timer := next(iter(self.unstored), None):
            key = timer.key._replace(time_ms=timer.key.time_ms - round(hint.time * 1000))
            hint = hint._replace(starts=(*hint.starts, str(key).replace(" ", ",")))
            if len(text := str(hint)) > HINT_BYTES_MAX:
                return
            call.hint = text
            del self.unstored[timer]

    def take(self, limit: int) -> Iterator[tuple[int, list[str]]]:
        """Returns the unstored starts in groups of at most `limit`, each with the entries seen."""
        groups: defaultdict[int, list[str]] = defaultdict(list)
        for timer in self.unstored:
            groups[timer.key.seen].append(str(timer.key))
        self.unstored.clear()
        for seen, keys in groups.items():
            for first in range(0, len(keys), limit):
                yield seen, keys[first : first + limit]

    def restore(self, stored: Iterable[tuple[Timer, Key]], seen: int, now_ms: int) -> None:
        """Restores the stored start of each replayed timer, or else starts it now."""
        for timer, key in stored:
            self.unstored.pop(timer, None)
            timer.move_start(key.time_ms)
        for timer in self.unstored:
            timer.move_start(now_ms)
            timer.key = timer.key._replace(seen=seen)
