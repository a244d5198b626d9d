"""A function's running code and its position in the journal. It can outlive an attempt."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import sys
import threading
import weakref
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Collection, Coroutine
from typing import Any

from .._codec.exceptions import failure_of
from .._handlers import Handler
from .._own_data.captures import captures
from .._own_data.recordings import Recording, has_changes, record_call, without_changes
from .._transport.loops import settle
from .._worker.state import AttemptState, Returned, current
from ..errors import CallError, UsageError
from ..types import Json
from .abandoned import AbandonedCalls
from .branches import overtaken_branch, unfinished_branch
from .calls import CALLBACK_SIGNAL, Call, Hint
from .cleanup import Cleanup
from .clock import Clock, released_clock, thread_clock
from .events import Events, own_kind
from .identity import CallIds
from .origins import current_origin, origin
from .patches import BASES_MAX, Base, exact_bytes
from .replay import Record, Replay
from .scheduler import Scheduler
from .signals import Signals
from .tasks import FunctionTask, OwnFuture
from .versions import RUNTIME, Since
from .waits import Wait

TEARDOWN_CALLS_MAX = 100
"""Discarded code that keeps catching its cancellation is left waiting after this many calls."""

TASK_BYTES = 4 << 10
THREAD_BYTES = 256 << 10
"""Estimates of the memory that a waiting branch uses."""

local = threading.local()
"""Has the `branch` in a thread of a synchronous function."""


class Execution(Scheduler):
    """Collects the code's calls and delivers their results. It sends nothing itself."""

    def __init__(self, attempt: AttemptState, definition: Any, seed: int) -> None:
        super().__init__(seed)
        self.attempt, self.definition = attempt, definition
        self.clock: Clock
        #: The `started_at_ms` and `seed` that the server stores with the first call.
        self.beginning: Json = {}
        self.ids = CallIds(attempt.claim["step"])
        #: The version of the replay rules under which the journal is recorded.
        self.runtime = RUNTIME
        self.replay, self.events, self.signals = Replay(), Events(self), Signals(self)
        self.cleanup: Cleanup | None = None
        #: The names of the app's cleanup steps.
        self.cleanup_steps: Collection[str] = ()
        self.main: FunctionTask
        #: The calls whose entries have not been delivered, and subsets of them. During a replay, a
        #: call is in `replay` until it is known which record it belongs to, if any.
        self.calls: dict[str, Call] = {}
        self.unsent: OrderedDict[str, Call] = OrderedDict()
        #: The inline and local calls, which only this code can start.
        self.inline: dict[str, Call] = {}
        self.cancelled: set[str] = set()
        #: The unreported IDs of abandoned calls, and of cancelled ones that settled anyway.
        self.discarded: list[str] = []
        self.abandoned = AbandonedCalls()
        #: Those that the code has ended without reading. They may not have been sent yet.
        self.unread_calls: list[str] = []
        #: The coroutines that the code has created but not started, by call ID.
        self.unawaited: dict[str, Coroutine[Any, Any, Any]] = {}
        #: The IDs of the calls of `publish` and `set_labels` since the last suspension.
        self.publications: set[str] = set()
        #: The entries that have been received but not delivered.
        self.entries: deque[Json] = deque()
        self.open: set[str] = set()
        #: How many entries have been delivered, and how many events since the last of them.
        self.seen = self.events_seen = 0
        #: The number of threads of a synchronous function, and those that are not in a call.
        self.threads = 0
        self.running_threads: set[object] = set()
        self.run: object = None
        #: The most calls that the server has reported, by which it detects lost writes.
        self.recorded = 0
        #: The scopes in which a new call is an error, because their approval is outdated.
        self.refused_scopes: dict[str, UsageError] = {}
        self.patches: dict[tuple[str, ...], bool] = {}
        self.returned: Returned | None = None
        #: The branches that a stream has left behind since the last result. See `stream_ended`.
        self.overtaken: list[FunctionTask] = []
        #: True until the code has reached the end of what earlier attempts recorded.
        self.is_catching_up = False
        #: Once set, the code gets no more results and its calls are ignored.
        self.is_frozen = False
        self.is_suspended = False
        #: The waits whose signals the code has returned without.
        self.unread: list[str] = []
        self.notifications = 0
        self._is_unwinding = self._is_closed = False
        #: The real Unix time at which the code received the last entry.
        self.delivered_at = 0.0
        #: Those of the pending closures and methods.
        self._recordings: dict[Recording, None] = {}
        self._passed_over: dict[str, Json] = {}
        #: The IDs that calls have given up for those of their records, by stem.
        self._spare_ids: dict[str, deque[str]] = {}
        self._bases: tuple[Base, ...] = ()
        #: In a turn, the stored state of its conversation.
        self.state: Base | None = None
        self._last_error: tuple[int, Exception | None] = 0, None
        self._output_bytes = 0
        self._teardown_calls = 0

    @property
    def received(self) -> int:
        return self.seen + len(self.entries)

    @property
    def has_calls(self) -> bool:
        return bool(self.calls or self.replay.unmatched)

    @property
    def is_replaying(self) -> bool:
        """Whether the code does what an earlier attempt did, or what a later one will repeat."""
        if self._is_closed:
            return not self.returned and bool(self.recorded)
        if self.cleanup and not self.cleanup.has_begun:
            return True
        if frontier := self.replay.frontier:
            return (self.seen, self.events_seen) <= frontier
        return self.is_catching_up and bool(self.replay.records)

    def can_catch_up(self) -> bool:
        """Whether the calls that other attempts have made since the suspension were sequential.

        Only a replay repeats their timers and their order of concurrent calls.
        """
        known = self.calls.keys() | self.events.calls.keys()
        for index, entry in enumerate(self.entries, self.seen):
            if (id := entry["step"]) not in known:
                hint = None if own_kind(id) else Record.of(id, entry).hint
                if not hint or hint.seen != index:
                    return False
        return self.open <= known

    def pending_calls(self) -> list[Call]:
        """Returns the calls that the code is waiting for."""
        return [c for c in (*self.calls.values(), *self.replay.unmatched) if not c.is_cancelled]

    def call_later(self, delay: float, callback: Any, args: Any, context: Any) -> Any:
        if self._is_closed:
            return None
        if self.is_suspended and self.events.is_durable:
            self.notify()
        return self.events.add_timer(delay, callback, args, context)

    def run_in_executor(self, submit: Any, executor: Any, function: Any, args: Any) -> Any:
        return self.events.add_job(submit, executor, function, args)

    def branch_kind(self, name: str) -> str:
        """A library's tasks come and go with its connections, so each name has its own counter."""
        return name if self.runtime >= Since.NAMED_BRANCHES else f"{self.clock.library()} coroutine"

    def timer_branch(self) -> Any:
        """Returns the `Branch` that can wait for a timer in place of the caller's `time.sleep`."""
        is_timer = self.runtime >= Since.DURATIONS and not self._is_closed
        return is_timer and not asyncio._get_running_loop() and getattr(local, "branch", None)

    def start(self, code: Callable[[], Awaitable[Any]]) -> None:
        async def main() -> None:
            try:
                self.finish(Returned(await code()))
            except BaseException as error:
                self.finish(Returned(error=error))

        self.is_catching_up = bool(self.replay.ids)
        self.events.is_durable = self.runtime >= Since.NATIVE_EVENTS
        self.delivered_at = self.events.time_ms() / 1000
        context = contextvars.copy_context()
        context.run(current.set, self)
        context.run(origin.set, None)
        context.run(thread_clock.set, None)
        self.main = self.create_task(main(), None, context)

    def end_replay(self) -> None:
        self.is_catching_up = False
        self.events.end_replay()

    def finish(self, returned: Returned) -> None:
        if self.cleanup:
            self.cleanup.ended = self.cleanup.ended or returned
        elif not self.returned and not self.is_frozen:
            self.returned = returned
        self.notify()

    def notify(self) -> None:
        """Gets the driver's attention. If I/O has woken suspended code, that takes an attempt."""
        self.notifications += 1
        self.changed.set()
        if self.is_suspended and (wake := getattr(self.attempt, "wake", None)):
            wake()

    def note_error(self, error: BaseException) -> None:
        if self.cleanup and not self.cleanup.has_begun:
            self.cleanup.earlier_errors.append(error)
        if self.is_catching_up and isinstance(error, Exception):
            self._last_error = self.seen, error

    def unexpected_error(self) -> Exception | None:
        """Returns an exception that the replay has just raised, which may explain a mismatch."""
        seen, error = self._last_error
        is_recorded = error and isinstance(failure_of(error), CallError)
        return error if seen == self.seen and not is_recorded else None

    def identify(self, call: Call, path: tuple[str, ...]) -> None:
        """Numbers a call. One that brings its own ID is matched by that alone."""
        call.path, call.origin = path, origin.get()
        self.attempt.is_sensitive |= call.is_sensitive
        call.is_cleanup |= call.kind == "step" and call.step["uses"] in self.cleanup_steps
        if (self.cleanup or self.is_catching_up) and (error := sys.exc_info()[1]):
            self.note_error(error)  # The call is in an `except` or `finally` block.
        if call.id:
            return
        call.id = self.ids.next(*path)
        if self.runtime >= Since.HINTS:
            call.position = current_origin().position(call.stem)
            if call.closure:
                call.captures = captures(call.closure.function)

    async def perform(self, call: Call) -> Any:
        """Makes a call and waits for its result."""
        self.unawaited.pop(call.id, None)
        if self.is_frozen and not self._outlives_return(call):
            await self.halt()
        if self.cleanup:
            await self.cleanup.admit(call)
        elif self.overtaken and (error := overtaken_branch(self, asyncio.current_task())):
            self.finish(Returned(error=error))  # An agent could pass an exception to its model.
            await self.halt()
        if entry := self._passed_over.pop(call.id, None):
            return call.result(without_changes(entry)[0] if call.is_recorded else entry)
        call.entry, call.task = OwnFuture(loop=self.loop), asyncio.current_task()
        if call.closure and call.is_recorded:
            return await self._perform_recorded(call, call.closure)
        return await self._wait_for(call, call.result)

    async def _perform_recorded(self, call: Call, handler: Handler) -> Any:
        recording, changes = record_call(self, lambda: call.id, handler.own_code), None
        if recording.roots:
            handler.recording, self._recordings[recording] = recording, None
            if self.replay.has_changes:  # The replay has to see the task's own changes until then.
                recording.join()
        try:
            entry, changes = await self._wait_for(call, without_changes)
        finally:
            self._recordings.pop(recording, None)
            try:
                recording.leave(changes)
            except UsageError as error:
                self.finish(Returned(error=error))  # Otherwise `except Exception` would carry on.
                raise
        return call.result(entry)

    def own_id(self, id: str) -> str:
        """Returns the present ID of the call that a record belongs to."""
        record = self.replay.records.get(id)
        return call.id if record and (call := self.replay.find(record)) else id

    async def _wait_for(self, call: Call, convert: Callable[[Json], Any]) -> Any:
        self.abandoned.add(call)
        self.submit(call)
        if isinstance(call.task, FunctionTask):
            if call.kind == "step" and call.step["uses"] == "signal":
                call.task.next_wait = Wait.SIGNAL
            if call.origin is not call.task.origin:
                call.task.note_passed_call()
        while True:
            try:
                if self._is_signal(call) and isinstance(call.task, FunctionTask):
                    return await self.signals.receive(call, call.task)
                entry = await call.entry
                if own_clock := thread_clock.get():
                    own_clock.deliver(entry)
                return convert(entry)
            except asyncio.CancelledError:
                if self._is_closed or not (call.is_shielded and call.task):
                    if self.is_suspended and getattr(
                        call.task, "was_cancelled_from_outside", False
                    ):
                        self.close()  # The journal does not explain this, so replay instead.
                    if not self.is_frozen:
                        self.cancel(call)
                    raise
                getattr(call.task, "uncancel", int)()
                if self.cleanup:
                    self.cleanup.postpone(call.task)
                if call.entry.cancelled():
                    call.entry = OwnFuture(loop=self.loop)

    def _outlives_return(self, call: Call) -> bool:
        is_allowed = call.is_cleanup or call.kind == "value"
        return self._is_unwinding and is_allowed and not self._is_closed

    def _is_signal(self, call: Call) -> bool:
        """A callback's body belongs to one wait, so it is delivered like any other result."""
        if self.runtime < Since.SIGNAL_OFFERS:
            return False
        is_wait = call.kind == "step" and call.step["uses"] == "signal"
        return is_wait and call.step.get("with", {}).get("name") != CALLBACK_SIGNAL

    @property
    def may_get_signal(self) -> bool:
        return any(id in self.open and self._is_signal(call) for id, call in self.calls.items())

    def submit(self, call: Call) -> None:
        call.seen, call.bases = self.seen, () if self.cleanup else self._bases
        call.state = None if self.cleanup else self.state
        if self.runtime >= Since.HINTS:
            point = self.seen, self.events_seen, self.delivered_at
            label = self.clock.label(call.label, self.seen)
            hint = Hint(*point, call.position, label, call.captures, call.lists_changes)
            call.hint = str(hint)
        if self.replay.records or self.replay.unmatched:
            self.replay.add(call)
        else:
            self._add_new(call)
        self.notify()

    def cancel(self, call: Call) -> None:
        call.is_cancelled = True
        if self.calls.get(call.id) is call:
            self.cancelled.add(call.id)
            self.notify()

    def match(self, record: Record, call: Call) -> None:
        """Assigns the ID of its record to a call."""
        self.replay.match(record, call)
        if call.id not in self.replay.ids:
            self._spare_ids.setdefault(call.stem, deque()).append(call.id)
        call.id = record.id
        self._add(call)

    def is_new(self, call: Call) -> bool:
        """Whether no attempt has sent a call."""
        if call in self.replay.unmatched:
            return not self.replay.may_have_record(call)
        return self.unsent.get(call.id) is call and call.id not in self.replay.ids

    def release(self, call: Call) -> None:
        """Accepts that a call has no record."""
        self.replay.remove(call)
        if call.is_cancelled:
            self.abandoned.remove(call)
        else:
            self._add_new(call)

    def _add_new(self, call: Call) -> None:
        self.replay.check_swap(call)
        self.replay.changes.check_new(call)
        if call.id in self.replay.ids:
            spare = self._spare_ids.get(call.stem)
            call.id = spare.popleft() if spare else self.unused_id(call.path)
        self._add(call)

    def _add(self, call: Call) -> None:
        self.calls[call.id] = self.unsent[call.id] = call
        if call.closure or call.local:
            self.inline[call.id] = call
        if call.is_cancelled:
            self.cancelled.add(call.id)

    def unused_id(self, path: tuple[str, ...]) -> str:
        while (id := self.ids.next(*path)) in self.replay.ids:
            pass
        return id

    def withdraw_calls(self) -> list[Call]:
        """Forgets all calls, and returns those that the code is waiting for."""
        pending = self.pending_calls()
        for call in list(self.replay.unmatched):
            self.replay.remove(call)
        for table in (self.calls, self.unsent, self.inline, self.cancelled, self.discarded):
            table.clear()
        self.abandoned.take_all()
        return pending

    async def halt(self) -> None:
        """Never returns. Raises `CancelledError` when the code is discarded."""
        if self._teardown_calls > 0:
            self._teardown_calls -= 1
            raise asyncio.CancelledError
        await OwnFuture(loop=self.loop)

    def receive(self, entry: Json) -> None:
        self.entries.append(entry)
        self.signals.expect(entry)
        if not self.replay.has_changes and has_changes(entry):
            self.replay.has_changes = not getattr(self.calls.get(entry["step"]), "has_run", False)
            for recording in self._recordings if self.replay.has_changes else ():
                recording.join()
        self.open.discard(entry["step"])

    def next_entry(self) -> Json:
        entry = self.entries.popleft()
        self.seen, self.events_seen = self.seen + 1, 0
        self.replay.records.pop(entry["step"], None)
        self.replay.timers.pop(entry["step"], None)
        self.delivered_at = self.events.time_ms() / 1000
        self.expect_activity()
        return entry

    def deliver(self) -> None:
        """Passes the next entry to the code."""
        entry = self.next_entry()
        self.last_result, self.events.wakes = self.seen, 0
        self.clock.deliver(entry)
        self.overtaken = []
        self._output_bytes += len(exact_bytes(entry.get("output")))
        call = self.drop(entry["step"])
        if call and call.is_cancelled and call.may_have_effects and entry["status"] != "cancelled":
            self.discarded.append(call.id)
        if call is None:
            self._passed_over[entry["step"]] = entry
        elif self.is_frozen and not self._outlives_return(call):
            if self._is_signal(call) and entry["status"] == "succeeded":
                self.unread.append(call.id)
        elif self._is_signal(call):
            self.signals.settle(call, entry)
        else:
            if call.can_share and entry.get("fingerprint") == call.fingerprint:
                base = Base(call.id, call.step["args"], call.size)
                self._bases = (base, *self._bases[: BASES_MAX - 1])
            settle(call.entry, entry)

    def drop(self, id: str) -> Call | None:
        self.unsent.pop(id, None)
        self.inline.pop(id, None)
        if call := self.calls.pop(id, None):
            self.abandoned.remove(call)
        return call

    def history(self) -> set[str]:
        """Returns the recorded calls that the code has yet to make."""
        replay = self.replay
        return {id for id, record in replay.records.items() if not replay.was_made(record)}

    def can_mark(self, id: str) -> bool:
        """Whether a version marker is recorded, or the history requires no other call."""
        unmade = self.history()
        if self.cleanup and not self.cleanup.has_begun:
            unmade = {it for it in unmade if not it.startswith(self.attempt.claim["step"])}
        kept = {entry["step"] for entry in self.entries if not entry.get("fingerprint")}
        return id in self.replay.ids or (unmade <= kept and self.seen > self.replay.last_timer)

    def freeze(self, returned: Returned) -> None:
        """Stops the remaining branches after the code has returned."""
        if not returned.error and not self.cleanup:
            returned.error = self._unfinished_work()
        if not returned.error and not self.cleanup and not self.signals.is_passed_on:
            self.unread += self.signals.unreceived()
        self.unread_calls = self.abandoned.take_all()
        if not returned.error:
            for call in self.pending_calls():
                if call.is_interruptible:
                    self.cancel(call)
        self.is_frozen = True

    def unwind_branches(self) -> None:
        """Cancels the branches that are left after the return, and runs their cleanup steps."""
        self._is_unwinding = True
        self._teardown_calls = TEARDOWN_CALLS_MAX * len(self.tasks)
        self.cancel_tasks()

    @property
    def is_cleaning_up(self) -> bool:
        return self._is_unwinding and any(call.is_cleanup for call in self.pending_calls())

    def cancel_tasks(self) -> None:
        """Cancels every task, but not the cleanup steps and values that they are waiting for."""
        for call in self.pending_calls():
            call.is_shielded = call.is_cleanup or call.kind == "value"
        for task in self.tasks:
            task.cancel()

    def unsent_publication(self) -> UsageError | None:
        """Otherwise a forgotten `await` would fail the task only when it returns, weeks later."""
        forgotten, self.publications = self.publications & self.unawaited.keys(), set()
        is_refused = forgotten and self.runtime >= Since.FINISHED_BRANCHES
        return _never_awaited(min(forgotten)) if is_refused else None

    def _unfinished_work(self) -> UsageError | None:
        for id, coroutine in self.unawaited.items():
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                return _never_awaited(id)
        if self.signals.is_passed_on:  # The driver has checked it before the next task began.
            return None
        return overtaken_branch(self, self.main) or unfinished_branch(self, self.main)

    def close(self) -> None:
        """Discards the code. Its `finally` blocks run, but their calls do not."""
        self.is_frozen, self.is_suspended, self._is_closed = True, False, True
        self._teardown_calls = TEARDOWN_CALLS_MAX * (len(self.tasks) + 1)
        self.events.release()
        self.clock = released_clock()
        self.cancel_tasks()
        self._break_cycles()

    def _break_cycles(self) -> None:
        """Frees finished code without the garbage collector, which scans all running tasks."""
        events = self.events
        is_active = self.tasks or events.timers or events.running_jobs or self.signals.unread
        if not is_active and hasattr(self, "main"):
            del self.main
            events.code = weakref.proxy(self)
            self.signals.detach()

    def size(self) -> int:
        """Estimates the bytes that the code holds, assuming that it keeps every result."""
        arguments = sum(call.size for call in self.calls.values())
        arguments += max((base.size for base in self._bases), default=0)
        branches = len(self.tasks) * TASK_BYTES + self.threads * THREAD_BYTES
        return self._output_bytes + arguments + branches


def _never_awaited(id: str) -> UsageError:
    return UsageError(f"call {id} was never awaited; in an async task, await every durable call")
