"""Passes each signal to the code exactly once.

The server gives a signal to the oldest open wait, which the code may have cancelled or abandoned by
then. Such a signal goes to the next wait instead. Every decision depends only on the journal and on
the code, so a replay repeats it.

Signals of different names are journaled when their waits are made, which may not be the order in
which they were sent. So a signal stays in the buffer while another wait has an older one coming.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import itertools
import weakref
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from ..types import Json
from .calls import Call, Hint
from .identity import token
from .tasks import FunctionTask, signal_given_away

if TYPE_CHECKING:
    from .execution import Execution


@dataclass(eq=False)
class _Wait:
    number: int
    #: Its latest call. All of them share one future.
    call: Call
    task: FunctionTask
    signal: _Signal | None = None


@dataclass(eq=False)
class _Signal:
    position: int
    entry: Json
    #: The call for which the server accepted it.
    call: Call
    #: The wait of that call, which gets no other entry.
    wait: _Wait | None

    @property
    def sent_at(self) -> int | None:
        return self.entry.get("signal_at_ms")

    def suits(self, wait: _Wait) -> bool:
        """Whether a wait allows every sender that this signal may have come from."""
        accepted, allowed = _senders(self.call), _senders(wait.call)
        return accepted == allowed or (bool(accepted) and accepted <= allowed)


class Offer(NamedTuple):
    signal: _Signal
    wait: _Wait
    #: The finished task that gives it up.
    holder: FunctionTask | None = None


@dataclass(eq=False)
class _Receipt:
    signals: Signals
    signal: _Signal
    wait: _Wait
    value: Any
    #: The point at which the task received it. `None` if it has received several.
    moment: object

    def task_ended(self, task: FunctionTask) -> None:
        if self.moment != self.signals.moment or task.cancelled() or _has_failed(task):
            return
        result = asyncio.Task.result(task)
        task.can_be_abandoned |= self.is_result_of(task)
        # A task that returns nothing of the signal has put it to use itself.
        if self.is_result_of(task) or not (result is None or isinstance(result, bool)):
            self.signals.unread.setdefault(self.signal.call.topic, {})[task] = self

    def task_read(self, task: FunctionTask) -> None:
        if task not in self.signals.unread.get(self.signal.call.topic, ()):
            return
        _discard(self.signals.unread, self.signal.call.topic, task)
        if isinstance(reader := asyncio.current_task(), FunctionTask):
            self.signals.hand_to(reader, self.signal, self.wait, self.value)

    def task_raced(self, task: FunctionTask) -> None:
        """Takes the signal back, so that it cannot beat an older one that the race waits for."""
        is_unread = task in self.signals.unread.get(self.signal.call.topic, ())
        if is_unread and self.is_result_of(task):
            self.signals.take_from(task, self.signal)

    def task_chosen(self, task: FunctionTask) -> None:
        """Exchanges the signal for an older one that the code has not received either."""
        signals, name = self.signals, self.signal.call.topic
        if task not in signals.unread.get(name, ()) or not self.is_result_of(task):
            return
        older = signals.take_older(self.signal, self.wait)
        if older:
            signals.take_from(task, self.signal)
            task.resolve(functools.partial(self.wait.call.result, older.entry))

    def is_result_of(self, task: FunctionTask) -> bool:
        return task.is_bare or (self.value is not None and asyncio.Task.result(task) is self.value)


class Signals:
    """Its tables are keyed by topic, which stands for a signal's name and key."""

    def __init__(self, code: Execution) -> None:
        self._code = code
        self._numbers = itertools.count()
        self._waits: dict[str, dict[asyncio.Future[Json], _Wait]] = {}
        self._buffered: dict[str, dict[_Signal, None]] = {}
        #: The tasks that ended with a signal, and whose results the code has not read.
        self.unread: dict[str, dict[FunctionTask, _Receipt]] = {}
        #: When the signals of undelivered entries were sent, by the positions of their calls.
        self._coming: dict[str, int] = {}
        self._handed = 0
        #: True once the signals belong to the function's continuation.
        self.is_passed_on = False

    def detach(self) -> None:
        """Stops keeping the finished function alive."""
        self._code = weakref.proxy(self._code)

    @property
    def moment(self) -> object:
        return self._code.seen, self._code.events_seen, self._handed

    def unreceived(self) -> list[str]:
        """Returns the calls whose signals the code has not received, oldest first."""
        signals = [signal for named in self._buffered.values() for signal in named]
        for receipts in self.unread.values():
            signals += (
                it.signal for task, it in receipts.items() if task.is_abandoned(self._code.main)
            )
        signals.sort(key=lambda it: (it.sent_at or 0, it.position))
        return [signal.entry["step"] for signal in signals]

    def pass_on(self) -> list[str]:
        """Returns `unreceived`, and withholds those and all later signals from the code."""
        self.is_passed_on = True
        return self.unreceived()

    async def receive(self, call: Call, task: FunctionTask) -> Any:
        """Waits for the result of a call that has been made."""
        wait = _Wait(next(self._numbers), call, task)
        self._waits.setdefault(call.topic, {})[call.entry] = wait
        try:
            entry = await call.entry
        except asyncio.CancelledError:
            if wait.signal:  # It arrived in the turn in which the task was cancelled.
                self._buffer(wait.signal)
            elif wait.call is not call:
                self._code.cancel(wait.call)
            raise
        finally:
            _discard(self._waits, call.topic, call.entry)
        value = call.result(entry)
        if wait.signal:
            self.hand_to(task, wait.signal, wait, value)
        return value

    def hand_to(self, task: FunctionTask, signal: _Signal, wait: _Wait, value: Any) -> None:
        task.receipt = _Receipt(self, signal, wait, value, None if task.receipt else self.moment)

    def expect(self, entry: Json) -> None:
        """Notes an entry that has been received but not delivered."""
        if "signal_at_ms" in entry and (hint := Hint.parse(entry.get("hint"))):
            self._coming[hint.position] = entry["signal_at_ms"]

    def settle(self, call: Call, entry: Json) -> None:
        """Handles the entry of a wait's call."""
        own = self._waits.get(call.topic, {}).get(call.entry)
        self._coming.pop(call.position, None)
        if own and (own.call is not call or call.entry.done()):
            own = None
        if entry["status"] == "succeeded":
            self._buffer(_Signal(self._code.seen, entry, call, own))
        elif own:
            call.entry.set_result(entry)

    def offers(self) -> list[Offer]:
        """Returns the signals that a wait could receive, oldest first. The code must be idle."""
        if self.is_passed_on or not self._waits or not (self._buffered or self.unread):
            return []
        names = (self._waits.keys() & self._buffered) | (self._waits.keys() & self.unread)
        offers = [offer for name in names for offer in self._offers(name)]
        is_dated = all(offer.signal.sent_at is not None for offer in offers)
        return sorted(offers, key=lambda it: (is_dated and it.signal.sent_at, it.signal.position))

    def competing_calls(self, offers: list[Offer]) -> list[Call]:
        """Returns the calls for which the server may have a signal older than the first offer."""
        if offers[0].signal.sent_at is None:
            return []
        served = {offer.wait for offer in offers}
        waits = (wait for named in self._waits.values() for wait in named.values())
        return [wait.call for wait in waits if wait not in served and not wait.call.entry.done()]

    def is_overtaken(self, offer: Offer, competing: list[Call]) -> bool:
        sent_at = offer.signal.sent_at or 0
        return any(self._coming.get(call.position, sent_at) < sent_at for call in competing)

    def accept(self, offer: Offer) -> None:
        signal, wait, holder = offer
        if holder:
            self.take_from(holder, signal)
        self._give(signal, wait)
        self._consume(signal)

    def _consume(self, signal: _Signal) -> None:
        """Takes a signal from the buffer. If its own wait is still open, that needs a new call."""
        _discard(self._buffered, signal.call.topic, signal)
        own, signal.wait = signal.wait, None
        if own and not own.call.entry.done():
            own.call = self._repeat(own.call)
            self._code.submit(own.call)

    def _offers(self, name: str) -> list[Offer]:
        offers: list[Offer] = []
        for signal in self._buffered.get(name, ()):
            if (own := signal.wait) and not own.call.entry.done():
                offers.append(Offer(signal, self._rival(signal, own, own.task) or own))
            else:
                offers += (Offer(signal, wait) for wait in self._suitable(signal)[:1])
        for task, receipt in self.unread.get(name, {}).items():
            if wait := self._rival(receipt.signal, receipt.wait, task):
                offers.append(Offer(receipt.signal, wait, task))
        return offers

    def _suitable(self, signal: _Signal) -> list[_Wait]:
        waits = self._waits.get(signal.call.topic, {}).values()
        suitable = (it for it in waits if not it.call.entry.done() and signal.suits(it))
        return sorted(suitable, key=lambda it: _rank(it.task))

    def _rival(self, signal: _Signal, own: _Wait, task: FunctionTask) -> _Wait | None:
        """Returns the oldest live wait for which the code has abandoned a task."""
        if not task.is_abandoned(self._code.main):
            return None
        for wait in self._suitable(signal):
            later = wait.task if wait.number > own.number else None
            if (
                wait is not own
                and _rank(wait.task) < _rank(task, later)
                and task.is_abandoned(later)
            ):
                return wait
        return None

    def _buffer(self, signal: _Signal) -> None:
        self._buffered.setdefault(signal.call.topic, {})[signal] = None

    def _give(self, signal: _Signal, wait: _Wait) -> None:
        self._handed += 1
        self._code.expect_activity()
        wait.signal = signal
        wait.call.entry.set_result(signal.entry)
        self._code.cancel(wait.call)

    def take_from(self, task: FunctionTask, signal: _Signal) -> None:
        """Returns the signal of a finished task to the buffer."""
        name = signal.call.topic
        self._buffer(signal)
        receipt = self.unread[name][task]
        _discard(self.unread, name, task)
        call = receipt.wait.call if receipt.is_result_of(task) else None
        task.receipt, task.restart = None, functools.partial(self._restart, call)

    def take_older(self, than: _Signal, wait: _Wait) -> _Signal | None:
        """Consumes the oldest signal that is buffered or held by an abandoned task."""
        name = than.call.topic
        holders: dict[_Signal, FunctionTask | None] = dict.fromkeys(self._buffered.get(name, ()))
        for task, receipt in self.unread.get(name, {}).items():
            if task.is_abandoned(self._code.main):
                holders[receipt.signal] = task
        older = (it for it in holders if it.position < than.position)
        signal = min(
            (it for it in older if it.suits(wait)), key=lambda it: it.position, default=None
        )
        if signal:
            if holder := holders[signal]:
                self.take_from(holder, signal)
            self._consume(signal)
        return signal

    def _restart(self, call: Call | None) -> asyncio.Future[Any]:
        if call is None:
            raise signal_given_away()
        return self._code.loop.create_task(self._code.perform(self._repeat(call)))

    def _repeat(self, call: Call) -> Call:
        repeated = copy.copy(call)
        repeated.id, repeated.is_cancelled = self._code.ids.next(*call.path), False
        repeated.position = token(call.position, "again")
        return repeated


def _rank(task: FunctionTask, rival: FunctionTask | None = None) -> int:
    """Orders tasks by their claim to a signal. Abandoned code still runs, unlike a bare wait."""
    return 1 + task.is_bare if task.is_abandoned(rival) else 0


def _has_failed(task: FunctionTask) -> bool:
    """Does not mark the exception as retrieved."""
    return getattr(task, "_exception", None) is not None


def _senders(call: Call) -> set[str]:
    return set(call.step["with"].get("by", ()))


def _discard(table: dict[str, dict[Any, Any]], name: str, key: object) -> None:
    if items := table.get(name):
        items.pop(key, None)
        if not items:
            del table[name]
