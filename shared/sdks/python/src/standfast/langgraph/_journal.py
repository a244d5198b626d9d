"""Finds the recorded step of a call, whatever the timing of the framework's threads.

A call's hint names the step that it belongs to, its place there, and digests of its request and
name. A call of the task itself has the seed of its random values in place of that step.
"""

from __future__ import annotations

import asyncio
import bisect
import secrets
import weakref
from collections import Counter, defaultdict, deque
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Any

from .._agents.contexts import Body, with_changes
from .._agents.failures import restored
from .._agents.runs import FRAMEWORK, _BodyHandler, inline
from .._codec.markers import unmark
from .._functions.calls import Call
from .._functions.clock import unrecorded
from .._functions.context import execution_for, make, scopes
from .._functions.execution import Execution
from .._functions.identity import token
from .._functions.replay import Record
from .._functions.tasks import OwnFuture
from .._functions.waits import Wait
from .._own_data.captures import Captures
from .._transport.loops import settle
from .._worker.state import Returned
from ..errors import CallError, LimitReached, Permanent
from ..types import Json
from ._clocks import note_result
from ._extras import from_output, split_extras, to_output
from ._restarts import PastCall, note_effect, recall
from ._runs import recordings
from ._scopes import active, later, stop

CLAIM_SECONDS = 0.5
"""How long a changed request waits for a parallel call to claim the record that it would take."""

_OF_TASK = "~"
"""The label of a call that no graph, node or tool has made."""

_journals: weakref.WeakKeyDictionary[Execution, Journal] = weakref.WeakKeyDictionary()


@dataclass
class Slot:
    """The ID and the hint of a call."""

    id: str
    owner: str
    captures: Captures

    async def make(self, call: Call) -> Any:
        call.id, call.captures = self.id, self.captures
        call.label = f"@{self.owner}" if self.owner else _OF_TASK
        return await Journal.current().make(call)

    async def step(self, call: Call, body: Body) -> Any:
        waits, call.depth = execution_for(call.name).waits, len(list(recordings()))

        async def attempt(args: Any) -> Any:
            waits.forget(call)
            try:
                return to_output(await body(args))
            except Exception as error:
                is_held = isinstance(error, (LimitReached, Permanent)) or "effect" in call.step
                if call.depth and not (is_held or call.is_cancelled):
                    waits.add(call, Wait.RETRY)
                raise

        call.closure = _BodyHandler(attempt, call.name)
        try:
            return await self.make(call)
        finally:
            waits.forget(call)


class Journal:
    """The adapter's calls that earlier attempts have recorded."""

    def __init__(self, execution: Execution) -> None:
        self.entries = {entry["step"]: entry for entry in execution.entries}
        #: The checkpoint IDs of each run that has been saved.
        self.checkpoint_ids: dict[str, list[str]] = {}
        for id, entry in self.entries.items():
            if "thread.save-" in id and (output := unmark(entry.get("output"))[0]):
                self.checkpoint_ids |= output if isinstance(output, dict) else {}
        #: The tasks that have sent the effects whose receipts this task has.
        self.senders: set[str] = set()
        self._children: defaultdict[str, list[Record]] = defaultdict(list)
        self._unclaimed: defaultdict[str, deque[tuple[str, str]]] = defaultdict(deque)
        self._owners: dict[str, str] = {}
        self._occurrences: Counter[str] = Counter()
        # A rewind and the test kit use a task's ID again.
        with unrecorded():
            self._task = f"{execution.attempt.claim['task']}#{secrets.token_hex(4)}"
        #: The steps that have changed the run's context, and those around them.
        self._changers: set[str] = set()
        self._positions = {id: at for at, id in enumerate(self.entries, execution.seen)}
        #: The positions at which the task's own code has made calls, in ascending order.
        self._task_calls: list[int] = []
        for record in sorted(execution.replay.records.values(), key=_order):
            hint = record.hint
            if hint and not hint.label.startswith("@"):
                self._task_calls.append(hint.seen)
            if hint and hint.label.startswith(("@", _OF_TASK)) and all(hint.captures):
                (request, _), (place,) = hint.captures
                owner = self._owners[record.id] = hint.label.partition("@")[2]
                for name in {owner, owner.partition("/")[0]}:
                    self._children[name].append(record)
                self._unclaimed[place].append((request, record.id))

    @staticmethod
    def current() -> Journal:
        execution = execution_for("invoke")
        return _journals.get(execution) or _journals.setdefault(execution, Journal(execution))

    async def slot(self, name: str, place: str = "", request: str = "") -> Slot:
        """Calls with one name and place take their records by `request`, or else in order."""
        execution, scope, path = execution_for(name), active.get(), (*scopes.get(), name)
        owner, outer = (scope.owner, scope.place) if scope else ("", "")
        place = token(owner, outer, place, *path)
        request, records = token(place, request), self._unclaimed.get(place, deque())
        found = next((it for it in records if it[0] == request), None)
        if records and not found and scope:
            pause = execution.loop.create_future()  # An `OwnFuture` would allow a suspension.
            later(execution, CLAIM_SECONDS, lambda: settle(pause, None))
            await pause
        if found := found or next(iter(records), None):
            records.remove(found)
            execution.ids.next(*path)
        id = found[1] if found else execution.unused_id(path)
        self._owners[id] = owner
        return Slot(id, owner, Captures((request, token(name)), (place,)))

    async def make(self, call: Call) -> Any:
        try:
            stored = from_output(await make(call))
        finally:
            note_result(execution_for(call.name).clock.micros)
        changes = unmark(stored)[1].get("changes", {})
        if changes.keys() & {"log", "shared"} or changes.get("set"):
            self._changers.update(self._lineage(call.id))
        if sender := split_extras(stored)[1].get("sender"):
            self.senders.add(sender)
            note_effect()
        return stored

    def events(self, id: str) -> list[Json]:
        """Returns what a finished node or tool has sent to streams and stores."""
        return list(split_extras(from_output(self.entries[id].get("output")))[1].get("events", ()))

    def has_task_call(self, start: int, id: str) -> bool:
        """Whether the task's own code made a call between a position and the entry of `id`."""
        calls, end = self._task_calls, self._positions.get(id, -1)
        return bisect.bisect_left(calls, start) < bisect.bisect_right(calls, end)

    def has_unmade_call(self, execution: Execution, owner: str) -> bool:
        """Thread-safe."""
        return any(owner in self._lineage(id) for id in list(execution.replay.records))

    def describe(self, past: PastCall, id: str) -> None:
        """Adds a step to the history of a node, which other tasks may read."""
        step, *callers = (f"{it} of task {self._task}" for it in self._lineage(id))
        past.steps.append(step)
        past.callers += callers
        past.has_changed_context |= id in self._changers

    def _lineage(self, id: str) -> Iterator[str]:
        while id:
            yield id
            id = self._owners.get(id, "").partition("/")[0]

    def occurrence(self, slot: Slot) -> str:
        """Names the owner of calls that precede the record of `slot`, whose ID may yet change."""
        (place,) = slot.captures.others
        self._occurrences[place] += 1
        return f"{slot.owner}/{token(place, str(self._occurrences[place]))}"

    async def skip(self, owner: str, context: Any, code: Any, spared: set[str]) -> None:
        """Replays the calls of a finished node or tool without its code."""
        records = list(self._below(owner, spared))
        outcomes = await asyncio.gather(*(self._skip(it, context, code) for it in records))
        results = {split_extras(it.value)[1].get("of"): it for it in outcomes if it}
        for record, outcome in zip(records, outcomes, strict=True):
            assert record.hint
            _, name_token = record.hint.captures.constants
            past = recall(name_token, record.fingerprint or "", has_own_step=True)
            self.describe(past, record.id)
            if ended := results.get(record.id, outcome):
                past.end(ended.value)

    def _below(self, owner: str, spared: set[str]) -> Iterator[Record]:
        for record in self._children.pop(owner, ()):
            if record.id not in spared:
                yield record
                yield from self._below(record.id, spared)

    async def _skip(self, record: Record, context: Any, code: Any) -> Returned | None:
        assert record.hint
        execution, call = execution_for("invoke"), inline(record.stem, None)
        call.id, call.fingerprint = record.id, record.fingerprint or call.fingerprint
        call.captures = record.hint.captures
        execution.ids.next(record.stem)
        if self.entries.get(record.id, {}).get("status") in (None, "cancelled"):
            call.is_cancelled, call.entry = True, OwnFuture(loop=execution.loop)
            execution.submit(call)
            return None

        def replay(_: Any) -> Any:
            return self.make(call)

        try:
            stored = await with_changes(
                execution,
                record.id,
                context,
                replay,
                replay,
                is_blocking=False,
                code=code,
                is_skipped=True,
            )
        except CallError:
            return None  # The code has handled it.
        return Returned(stored)


def _order(record: Record) -> tuple[int, int, str]:
    return record.hint.seen if record.hint else 0, len(record.id), record.id


def value(slot: Slot, stored: Any) -> Call:
    step = {"args": to_output(stored)}
    return Call("value", "value:graph", slot.id, step, lambda output: output, "value")


async def framework_step(name: str, work: Callable[[], Awaitable[Any]]) -> Any:
    slot = await Journal.current().slot(name)
    return await slot.step(inline(FRAMEWORK, slot.id), lambda _: work())


def original_error(failure: CallError) -> Exception:
    """Returns the application's or the provider's exception. Any other failure stops the task."""
    for recording in recordings():
        recording.has_failed_call = True
    return restored(failure) or stop(failure)
