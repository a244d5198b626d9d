"""Finds the calls that the code has stopped waiting for, before a later one can repeat them.

A task keeps running after `asyncio.wait` has timed out, and behind `asyncio.shield`. If the code
makes its call again, both would send their effects. The server prevents that once it knows that
the first is abandoned. Code may still come back to a task, so it is reported as late as possible.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from .calls import Call
from .tasks import FunctionTask


@dataclass(eq=False)
class _Contender:
    """A call that is pending, or has settled while nothing waited for it."""

    call: Call
    has_settled: bool = False
    #: In the latter case, the task that has its result.
    unread: FunctionTask | None = None

    @property
    def is_pending(self) -> bool:
        return not self.has_settled and not self.call.is_cancelled

    def is_lost(self, own: Collection[FunctionTask] = (), *, ever: bool = False) -> bool:
        """A task that has lost still receives its `own` results. With `ever`, a lost race counts
        even if the code waits again, as a hedged request does for both of its calls."""
        if not self.is_pending:
            return self.unread is not None and not self.unread.was_read and self.unread not in own
        others = (it for it in _tasks_of(self.call) if it not in own)
        return any(it.is_unawaited() or (ever and it.has_lost_race) for it in others)

    def settle(self) -> None:
        if self.is_pending:
            self.unread = next((it for it in _tasks_of(self.call) if it.is_unawaited()), None)
        self.has_settled = True


@dataclass
class _Group:
    """Calls that overlap in time and have something in common."""

    last: _Contender
    pending: int = 0
    #: Whether the code has awaited two at once. It then means each of them.
    is_pool: bool = False

    def add(self, new: _Contender, own: Collection[FunctionTask]) -> _Contender | None:
        """Returns the previous call, if any."""
        last, self.last, self.pending = self.last, new, self.pending + 1
        if last is new:
            return None
        self.is_pool = self.is_pool or (last.is_pending and not last.is_lost(own, ever=True))
        return last


class AbandonedCalls:
    def __init__(self) -> None:
        self._pending: dict[Call, _Contender] = {}
        self._identical: dict[str, _Group] = {}
        self._same_target: dict[str, _Group] = {}
        #: The unreported calls outside pools.
        self._steps: dict[_Contender, None] = {}
        self._tasks: dict[_Contender, None] = {}
        #: The earlier calls whose effects a new one may repeat, and whether each is identical.
        self._repeated: dict[Call, dict[_Contender, bool]] = {}

    def add(self, call: Call) -> None:
        if not call.may_have_effects or call.step.get("uses") == "input":
            return
        new, own = _Contender(call), _tasks_of(call)
        twins = self._identical.setdefault(call.fingerprint, _Group(new))
        siblings = self._same_target.setdefault(call.name, _Group(new))
        twin, sibling = twins.add(new, own), siblings.add(new, own)
        if siblings.is_pool and sibling and sibling.is_pending and not sibling.is_lost(own):
            self._forget(sibling)
        # Any task may make the call of a step.
        related = [*self._tasks, *self._steps] if _is_task(call) else self._tasks
        losers = {it: False for it in related if it.is_lost(own)}
        if twin and not twins.is_pool and twin.is_lost(own, ever=True):
            losers[twin] = True
        if losers:
            self._repeated[call] = losers
        self._pending[call] = new
        if not siblings.is_pool:
            (self._tasks if _is_task(call) else self._steps)[new] = None

    def remove(self, call: Call) -> None:
        """Call it before the code receives the result of a call."""
        if not (settled := self._pending.pop(call, None)):
            return
        settled.settle()
        self._repeated.pop(call, None)
        if not settled.unread:
            self._forget(settled)
        twins, siblings = self._identical[call.fingerprint], self._same_target[call.name]
        twins.pending, siblings.pending = twins.pending - 1, siblings.pending - 1
        if not twins.pending and (twins.is_pool or not twins.last.unread):
            del self._identical[call.fingerprint]
        if not siblings.pending:
            del self._same_target[call.name]

    def may_repeat(self, call: Call) -> bool:
        """Whether `take_before` must be called before a call is sent."""
        return call in self._repeated

    def take_before(self, call: Call) -> list[str]:
        """Returns the IDs to report before a new call, and sets its `overtakes`."""
        abandoned, overtaken = [], []
        for loser, is_identical in self._repeated.pop(call, {}).items():
            if not is_identical and not loser.is_lost():
                continue
            if loser.is_pending and not is_identical and not _is_task(call):
                overtaken.append(loser.call.id)
            else:
                abandoned.append(loser.call.id)
                self._forget(loser)
        call.overtakes = overtaken
        return abandoned

    def take_all(self) -> list[str]:
        """Forgets all calls. Returns the IDs of the losers that the code has not read."""
        contenders = {*self._pending.values(), *self._steps, *self._tasks}
        self._identical.clear()
        self._same_target.clear()
        for table in (self._pending, self._steps, self._tasks, self._repeated):
            table.clear()
        return sorted(it.call.id for it in contenders if it.is_lost())

    def _forget(self, contender: _Contender) -> None:
        self._steps.pop(contender, None)
        self._tasks.pop(contender, None)


def _is_task(call: Call) -> bool:
    return call.step.get("uses") == "task"


def _tasks_of(call: Call) -> list[FunctionTask]:
    return call.task.with_creators() if isinstance(call.task, FunctionTask) else []
