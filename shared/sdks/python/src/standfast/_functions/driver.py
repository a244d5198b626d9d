"""One attempt of a function: replays its journal, sends its calls, and suspends or returns."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import secrets
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol

from .._handlers import Handler
from .._worker.state import AttemptState, Returned
from ..errors import StandfastError, UsageError
from ..types import Json
from .branches import unfinished_branch
from .cache import Cache
from .calls import Call
from .cleanup import Cleanup
from .clock import Clock
from .delivery import Delivery, Mismatch
from .events import DURABLE_TIMERS_MAX, Event, Timer, own_kind
from .execution import Execution
from .identity import canonical, digest
from .old_journals import OldClock
from .pacing import POLL_SECONDS, Pacing, Restart
from .signals import Offer
from .tasks import FunctionTask
from .versions import RUNTIME, Since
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
"""How many calls run in a function's own slot. Further steps use the worker's free slots."""

Local = Mapping[str, tuple[Handler, Any]]
"""The handler and the arguments of each call to start, by ID."""


class Host(Protocol):
    """A worker's connection, or the journal of an offline replay.

    It may also have `is_full` (no slot is free), `skips_time` (suspending takes no time),
    `wake()` (resumes the function after its suspension) and `beginning()` (the time and the seed
    with which a function starts).
    """

    cache: Cache
    handlers: Mapping[str, Handler]
    is_draining: bool
    driver: Driver | None

    @property
    def free_slots(self) -> int: ...

    def sync(self, request: Json, local: Local) -> Awaitable[Json]:
        """Sends a request, runs the claimed calls, and reports each to `Driver.call_ended`."""

    def hand_back(self) -> None:
        """Cancels the attempt so that another worker continues it."""


def _beginning() -> tuple[int, str]:
    return time.time_ns() // 1_000_000, secrets.token_hex(16)


class _Detached(Exception):
    """The server has ended the attempt. The argument is the response's status."""


class Driver:
    """Runs on the application's event loop, outside the context of the function's code."""

    def __init__(self, host: Host, attempt: AttemptState, definition: Any) -> None:
        self._host, self._attempt, self._definition = host, attempt, definition
        self._input = canonical("", attempt.claim.get("input"))
        self._digest = digest(self._input)
        self._cleanup_steps = [
            h.name for h in host.handlers.values() if getattr(h, "is_cleanup", 0)
        ]
        self._restarts = 0
        self._use(self._new_code())
        self._running: set[str] = set()
        self._ended: list[tuple[str, Json]] = []
        #: Inline and local calls that the server has declined to start since the last poll.
        self._declined: set[str] = set()
        self._is_behind = False
        self._is_root: bool | None = None
        self._open_at_close = OPEN_CALLS_MAX + 1
        self._refusals = self._notifications = 0
        #: The value of `last_result` at the last request that only recorded the starts of timers.
        self._starts_recorded_at = -1
        self._synced_at = self.code.loop.time()

    def _use(self, code: Execution) -> None:
        self.code, code.cleanup_steps = code, self._cleanup_steps
        self._pacing = Pacing(code, self._host, self._restarts)
        code.events.skips_time = self._pacing.skips_time
        self._delivery = Delivery(code, self._pacing)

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
                except Mismatch as mismatch:
                    await self._sync(mismatch.request)
                    raise StandfastError(str(mismatch)) from None
                except Restart:
                    self.code.close()
                    self._restarts += 1
                    self._use(self._new_code())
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
        is_next = self._attempt.claim["attempt"] == cached.attempt.claim["attempt"] + 1
        self._attempt.is_sensitive |= cached.attempt.is_sensitive
        cached.attempt = self._attempt
        self._use(cached)
        await self._sync({})
        while self._is_behind and cached.run == run:
            await self._sync({})
        if cached.run == run and (is_next or cached.can_catch_up()):
            return True
        cached.close()
        self._use(fresh)
        return False

    async def _start(self, main: Callable[[], Awaitable[Any]]) -> None:
        """Reads the journal, and starts the code."""
        code = self.code
        now_ms, seed = getattr(self._host, "beginning", _beginning)()
        code.clock, code.beginning = Clock(now_ms, seed), {"started_at_ms": now_ms, "seed": seed}
        if self._attempt.claim["attempt"] > 1:
            first = await self._sync({"describe": True})
            while self._is_behind:
                await self._sync({})
            code.runtime, described = first.get("runtime", RUNTIME), first.get("described", {})
            open = {id: described.get(id, {}) for id in first.get("open", ()) if id in code.open}
            if terms := first.get("cleanup"):
                code.cleanup = Cleanup(code, terms)
                settled = {entry["step"] for entry in code.entries}
                open |= {id: it for id, it in described.items() if id not in settled}
            code.replay.load(code.entries, open, first.get("delivered", 0))
            if "seed" in first:
                code.beginning = {name: first[name] for name in code.beginning}
                code.clock = Clock(first["started_at_ms"], first["seed"])
            elif code.entries or open:
                code.clock = OldClock(now_ms, seed, code.entries, open)
        code.start(main)
        self._pacing.progressed()

    async def _advance(self) -> Returned | None:
        """Takes the most urgent action. Returns the outcome once the attempt can complete."""
        code, changes = self.code, self.code.replay.changes
        await code.idle()
        if code.runtime < Since.HINTS and code.entries and not code.returned:
            await self._pacing.finish_short_waits()
        code.changed.clear()
        if report := changes.changed_data:
            raise Mismatch(report["missing"], report)
        if code.returned and not code.is_frozen:
            code.freeze(code.returned)
            is_success = not code.returned.error and not code.cleanup
            if (
                is_success
                and code.tasks
                and self._cleanup_steps
                and code.runtime >= Since.UNWINDING
            ):
                code.unwind_branches()
                return None
        if (
            not code.is_frozen
            and (offers := code.signals.offers())
            and await self._pass_signal(offers)
        ):
            pass
        elif code.cleanup and not code.is_frozen and await self._delivery.clean_up(code.cleanup):
            pass
        elif self._ended:
            self._collect()
        elif inserted := changes.inserted:
            self._delivery.report(inserted.id, inserted)
        elif changes.is_urgent or (changes.unreported and code.returned):
            await self._sync(changes.next_report(BATCH_CALLS_MAX, BATCH_BYTES))
        elif code.returned and code.returned.error:
            self._delivery.check_failure(code.returned.error)
            self._delivery.match_records()  # To cancel a call whose timeout has ended the code.
            if code.cancelled:
                await self._cancel()
            elif not code.entries and self._has_unread_calls():
                await self._report_discarded()
            elif not self._running:
                return code.returned
            else:
                await code.changed.wait()
        elif code.replay.swapped:
            self._delivery.report_swap(code.replay.swapped)
        elif code.replay.milestones and code.replay.milestones[0].seen <= code.seen:
            await self._delivery.pass_milestones()
        elif code.entries:
            await self._delivery.deliver(code.entries[0])
            self._refusals = 0
        elif self._is_behind:
            await self._sync({})
        elif code.is_catching_up or code.replay.unmatched:
            await self._delivery.match_open_calls()
        elif changes.unreported:
            await self._sync(changes.next_report(BATCH_CALLS_MAX, BATCH_BYTES))
        elif event := self._due_event():
            self._fire(event)
        elif code.cancelled:
            await self._cancel()
        elif self._should_hand_back():
            if not self._running:
                self._host.hand_back()
            await code.changed.wait()
        elif self._must_report_discarded():
            await self._report_discarded()
        elif batch := self._batch():
            await self._send(batch)
        elif local := self._startable_inline():
            # A tool's context may have changed while it waited for its approval.
            if tools := [call.message() for id in local if (call := code.inline[id]).refresh]:
                await self._sync({"calls": tools})
            await self._sync({}, local)
        else:
            return await self._rest()
        return None

    def _should_hand_back(self) -> bool:
        """Unfinished code gets the grace period like a step, but starts no side effect in it."""
        code = self.code
        if not self._host.is_draining or not code.calls or code.returned:
            return False
        waiting = (call for id, call in code.calls.items() if id not in self._running)
        return not code.waits.has(Wait.UNFINISHED) or any("effect" in it.step for it in waiting)

    async def _pass_signal(self, offers: list[Offer]) -> bool:
        """Delivers the oldest signal. Returns false if an older one is still pending."""
        code = self.code
        competing = code.signals.competing_calls(offers)
        # The server settles a new wait at once if it has buffered a signal for it.
        unsent = (call for call in competing if not code.cleanup and code.is_new(call))
        if calls := list(itertools.islice(unsent, min(self._room(), BATCH_CALLS_MAX))):
            code.events.record()
            for call in calls:
                if call in code.replay.unmatched:
                    code.release(call)
            await self._send([*self._own_calls(), *calls][:BATCH_CALLS_MAX])
        elif competing and self._is_behind:
            await self._sync({})
        elif code.signals.is_overtaken(offers[0], competing):
            return False
        else:
            code.signals.accept(offers[0])
        return True

    def _collect(self) -> None:
        """Turns the completions of local calls into entries, which saves a request."""
        code = self.code
        # The responses to one commit arrive in any order.
        ended, self._ended = sorted(self._ended, key=lambda it: it[1].get("position", 0)), []
        for id, response in ended:
            self._running.discard(id)
            self._declined.discard(id)
            if id not in code.open:
                continue
            call = code.calls[id]
            call.has_run = True
            if "concurrency" in call.step:
                self._offer_next(call)
            # Only the journal has the fingerprint of a call whose arguments have changed.
            if response.get("position") == code.received and id not in code.replay.ids:
                entry = {"step": id, "status": "succeeded", "fingerprint": call.fingerprint}
                code.receive(
                    {**entry, "output": response.get("output"), "at_ms": response["at_ms"]}
                )
            else:
                self._is_behind = True
                if call.is_cancelled:  # It could not be cancelled while it ran.
                    code.cancelled.add(id)

    def _offer_next(self, ended: Call) -> None:
        """Lets the oldest call that waits for the same limit start without a poll."""
        for id, call in self.code.inline.items():
            if id in self._declined and call.name == ended.name and id not in self._running:
                return self._declined.remove(id)

    def _due_event(self) -> Event | None:
        code = self.code
        if code.returned or not (event := code.events.due()):
            return None
        if not (isinstance(event, Timer) and event.is_short):
            return event
        # A loop of short timers must not keep the function from sending calls, or in its slot.
        is_leaving = not self._running and (self._pacing.is_polling or self._host.is_draining)
        has_work = code.cancelled or self._can_send()
        return None if has_work or (is_leaving and code.has_calls) else event

    def _fire(self, event: Event) -> None:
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
        reserved = RESERVED_CALLS if self.code.runtime >= Since.NATIVE_EVENTS else 0
        return max(OPEN_CALLS_MAX - reserved - len(self.code.open), 0)

    def _can_send(self) -> bool:
        return bool(self.code.unsent) and self._room() > 0

    def _must_report_discarded(self) -> bool:
        """Whether the next new call may repeat calls whose results the code has not received."""
        code = self.code
        call = next(iter(code.unsent.values()), None)
        if not call or not (code.discarded or code.abandoned.may_repeat(call)):
            return False
        if not code.open.isdisjoint(code.unsent):
            return False  # The code may have made the open calls first.
        if code.abandoned.may_repeat(call):
            code.events.record()  # A replay must know the timeout, so that is sent first.
            if not self._own_calls():
                code.discarded += code.abandoned.take_before(call)
        return bool(code.discarded)

    def _has_unread_calls(self) -> bool:
        """Whether ended code has left calls that a later turn or the task's caller may repeat."""
        code = self.code
        code.discarded, code.unread_calls = code.discarded + code.unread_calls, []
        return bool(code.discarded) and not code.cleanup

    async def _report_discarded(self) -> None:
        code = self.code
        ids, code.discarded = code.discarded[:BATCH_CALLS_MAX], code.discarded[BATCH_CALLS_MAX:]
        await self._sync({"abandon": ids})

    def _batch(self) -> list[Call]:
        """Selects unsent calls. Recorded ones go first, so that a mismatch starts nothing new."""
        code = self.code
        if not code.unsent:
            return []
        calls: Iterator[Call]
        if recorded := code.unsent.keys() & code.open:
            calls = (call for call in code.unsent.values() if call.id in recorded)
            room = len(recorded)
        else:
            if self._can_send():
                code.events.record()
            may_repeat = code.abandoned.may_repeat
            calls = itertools.takewhile(lambda call: not may_repeat(call), code.unsent.values())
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
        if not self._is_root and any(call.kind == "continue" for call in batch):
            await self._sync({})
            if self._is_root:
                return
            raise UsageError(
                "`continue_as_new` is not available in a child task or a step of a plan; "
                "return a value and let the caller start the next task"
            )
        ready: list[tuple[Call, Handler]] = []
        for call in batch:
            if call.kind == "continue" and isinstance(call.task, FunctionTask):
                if self.code.is_new(call) and (error := unfinished_branch(self.code, call.task)):
                    raise error
            self._attach_starts(call)
            del self.code.unsent[call.id]
            if call.id in self.code.replay.ids or call.id in self.code.open:
                # It must run from its stored arguments, which a later request's claim contains.
                # Equal fingerprints do not imply equal arguments, because they omit defaults.
                continue
            if call.path[0] in self.code.refused_scopes:
                raise self.code.refused_scopes[call.path[0]]
            if handler := call.closure or call.local or self._named_handler(call):
                ready.append((call, handler))
        await self._sync({"calls": [call.message() for call in batch]}, self._admit(ready))
        if not own_kind(batch[-1].id):
            self._pacing.progressed()
            self._refusals = 0

    def _named_handler(self, call: Call) -> Handler | None:
        """Returns this worker's step for a call by name, unless a queue has to deliver it."""
        handler = self._host.handlers.get(call.step.get("uses", ""))
        if not handler or handler.defaults is not None:
            return None
        return None if "queue" in call.step or "queue" in (handler.step_defaults or {}) else handler

    def _attach_starts(self, call: Call) -> None:
        """The server keeps the first hint of a call, so only a new call can store a start."""
        code = self.code
        if not code.is_catching_up and code.is_new(call) and call.id not in code.open:
            code.events.starts.attach(call)

    def _startable_inline(self) -> Local:
        if self.code.inline.keys() <= self._running:
            return {}
        ready = (
            (call, handler)
            for id, call in self.code.inline.items()
            if id in self.code.open and id not in self._declined and id not in self._running
            if (handler := call.closure or call.local)
        )
        return self._admit(ready)

    def _admit(self, ready: Iterable[tuple[Call, Handler]]) -> Local:
        """Each depth has its own limit: running nodes may wait for a lock that a caller holds."""
        calls = self.code.calls
        used: dict[int, int] = defaultdict(int)
        for id in self._running:
            used[calls[id].depth if id in calls else 0] += 1
        local: dict[str, tuple[Handler, Any]] = {}
        spare = self._host.free_slots
        for call, handler in ready:
            has_room = used[call.depth] < LOCAL_CALLS_MAX
            may_fit = has_room or spare > 0 or self.code.waits.has(Wait.UNFINISHED)
            if len(local) == BATCH_CALLS_MAX or not may_fit:
                break
            if not (has_room or (call.local and spare > 0)):
                continue
            if call.excludes:
                others = (calls[id] for id in itertools.chain(self._running, local) if id in calls)
                if any(map(call.excludes, others)):
                    continue
            used[call.depth] += 1
            spare -= not has_room
            local[call.id] = handler, call.step.get("args")
        return local

    async def _rest(self) -> Returned | None:
        """Waits, suspends or returns, when there is nothing to deliver or send."""
        code = self.code
        if not code.returned and not self._running:
            self._pacing.release_locks()
        if code.cleanup and code.cleanup.ended and not code.returned and self._pacing.has_unwound():
            code.returned = code.cleanup.outcome()
        elif self._running or self._pacing.may_continue():
            has_starts = self._may_record_starts()
            if has_starts and code.events.starts.is_overdue(code.events.time_ms()):
                self._starts_recorded_at = code.last_result
                code.events.record_starts()
            elif self._running and code.open <= self._running:
                await (self._pacing.pause() if has_starts else code.changed.wait())
            elif await self._pacing.pause() and code.open:
                self._is_behind = True
                self._declined.clear()
        elif not code.returned or self._has_calls_to_run() or code.unsent or code.is_cleaning_up:
            if not self._record_timers():
                await self._suspend()
        elif code.events.unrecorded and (code.open or min(code.events.unrecorded) < code.seen):
            code.events.record()  # For a rewind, which replays a function that has returned.
        elif self._has_unread_calls():
            await self._report_discarded()
        elif request := self._closing_request():
            await self._sync(request)
        else:
            return code.returned
        return None

    def _has_calls_to_run(self) -> bool:
        """Returning withdraws a named step only if it waits for an approval or a retry."""
        return any(
            call.closure or not (call.has_run or call.step.get("approval", False) is not False)
            for call in self.code.inline.values()
        )

    def _may_record_starts(self) -> bool:
        """Whether a timer's start would be lost if the worker died during a running step.

        Each result allows one record, so that a polling loop does not use up the task's steps.
        """
        code = self.code
        is_exposed = bool(self._running and code.events.starts.unstored) and not code.returned
        return is_exposed and self._starts_recorded_at != code.last_result

    def _closing_request(self) -> Json | None:
        """Ends the remaining waits, and then returns unread signals to their mailboxes."""
        code = self.code
        is_last = not code.signals.is_passed_on and not code.cleanup
        if len(code.open) > CLOSE_CALLS_MAX or (is_last and code.may_get_signal):
            if len(code.open) < self._open_at_close:
                self._open_at_close = len(code.open)
                return {"close": True}
        unread, code.unread = code.unread[:BATCH_CALLS_MAX], code.unread[BATCH_CALLS_MAX:]
        return {"unread": unread} if unread and is_last else None

    def _record_timers(self) -> bool:
        """Adds the calls that a suspension needs first. Returns whether there are any."""
        code, events = self.code, self.code.events
        if code.returned or not events.is_durable:
            return False
        room = OPEN_CALLS_MAX - len(code.open) - RESERVED_CALLS // 2
        has_added = events.make_durable(room)
        if room > DURABLE_TIMERS_MAX and code.waits.has(Wait.LOCK) and not self._pacing.skips_time:
            has_added |= events.add_wake()  # If this process ends, nothing else would resume it.
        has_added |= bool(events.unrecorded or events.starts.unstored)
        events.record_starts()
        events.record()
        return has_added

    async def _suspend(self) -> None:
        if self._refusals > 1:
            # An inline call is ready, yet none could be started.
            if unknown := self.code.history():
                await self._sync({"missing": min(unknown)})
            if not await self._pacing.pause():
                return
        self.code.waits.give_up()
        if not self.code.is_frozen and (error := self.code.unsent_publication()):
            return self.code.finish(Returned(error=error))
        self._notifications = self.code.notifications
        await self._sync({"suspend": True})
        self._refusals += 1
        self._declined.clear()

    async def _sync(self, request: Json, local: Local | None = None) -> Json:
        code = self.code
        request["from"], request["recorded"] = code.received, code.recorded
        request["runtime"], request["cleanup"] = RUNTIME, self._cleanup_steps
        if "calls" in request and not code.recorded:
            request |= code.beginning
        if self._definition.is_pinned:
            request["pinned"] = True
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
