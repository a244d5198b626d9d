"""Passes a journal to the code: its entries, and what happened between them.

Each method does at most one thing that the code can notice, so that it is idle before the next.
"""

from __future__ import annotations

from typing import NoReturn

from .._worker.failure_log import log_failure
from ..types import Json
from .calls import Call
from .cleanup import Cleanup
from .events import Event, Job, own_kind
from .execution import Execution
from .pacing import LOCK_SECONDS, Pacing
from .replay import Record
from .starts import Key


class Mismatch(Exception):
    """The code differs from its journal."""

    def __init__(self, id: str, request: Json | None = None) -> None:
        super().__init__(f"call {id} changed in the journal during the replay")
        #: Makes the server block the task.
        self.request = request or {"missing": id}


class Delivery:
    def __init__(self, code: Execution, pacing: Pacing) -> None:
        self.code, self._pacing = code, pacing

    async def pass_milestones(self) -> None:
        """Repeats what happened between two entries. Code that has changed may omit some of it."""
        code, milestones = self.code, self.code.replay.milestones
        while milestones and milestones[0].seen <= code.seen:
            if code.cleanup and code.cleanup.precedes(milestones[0][:2]):
                return
            _, number, subject, id = milestones[0]
            if isinstance(subject, Record):
                if not code.replay.was_made(subject) and await self._pacing.wait_for_code():
                    return
                milestones.popleft()
                continue
            if not code.events.find(subject, is_last_chance=False):
                if await self._pacing.wait_for_code():
                    return
            event = self._event_of(subject, id)
            is_running = isinstance(event, Job) and not event.inner.done()
            if is_running and code.events.has_running_thread and not code.is_frozen:
                await self._pacing.pause()
                return
            milestones.popleft()
            code.events_seen = number + 1
            if event and not is_running and not code.is_frozen:
                code.events.fire(event)
                return self._pacing.progressed()

    def _event_of(self, key: Key, id: str) -> Event | None:
        """Returns `None` if the code has dropped the event. Another duration is a mismatch."""
        code = self.code
        event = code.events.find(key, is_last_chance=True)
        if not event and not code.is_frozen and code.events.is_replaced(key):
            change = f"ChangedTimer: a timer of {key.delay_ms / 1000:g} s now has another duration"
            raise Mismatch(id, {"missing": id, "error": change})
        return event

    async def deliver(self, entry: Json) -> None:
        code, id = self.code, entry["step"]
        if self._pacing.is_reacting:
            await self._pacing.pause()
            return
        if own_kind(id):
            return await self._deliver_own(entry)
        call, fingerprint = code.calls.get(id), entry.get("fingerprint")
        if not call and (call := code.replay.find(record := Record.of(id, entry))):
            code.match(record, call)
        is_early = not call or (entry["status"] == "cancelled" and not call.is_cancelled)
        if is_early and not code.is_frozen and (offers := code.signals.offers()):
            if not await self._pacing.wait_for_code():
                code.signals.accept(offers[0])  # The first run did not know of an older one.
            return
        if is_early and await self._pacing.wait_for_code(is_stuck=True):
            return
        cleanup = code.cleanup
        if cleanup and not cleanup.has_begun and (is_early if call else cleanup.ended):
            code.next_entry()  # The task's end cancelled the call, or the code has ended earlier.
        elif not fingerprint or (call and call.fingerprint == fingerprint):
            code.deliver()
            self._pacing.progressed()
        else:
            if not call and (call := code.replay.find_changed(record := Record.of(id, entry))):
                code.match(record, call)
            if not call or not code.replay.changes.accept(entry, call):
                if error := code.unexpected_error():
                    self._warn(id, error)
                self.report(id, call)
            code.deliver()
            self._pacing.progressed()

    def _warn(self, id: str, error: BaseException) -> None:
        message = "the replay of task %s raised this before it failed to repeat %s"
        log_failure(self.code.attempt, error, message, self.code.attempt.claim["task"], id)

    def report(self, id: str, changed: Call | None) -> NoReturn:
        # A cleanup step may not send the calls of its function.
        if changed and not self.code.cleanup:
            raise Mismatch(id, {"calls": [changed.message()]})
        new = self._awaited_new_call()
        raise Mismatch(id, {"missing": id, "instead": new.id} if new else None)

    def _awaited_new_call(self) -> Call | None:
        """Returns the first call that the code is waiting for, unless any may be a recorded one."""
        code, replay = self.code, self.code.replay
        pending = code.pending_calls()
        if any(call.id in replay.ids or replay.may_have_record(call) for call in pending):
            return None
        return next((call for call in pending if call.kind != "value"), None)

    def check_failure(self, error: BaseException) -> None:
        """Reports an exception as a mismatch if another build has got further without it."""
        code = self.code
        unmade = code.history() & code.replay.changes.of_other_builds
        records = (code.replay.records[id] for id in code.replay.records if id in unmade)
        id = next((record.id for record in records if record.fingerprint), None)
        if id and not code.cleanup and not code.attempt.cancelled:
            self._warn(id, error)
            raise Mismatch(id, {"missing": id, "error": f"{type(error).__name__}: {error}"[:200]})

    async def _deliver_own(self, entry: Json) -> None:
        """Handles the entry of a native timer or of a record of events."""
        code, id = self.code, entry["step"]
        if own_kind(id) == "events":
            code.next_entry()
            return
        timer: Event | None = code.events.calls.get(id)
        if code.is_catching_up and entry["status"] != "cancelled" and entry.get("hint"):
            key = Key.parse(entry["hint"])
            if (
                not code.events.find(key, is_last_chance=False)
                and await self._pacing.wait_for_code()
            ):
                return
            timer = self._event_of(key, id)
        code.next_entry()
        if entry["status"] != "cancelled":
            code.clock.deliver(entry)
        code.events.settled(id, entry["status"], None if code.is_frozen else timer)

    def match_records(self) -> None:
        code, replay = self.code, self.code.replay
        for record in list(replay.records.values()):
            if call := replay.find(record):
                code.match(record, call)

    async def match_open_calls(self) -> None:
        """After the last entry, separates the recorded calls from the new ones."""
        code, replay = self.code, self.code.replay
        self.match_records()
        for record in list(replay.records.values()):
            # Sent under a new ID, a changed call would run in addition to the recorded one.
            if call := replay.find_changed(record):
                if await self._pacing.wait_for_code(is_stuck=True):
                    return
                code.match(record, call)
                replay.changes.accept_open(call)
        for call in list(replay.unmatched):
            code.release(call)
        while replay.timers:
            id, key = replay.timers.popitem()
            code.events.adopt(id, key and self._event_of(key, id))
        code.end_replay()

    def report_swap(self, id: str) -> None:
        cause = "ChangedOrder: closures came in another order; sort a set before you iterate"
        raise Mismatch(id, {"missing": id, "error": cause})

    async def clean_up(self, cleanup: Cleanup) -> bool:
        """Cancels the code at the end of the function's journal. Returns whether it has acted."""
        code = self.code
        if cleanup.has_begun:
            return cleanup.advance()
        milestones = code.replay.milestones
        if code.seen < cleanup.at or (milestones and not cleanup.precedes(milestones[0][:2])):
            return False
        # The code may be about to enter the `try` block that belongs to its last result.
        if code.events.finished:
            code.events.fire(next(iter(code.events.finished)))
        elif self._pacing.is_waiting(LOCK_SECONDS) and not cleanup.ended:
            await self._pacing.pause()
        else:
            cleanup.begin()
            self._pacing.progressed()
        return True
