"""The effects of a simulated task's failed calls, which an identical call must not repeat."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

DECLARED = ""
"""Stands for a step's declared effect. No other effect has this name."""

BATCH_MIN = 10
"""The number of calls of one step from which the server treats them as independent."""

RECHECK_INTERVAL = timedelta(milliseconds=500)
"""How often an effect checks whether a cancelled call has ended."""

_ticks = itertools.count()


@dataclass(eq=False)
class Call:
    """A call of a step or of a child task."""

    target: str
    #: Its arguments and context.
    request: tuple[Any, Any]
    made_at: int
    #: When it ended with a side effect.
    sent_at: int | None = None
    #: When the code stopped waiting for it.
    cancelled_at: int | None = None
    has_ended: bool = False
    #: The effects behind its result, including those of a child task's calls.
    confirmed: list[SentEffect] = field(default_factory=list)
    #: The calls of its child task, and of that task's descendants.
    below: list[Call] = field(default_factory=list)

    def has_arguments_of(self, other: Call) -> bool:
        return (self.target, self.request[0]) == (other.target, other.request[0])

    def includes(self, other: Call) -> bool:
        return any(map(other.has_arguments_of, [self, *self.below]))

    def is_related(self, other: Call) -> bool:
        own, others = set(_values(self.request)), set(_values(other.request))
        return not own or not others or not own.isdisjoint(others)


@dataclass(eq=False)
class SentEffect:
    """An effect that has happened, or may have."""

    #: Its handler, name and request.
    identity: tuple[str, str, Any]
    key: str
    call: Call
    #: Whether it has a receipt, or a later effect may have reversed it.
    needs_decision: bool = False


class FailedEffects:
    def __init__(self, parent: tuple[FailedEffects, Call] | None = None) -> None:
        self._parent = parent
        #: When this task's code saw each failure.
        self._failed: dict[SentEffect, int] = {}
        self._counts: Counter[str] = Counter()
        self._sent: list[Call] = []
        #: The cancelled or abandoned calls that are running, and whether each delays all effects.
        self._cancelling: dict[Call, bool] = {}

    def begin(self, target: str, request: tuple[Any, Any]) -> Call:
        self._counts[target] += 1
        call = Call(target, request, next(_ticks))
        for _, above in list(self._path(call))[1:]:
            above.below.append(call)
        return call

    def of_child(self, kind: str, input: Any) -> FailedEffects:
        return FailedEffects((self, self.begin(kind, (input, None))))

    def discard(self, call: Call, delays_all: bool = False) -> None:
        """Notes that the code no longer waits for a call, which may have ended."""
        if call.cancelled_at:
            return
        call.cancelled_at = next(_ticks)
        if call.has_ended:
            self._list_confirmed(call, call.cancelled_at)
        else:
            self._cancelling[call] = delays_all

    def discard_in_parent(self, delays_all: bool) -> None:
        if self._parent:
            self._parent[0].discard(self._parent[1], delays_all)

    def has_made(self, target: str, args: Any) -> bool:
        """Returns whether this child task or a descendant has made a call."""
        return bool(self._parent and self._parent[1].includes(Call(target, (args, None), 0)))

    def must_wait(self, call: Call) -> bool:
        """Returns whether a cancelled call that this one may repeat is still running."""
        return any(
            (it.cancelled_at or 0) < own.made_at
            and (delays_all or it.has_arguments_of(own) or it.includes(call))
            for task, own in self._path(call)
            for it, delays_all in task._cancelling.items()
        )

    def end(self, call: Call, effects: list[SentEffect], has_succeeded: bool) -> None:
        """Records the end of a step."""
        call.confirmed = effects if has_succeeded else []
        self._end(call, bool(effects), [] if has_succeeded else effects, has_succeeded)

    def _end(self, call: Call, has_sent: bool, failed: list[SentEffect], has_result: bool) -> None:
        self._cancelling.pop(call, None)
        call.has_ended = True
        if has_sent:
            call.sent_at = call.cancelled_at or next(_ticks)
            self._sent.append(call)
            self._failed.update(dict.fromkeys(failed, call.sent_at))
            if call.cancelled_at or not has_result:
                self._list_confirmed(call, call.sent_at)

    def _list_confirmed(self, call: Call, at: int) -> None:
        self._failed.update(dict.fromkeys(call.confirmed, at))
        call.confirmed = []

    def pass_to_parent(self, has_completed: bool) -> None:
        if not self._parent:
            return
        for effect, failed_at in self._failed.items():
            now = Call(effect.call.target, effect.call.request, next(_ticks))
            effect.needs_decision |= self._may_be_reversed(effect, failed_at, now)
        parent, call = self._parent
        call.confirmed = [effect for it in self._sent for effect in it.confirmed]
        parent._end(call, bool(self._sent), list(self._failed), has_completed)

    def has_other_context(self, call: Call) -> bool:
        """Returns whether a declared effect has a call's arguments, but none its context."""
        seen = (it.identity for task, own in self._path(call) for it in task._seen_by(own))
        declared = [it[2] for it in seen if it[:2] == (call.target, DECLARED)]
        return call.request not in declared and any(it == call.request[0] for it, _ in declared)

    def take(self, call: Call, identity: tuple[str, str, Any]) -> SentEffect | None:
        """Removes and returns the oldest identical effect of the nearest task that has one."""
        path = list(self._path(call))
        for depth, (task, own) in enumerate(path):
            if found := next((it for it in task._seen_by(own) if it.identity == identity), None):
                failed_at = task._failed.pop(found)
                found.needs_decision |= any(
                    below._may_be_reversed(found, failed_at, it) for below, it in path[: depth + 1]
                )
                return found
        return None

    def _path(self, call: Call) -> Iterator[tuple[FailedEffects, Call]]:
        yield self, call
        if self._parent:
            yield from self._parent[0]._path(self._parent[1])

    def _seen_by(self, call: Call) -> Iterator[SentEffect]:
        return (effect for effect, at in self._failed.items() if at < call.made_at)

    def _may_be_reversed(self, effect: SentEffect, failed_at: int, own: Call) -> bool:
        is_batch = self._counts[own.target] > BATCH_MIN
        return any(
            failed_at < it.made_at < (it.sent_at or 0) < own.made_at
            and not (it.target == own.target and (is_batch or it.request == own.request))
            and it.is_related(effect.call)
            for it in self._sent
        )


def _values(value: Any) -> Iterator[str]:
    if isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _values(item)
    elif value is not None and not isinstance(value, bool):
        yield from re.findall("[^/?=&]+", str(value))
