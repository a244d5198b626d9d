"""One attempt of a function: replays its journal, sends its calls, and suspends or returns."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

from .._handlers import Handler
from .._worker.state import AttemptState, Returned
from ..errors import StandfastError, UsageError
from ..types import Json
from .cache import Cache
from .calls import Call
from .cleanup import Cleanup
from .events import DURABLE_TIMERS_MAX, SHORT_SECONDS, Event, Job, Key, Timer, own_kind
from .execution import RUNTIME, Execution
from .identity import canonical, digest
from .replay import Record
from .waits import Wait

BATCH_CALLS_MAX = 25
OPEN_CALLS_MAX = 1000
CLOSE_CALLS_MAX = 50
"""The server's limits."""

RESERVED_CALLS = 10
"""Of the open calls, so that a function with the most calls can still record its timeouts."""

BATCH_BYTES = 1 << 20
"""A request takes no further call that would make it larger than this."""

LOCAL_CALLS_MAX = 16
"""How many calls run in a function's own slot. Further calls go through the queue."""

POLL_SECONDS = (0.02, 1.0)
"""The first and the longest interval between polls while the function cannot suspend."""

IO_SECONDS = 10.0
"""How long an unrecorded wait, such as I/O, postpones a suspension or a replay mismatch."""

LOCK_SECONDS = 1.0
"""How long a wait for a shared lock keeps its slot, or waits for a function that has none."""

ORDER_SECONDS = 0.25
"""In a journal of version 1, how long such waits postpone a result, to keep the order of calls."""

Local = Mapping[str, tuple[Handler, Any]]
"""The handler and the arguments of each call to start, by ID."""


_UNRECORDED = (Wait.IO, Wait.LOCK, Wait.QUEUE, Wait.THREAD)

log = logging.getLogger("standfast")


class Host(Protocol):
    """A worker's connection, or the test kit's journal.

    It may also have `is_full` (no slot is free), `skips_time` (suspending takes no time) and
    `wake()` (resumes the function after its suspension).
    """

    cache: Cache
    handlers: Mapping[str, Handler]
    is_draining: bool
    driver: Driver | None

    def sync(self, request: Json, local: Local) -> Awaitable[Json]:
        """Sends a request, runs the claimed calls, and reports each to `Driver.call_ended`."""

    def hand_back(self) -> None:
        """Cancels the attempt so that another worker continues it."""


class _Detached(Exception):
    """The server has ended the attempt. The argument is the response's status."""


class _Restart(Exception):
    """The replay gives up its locks and starts again."""


class Driver:
    """Runs on the application's event loop, outside the context of the function's code."""

    def __init__(self, host: Host, attempt: AttemptState, definition: Any) -> None:
        self._host, self._attempt, self._definition = host, attempt, definition
        self._input = canonical("", attempt.claim.get("input"))
        self._digest = digest(self._input)
        self._cleanup_steps = [
            h.name for h in host.handlers.values() if getattr(h, "is_cleanup", 0)
        ]
        self._skips_time: bool = getattr(host, "skips_time", False)
        self.code = self._new_code()
        self._running: set[str] = set()
        self._ended: deque[tuple[str, Json]] = deque()
        #: Inline calls that the server has declined to start since the last poll.
        self._declined: set[str] = set()
        self._is_behind = False
        self._is_root: bool | None = None
        self._open_at_close = OPEN_CALLS_MAX + 1
        self._refusals = self._notifications = 0
        #: How long a replay waits for a shared lock before it starts again.
        self._restart_seconds = LOCK_SECONDS * (2 + random.SystemRandom().random())
        self._progressed_at = self._synced_at = self.code.loop.time()
        self._interval = POLL_SECONDS[0]

    def _new_code(self) -> Execution:
        return Execution(self._attempt, self._definition, int(self._digest[:15], 16))

    def wake(self) -> None:
        self.code.changed.set()

    def call_ended(self, id: str, response: Json) -> None:
        self._ended.append((id, response))
        self.wake()

    async def run(self, main: Callable[[], Awaitable[Any]]) -> Any:
        """Returns the function's output, or `None` if the server has ended the attempt."""
        claim = self._attempt.claim
        key = claim["task"], claim["step"], self._digest
        self._host.driver = self
        try:
            if not await self._resume(self._host.cache.take(key)):
                await self._start(main)
            returned = None
            while not returned:
                try:
                    returned = await self._advance()
                except _Restart:
                    self.code.close()
                    self.code = self._new_code()
                    await self._start(main)
        except _Detached as detached:
            code = self.code
            code.events.disarm()
            if detached.args[0] != "suspended":
                code.close()
                return None
            code.is_suspended = True
            if code.notifications != self._notifications:  # It ran during the request.
                code.notify()
            self._host.cache.put(key, code, code.size() + len(self._input))
            return None
        except BaseException:
            await self._unwind()
            raise
        finally:
            self._host.driver = None
        self.code.close()
        return returned.unwrap()

    async def _unwind(self) -> None:
        """Keeps the slot until the code has cleaned up and none of its threads is running."""
        code = self.code
        code.close()
        with contextlib.suppress(asyncio.CancelledError):
            if code.tasks and self._attempt.cancelled:
                await asyncio.wait(list(code.tasks))
        while code.running_threads:
            code.changed.clear()
            with contextlib.suppress(asyncio.CancelledError):
                await code.changed.wait()

    async def _resume(self, cached: Execution | None) -> bool:
        """Returns whether the cached code can continue."""
        if not cached:
            return False
        fresh, run = self.code, cached.run
        self.code, cached.attempt = cached, self._attempt
        await self._sync({})
        if cached.run != run:
            cached.close()
            self.code = fresh
            return False
        while self._is_behind:
            await self._sync({})
        return True

    async def _start(self, main: Callable[[], Awaitable[Any]]) -> None:
        """Reads the journal, and starts the code."""
        code = self.code
        if self._attempt.claim["attempt"] > 1:
            first = await self._sync({"describe": True})
            while self._is_behind:
                await self._sync({})
            code.runtime, described = first.get("runtime", RUNTIME), first.get("described", {})
            open = {id: described.get(id, {}) for id in first.get("open", ()) if id in code.open}
            if terms := first.get("cleanup"):
                code.cleanup = Cleanup(code, terms, self._cleanup_steps)
                settled = {entry["step"] for entry in code.entries}
                open |= {id: it for id, it in described.items() if id not in settled}
            code.replay.load(code.entries, open, first.get("delivered", 0))
        code.start(main)
        self._progressed()

    async def _advance(self) -> Returned | None:
        """Takes the most urgent action. Returns the outcome once the attempt can complete."""
        code = self.code
        await code.idle()
        if code.runtime == 1 and code.entries and not code.returned:
            await self._finish_short_waits()
        code.changed.clear()
        if code.returned and not code.is_frozen:
            code.freeze(code.returned)
        if not code.is_frozen and code.signals.hand_over():
            pass
        elif code.cleanup and not code.is_frozen and await self._clean_up(code.cleanup):
            pass
        elif self._ended:
            self._collect()
        elif code.returned and code.returned.error:
            if code.cancelled:
                await self._cancel()
            elif not self._running:
                return code.returned
            else:
                await code.changed.wait()
        elif code.replay.swapped:
            await self._report_swap(code.replay.swapped)
        elif code.replay.milestones and code.replay.milestones[0].seen <= code.seen:
            await self._pass_milestones()
        elif code.entries:
            await self._deliver(code.entries[0])
        elif self._is_behind:
            await self._sync({})
        elif code.is_catching_up or code.replay.unmatched:
            await self._match_open_calls()
        elif code.cancelled:
            await self._cancel()
        elif self._host.is_draining and code.calls and not code.returned:
            if not self._running:
                self._host.hand_back()
            await code.changed.wait()
        elif event := self._due_event():
            await self._fire(event)
        elif batch := self._batch():
            await self._send(batch)
        elif local := self._startable_inline():
            await self._sync({}, local)
        else:
            return await self._rest()
        return None

    async def _finish_short_waits(self) -> None:
        """Version 1 numbers calls in their order, which must not depend on the speed of results."""
        code, waits = self.code, self.code.waits
        deadline = code.loop.time() + ORDER_SECONDS
        while True:
            busy = (waits.of(Wait.IO) | waits.of(Wait.SLEEP)).difference(waits.slow)
            if len(busy) <= waits.blocked_threads:
                return
            if code.loop.time() > deadline:
                waits.slow.update(busy)
                return
            await asyncio.sleep(0.001)
            await code.idle()

    async def _clean_up(self, cleanup: Cleanup) -> bool:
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
        elif self._is_waiting(LOCK_SECONDS) and not cleanup.ended:
            await self._pause()
        else:
            cleanup.begin()
            self._progressed()
        return True

    def _collect(self) -> None:
        """Turns the completions of local calls into entries, which saves a request."""
        code = self.code
        while self._ended:
            id, response = self._ended.popleft()
            self._running.discard(id)
            self._declined.discard(id)
            if id not in code.open:
                continue
            call = code.calls[id]
            if response.get("position") == code.received:
                entry = {"step": id, "status": "succeeded", "fingerprint": call.fingerprint}
                code.receive({**entry, "output": response.get("output")})
            else:
                self._is_behind = True
                if call.is_cancelled:  # It could not be cancelled while it ran.
                    code.cancelled.add(id)

    async def _pass_milestones(self) -> None:
        """Repeats what happened between two entries. Code that has changed may omit some of it."""
        code, milestones = self.code, self.code.replay.milestones
        while milestones and milestones[0].seen <= code.seen:
            if code.cleanup and code.cleanup.precedes(milestones[0][:2]):
                return
            _, number, subject = milestones[0]
            if isinstance(subject, Record):
                if not code.replay.was_made(subject) and await self._wait_for_code():
                    return
                milestones.popleft()
                continue
            event = code.events.find(subject, is_last_chance=False)
            is_running = isinstance(event, Job) and not event.inner.done()
            if (is_running or not event) and await self._wait_for_code(is_certain=is_running):
                return
            milestones.popleft()
            code.events_seen = number + 1
            event = event or code.events.find(subject, is_last_chance=True)
            if event and not code.is_frozen and (isinstance(event, Timer) or event.inner.done()):
                code.events.fire(event)
                self._progressed()
                return

    async def _deliver(self, entry: Json) -> None:
        code, id = self.code, entry["step"]
        if own_kind(id):
            return await self._deliver_own(entry)
        record = Record.of(id, entry)
        if not (call := code.calls.get(id)) and (call := code.replay.find(record)):
            code.match(record, call)
        is_early = not call or (entry["status"] == "cancelled" and not call.is_cancelled)
        if is_early and await self._wait_for_code(is_stuck=True):
            return
        is_unwinding = code.cleanup and not code.cleanup.has_begun
        if is_unwinding and code.cleanup and (is_early if call else code.cleanup.ended):
            code.next_entry()  # The task's end cancelled the call, or the code has ended earlier.
        elif not record.fingerprint or (call and call.fingerprint == record.fingerprint):
            code.deliver()
            self._progressed()
        else:
            if not call and (call := code.replay.find_changed(record)):
                code.match(record, call)
            changed = call and not code.cleanup and {"calls": [call.message()]}
            await self._sync(changed or {"missing": id})
            raise StandfastError(f"call {id} changed in the journal during the replay")

    async def _deliver_own(self, entry: Json) -> None:
        """Handles the entry of a native timer or of a record of events."""
        code, id = self.code, entry["step"]
        if own_kind(id) == "events":
            code.next_entry()
            return
        timer: Event | None = code.events.calls.get(id)
        if code.is_catching_up and entry["status"] != "cancelled" and entry.get("hint"):
            key = Key.parse(entry["hint"])
            if not code.events.find(key, is_last_chance=False) and await self._wait_for_code():
                return
            timer = code.events.find(key, is_last_chance=True)
        code.next_entry()
        code.events.settled(id, entry["status"], None if code.is_frozen else timer)

    async def _match_open_calls(self) -> None:
        """After the last entry, separates the recorded calls from the new ones."""
        code, replay = self.code, self.code.replay
        for record in list(replay.records.values()):
            if call := replay.find(record):
                code.match(record, call)
        for record in list(replay.records.values()):
            # Sent under a new ID, a changed call would run in addition to the recorded one.
            if call := replay.find_changed(record):
                if await self._wait_for_code(is_stuck=True):
                    return
                code.match(record, call)
        for call in list(replay.unmatched):
            code.release(call)
        while replay.timers:
            id, key = replay.timers.popitem()
            code.events.adopt(id, key and code.events.find(key, is_last_chance=True))
        code.end_replay()

    async def _report_swap(self, id: str) -> None:
        log.warning(
            "task %s made its closures in another order than before, so %s returned another "
            "closure's result; iterate over a sorted list instead of a set",
            self._attempt.claim["task"],
            id,
        )
        await self._sync({"missing": id})
        raise StandfastError(f"call {id} changed in the journal during the replay")

    async def _wait_for_code(self, *, is_stuck: bool = False, is_certain: bool = False) -> bool:
        """Gives a replay time to get past waits that are not recorded. False if it has none.

        `is_stuck` means that the alternative is a mismatch, so unrecorded events may happen too.
        """
        code, waits, quiet = self.code, self.code.waits, self._quiet_seconds()
        if code.returned or (code.cleanup and code.cleanup.ended and not code.cleanup.has_begun):
            return False
        is_waiting = is_certain or self._is_waiting(IO_SECONDS if code.has_calls else None)
        self._release_locks()
        if waits.has(Wait.LOCK):
            is_waiting = True
            # Two replays can each hold a permit and need a second one for their next entry.
            if code.has_calls and code.is_catching_up and quiet > self._restart_seconds:
                self._restart_seconds *= 2
                raise _Restart
        elif not is_waiting:
            waits.give_up()
        if is_stuck:
            event = code.events.due()
            is_harmless = isinstance(event, Timer) and event.is_short_sleep
            if event and (is_harmless or not is_waiting) and (is_waiting or quiet < IO_SECONDS):
                code.events.fire(event)
                return True
            is_waiting |= code.events.has_timer_within(IO_SECONDS - quiet)
            is_waiting |= quiet < ORDER_SECONDS and waits.has(Wait.OWN)
        if is_waiting:
            await self._pause()
        return is_waiting

    def _is_waiting(self, patience: float | None) -> bool:
        """Whether something other than a call or a timer may soon wake the code."""
        code = self.code
        if code.is_spinning or code.waits.has(*_UNRECORDED):
            return patience is None or self._quiet_seconds() < patience
        return False

    def _release_locks(self) -> None:
        """A suspended function may hold what the code waits for, and be unable to resume."""
        code = self.code
        is_full: bool = getattr(self._host, "is_full", False)
        is_overdue = self._quiet_seconds() > (LOCK_SECONDS if is_full else IO_SECONDS)
        if self._running:
            return
        is_locked = code.waits.has(Wait.LOCK) or (is_full and code.waits.has(Wait.QUEUE))
        if is_locked and (is_overdue or code.events.wakes > 1):
            if self._host.cache.release_locks(threads_only=False):
                log.warning(
                    "task %s is waiting for a lock, so the suspended tasks give up theirs until "
                    "they resume; to limit a step across tasks, use @app.step(concurrency=…)",
                    self._attempt.claim["task"],
                )
        elif is_overdue and code.waits.has(Wait.THREAD):  # It may be in `threading.Lock`.
            self._host.cache.release_locks(threads_only=True)

    def _due_event(self) -> Event | None:
        code = self.code
        if code.returned or not (event := code.events.due()):
            return None
        # A loop of short sleeps must not keep calls from being sent.
        is_polling = isinstance(event, Timer) and event.is_short_sleep
        return None if is_polling and self._can_send() else event

    async def _fire(self, event: Event) -> None:
        code = self.code
        is_stale = code.loop.time() - self._synced_at > POLL_SECONDS[0]
        is_timeout = isinstance(event, Timer) and not event.is_short_sleep
        if is_timeout and is_stale and not code.open <= self._running:
            self._is_behind = True  # The awaited call may have settled in time.
        else:
            code.events.fire_and_record(event)

    async def _cancel(self) -> None:
        code = self.code
        for id in code.cancelled - code.open:
            code.drop(id)
        code.cancelled &= code.open
        if code.cancelled:  # A replay must know the timeout that has cancelled a call.
            code.events.record()
        if own := self._own_calls():
            await self._send(own)
        elif ids := sorted(code.cancelled)[:BATCH_CALLS_MAX]:
            for id in ids:
                code.cancelled.remove(id)
                code.unsent.pop(id, None)
            await self._sync({"cancel": ids})

    def _own_calls(self) -> list[Call]:
        """Returns the unsent calls of the runtime, which are always at the front."""
        first = itertools.islice(self.code.unsent.values(), BATCH_CALLS_MAX)
        return list(itertools.takewhile(lambda call: own_kind(call.id), first))

    def _room(self) -> int:
        """Returns how many more calls the code can open."""
        reserved = RESERVED_CALLS if self.code.runtime > 1 else 0
        return max(OPEN_CALLS_MAX - reserved - len(self.code.open), 0)

    def _can_send(self) -> bool:
        return bool(self.code.unsent) and self._room() > 0

    def _batch(self) -> list[Call]:
        """Selects unsent calls. Recorded ones go first, so that a mismatch starts nothing new."""
        code = self.code
        if recorded := code.unsent.keys() & code.open:
            calls = (call for call in code.unsent.values() if call.id in recorded)
            room = len(recorded)
        else:
            if self._can_send():
                code.events.record()
            calls = (call for call in code.unsent.values())
            room = max(self._room(), min(len(self._own_calls()), OPEN_CALLS_MAX - len(code.open)))
        batch: list[Call] = []
        size = 0
        for call in itertools.islice(calls, min(room, BATCH_CALLS_MAX)):
            size += call.size
            if batch and size > BATCH_BYTES:
                break
            batch.append(call)
        return batch

    async def _send(self, batch: list[Call]) -> None:
        if not self._is_root and any(call.needs_root for call in batch):
            await self._sync({})
            if self._is_root:
                return
            raise UsageError(
                "`continue_as_new` is not available in a child task or a step of a plan; "
                "return a value and let the caller start the next task"
            )
        local: dict[str, tuple[Handler, Any]] = {}
        room = LOCAL_CALLS_MAX - len(self._running)
        for call in batch:
            del self.code.unsent[call.id]
            handler = (
                call.closure or call.local or self._host.handlers.get(call.step.get("uses", ""))
            )
            # The server declines the calls that belong to another queue.
            if handler and handler.defaults is None and len(local) < room:
                local[call.id] = handler, call.step.get("args")
        await self._sync({"calls": [call.message() for call in batch]}, local)
        if not own_kind(batch[-1].id):
            self._progressed()

    def _startable_inline(self) -> Local:
        ready = (
            (id, (call.closure, call.step.get("args")))
            for id, call in self.code.inline.items()
            if call.closure and id in self.code.open and id not in self._declined
            if id not in self._running
        )
        return dict(itertools.islice(ready, max(LOCAL_CALLS_MAX - len(self._running), 0)))

    async def _rest(self) -> Returned | None:
        """Waits, suspends or returns, when there is nothing to deliver or send."""
        code = self.code
        if not code.returned and code.waits.has(*_UNRECORDED):
            self._release_locks()
        if code.cleanup and code.cleanup.ended and not code.returned and self._has_unwound():
            code.returned = code.cleanup.outcome()
        elif self._running or self._may_continue():
            if self._running and code.open <= self._running:
                await code.changed.wait()
            elif await self._pause() and code.open:
                self._is_behind = True
                self._declined.clear()
        elif not code.returned or code.inline or code.unsent:
            if not self._record_timers():
                await self._suspend()
        elif code.events.unrecorded and (code.open or min(code.events.unrecorded) < code.seen):
            code.events.record()  # For a rewind, which replays a function that has returned.
        elif CLOSE_CALLS_MAX < len(code.open) < self._open_at_close:
            self._open_at_close = len(code.open)
            await self._sync({"close": True})
        else:
            return code.returned
        return None

    def _has_unwound(self) -> bool:
        code = self.code
        is_busy = self._is_waiting(IO_SECONDS) or self._is_sleeping()
        return not code.pending_calls() and not is_busy

    def _is_sleeping(self) -> bool:
        return self.code.waits.has(Wait.SLEEP) and self._quiet_seconds() < IO_SECONDS

    def _may_continue(self) -> bool:
        """Whether the code should keep its slot, although none of its calls runs here."""
        code, events = self.code, self.code.events
        if code.returned:
            return False
        has_calls = any(not call.is_cancelled for call in code.calls.values())
        if not has_calls:
            if not (timer := events.earliest()) or events.has_timer_within(SHORT_SECONDS):
                return True
            # If it were evicted, I/O under a timeout would not continue before that has expired.
            return self._is_waiting(IO_SECONDS if timer.is_sleep else None)
        if self._is_waiting(LOCK_SECONDS if code.waits.has(Wait.LOCK) else IO_SECONDS):
            return True
        if not events.is_durable:
            return self._is_sleeping() or (
                code.waits.has(Wait.OWN) and self._quiet_seconds() < ORDER_SECONDS
            )
        is_polling = self._quiet_seconds() > IO_SECONDS
        return not self._skips_time and not is_polling and events.has_timer_within(SHORT_SECONDS)

    def _record_timers(self) -> bool:
        """Adds the calls that a suspension needs first. Returns whether there are any."""
        code, events = self.code, self.code.events
        if code.returned or not events.is_durable:
            return False
        room = OPEN_CALLS_MAX - len(code.open) - RESERVED_CALLS // 2
        has_added = events.make_durable(room, is_exact=self._skips_time)
        if room > DURABLE_TIMERS_MAX and code.waits.has(Wait.LOCK) and not self._skips_time:
            has_added |= events.add_wake()  # If this process ends, nothing else would resume it.
        has_added |= bool(events.unrecorded)
        events.record()
        return has_added

    async def _suspend(self) -> None:
        if self._refusals > 1:
            # An inline call is ready, yet none could be started.
            if unknown := self.code.history():
                await self._sync({"missing": min(unknown)})
            if not await self._pause():
                return
        self.code.waits.give_up()
        self._notifications = self.code.notifications
        await self._sync({"suspend": True})
        self._refusals += 1
        self._declined.clear()

    def _quiet_seconds(self) -> float:
        return self.code.loop.time() - self._progressed_at

    def _progressed(self) -> None:
        self._progressed_at, self._interval = self.code.loop.time(), POLL_SECONDS[0]
        self._refusals = 0

    async def _pause(self) -> bool:
        """Waits for a change, or for the polling interval. Returns true in the second case."""
        expired = False

        def expire() -> None:
            nonlocal expired
            expired, self._interval = True, min(self._interval * 2, POLL_SECONDS[1])
            self.wake()

        timer = self.code.loop.call_later(self._interval, expire)
        try:
            await self.code.changed.wait()
        finally:
            timer.cancel()
        return expired

    async def _sync(self, request: Json, local: Local | None = None) -> Json:
        code = self.code
        request["from"], request["recorded"] = code.received, code.recorded
        request["runtime"], request["cleanup"] = RUNTIME, self._cleanup_steps
        if local:
            request["start"] = list(local)
        response = await self._host.sync(request, local or {})
        if response["status"] != "running":
            raise _Detached(response["status"])
        code.run, self._is_root = response["run"], response.get("is_root", False)
        code.open = set(response.get("open", ()))
        code.recorded = max(code.recorded, response["length"] + len(code.open))
        for entry in response.get("entries", ()):
            code.receive(entry)
        for claim in response.get("claims", ()):
            self._running.add(claim["step"])
            self._refusals = 0
        self._declined.update(id for id in local or () if id in code.inline)
        self._is_behind, self._synced_at = code.received < response["length"], code.loop.time()
        return response
