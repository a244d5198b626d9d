"""Native timers and the results of threads, which a replay must see at their original points.

They happen only when the driver says so, between journal entries. Those that have happened are
recorded with the next request, so a timer that is cancelled in time costs nothing, and one that
fires costs no request of its own. A timer that is pending at a suspension becomes a `timer` call.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import heapq
import itertools
import re
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from .._transport.loops import settle
from .._worker.state import Returned
from .calls import Call
from .clock import task_clock, thread_clock
from .origins import current_origin, origin
from .starts import Key, Starts
from .tasks import OwnFuture, current_branch
from .versions import Since
from .waits import Wait

if TYPE_CHECKING:
    from .execution import Execution

SHORT_SECONDS = 1.0
"""Waiting for a timer that is due sooner is cheaper than suspending."""

DELAY_SECONDS_MAX = 10 * 365 * 86400.0
"""A longer delay, such as infinity, means that the timer never fires."""

DURABLE_TIMERS_MAX = 25
"""Only the earliest timers need a call. The function records the next ones when it resumes."""

RECORD_EVENTS_MAX = 2000
"""Keeps a record below the size limit of a value."""

FREE_WAKES = {True: 10, False: 1000}
BACKOFF_SECONDS_MAX = 3600
"""A polling loop would use up the task's steps during a long wait. After it has woken the function
this often without any result, its short or long timers are delayed, by up to this duration."""

JITTER_MS = 50
"""How far the same duration could differ in earlier releases, which read a real clock."""

_OWN_ID = re.compile(r"(?:^|\.)asyncio\.(timer|events)-\d+$")


def own_kind(id: str) -> str | None:
    """Returns `timer` or `events` for a call that the runtime made and the code did not."""
    return found[1] if "asyncio." in id and (found := _OWN_ID.search(id)) else None


class Timer(asyncio.TimerHandle):
    def __init__(self, events: Events, key: Key, delay: float, *call: Any) -> None:
        callback, args, context = call
        #: When it ends by the code's clock, and by the loop's.
        self.end_micros, self.due = events.code.clock.after(delay), events.now() + delay
        super().__init__(self.end_micros / 1e6, callback, args, events.code.loop, context)
        self.key, self.call, self._events = key, call, events
        self.is_sleep = getattr(callback, "__name__", "") == "_set_result_unless_cancelled"
        self.is_short = key.delay_ms < SHORT_SECONDS * 1000
        self.is_short_sleep = self.is_sleep and self.is_short
        #: The ID of its `timer` call.
        self.id = ""
        #: The loop's own timer, once the function no longer decides when it fires.
        self.native: asyncio.TimerHandle | None = None

    __hash__ = object.__hash__
    __eq__ = object.__eq__

    def move_start(self, time_ms: int) -> None:
        self.due += (time_ms - self.key.time_ms) / 1000
        self.key = self.key._replace(time_ms=time_ms)

    def cancel(self) -> None:
        asyncio.Handle.cancel(self)
        self.call = ()
        self._events.remove(self)


class Job:
    """A function that runs in an executor."""

    def __init__(self, key: Key, inner: asyncio.Future[Any]) -> None:
        self.key, self.inner = key, inner
        self.outer = OwnFuture(loop=inner.get_loop())

    def deliver(self) -> None:
        error = None if self.inner.cancelled() else self.inner.exception()
        if self.outer.done():
            return
        if self.inner.cancelled():
            self.outer.cancel()
        elif error is not None:
            self.outer.set_exception(error)
        else:
            self.outer.set_result(self.inner.result())


Event = Timer | Job


class Events:
    def __init__(self, code: Execution) -> None:
        self.code = code
        #: If false, events happen in real time and are not recorded.
        self.is_durable = True
        #: True in the test kit, which ignores the real time that passes.
        self.skips_time = False
        self.timers: dict[Timer, None] = {}
        #: The jobs whose results the code has yet to receive.
        self.finished: dict[Job, None] = {}
        #: The open `timer` calls. One without a timer only wakes the function.
        self.calls: dict[str, Timer | None] = {}
        #: How many `timer` calls have ended since the code last received a result.
        self.wakes = 0
        #: The events that have happened but are not recorded, by the number of entries seen.
        self.unrecorded: dict[int, list[list[Any]]] = {}
        self.starts = Starts()
        self._heap: list[tuple[float, int, Timer]] = []
        self._numbers = itertools.count()
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_for: Timer | None = None
        self._jobs = 0
        self.running_jobs: dict[Job, None] = {}
        #: Every event that the code has created during a replay, even if it is over.
        self._by_position: dict[str, Event] = {}
        #: The same, by the entries seen and the duration.
        self._groups: defaultdict[tuple[int, int], list[Event]] = defaultdict(list)

    def now(self) -> float:
        """Returns the real time of the loop."""
        return self.code.outside.copy().run(self.code.loop.time)

    def time_ms(self) -> int:
        """Returns the real Unix time."""
        return round(self.code.outside.copy().run(time.time) * 1000)

    def add_timer(self, delay: float, callback: Any, args: Any, context: Any) -> Timer:
        delay, name = min(max(delay, 0), DELAY_SECONDS_MAX), getattr(callback, "__name__", "")
        delay_ms, has_duration = round(delay * 1000), self.code.runtime >= Since.DURATIONS
        key = self._key(f"{name} {delay_ms if has_duration else delay < SHORT_SECONDS}", delay_ms)
        context = contextvars.copy_context() if context is None else context
        timer = Timer(self, key, delay, callback, args, context)
        if timer.is_sleep and (task := current_branch()):
            task.next_wait = Wait.SLEEP
        self.timers[timer] = None
        self._remember(timer)
        if not self.is_durable:
            self._release(timer)
        elif delay < DELAY_SECONDS_MAX:
            if len(self._heap) > 2 * len(self.timers) + 64:
                self._rebuild_heap()
            heapq.heappush(self._heap, (timer.due, next(self._numbers), timer))
            if self.stores_starts:
                self.starts.unstored[timer] = None
        return timer

    @property
    def stores_starts(self) -> bool:
        return self.code.runtime >= Since.TIMER_STARTS and not self.skips_time

    def _rebuild_heap(self) -> None:
        self._heap = [(it.due, number, it) for _, number, it in self._heap if it in self.timers]
        heapq.heapify(self._heap)

    def add_job(self, submit: Any, executor: Any, function: Any, args: Any) -> Any:
        is_thread = executor is None or isinstance(executor, ThreadPoolExecutor)
        own = (
            current_origin().branch(f"{self.code.clock.library()} NoneType") if is_thread else None
        )
        if own and self.code.runtime >= Since.NATIVE_EVENTS:
            # With the function's context, a step that the thread calls is recorded.
            clock = (task_clock() or self.code.clock).fork()
            # `to_thread` enters a context of its own, which it has copied already.
            given = getattr(getattr(function, "func", None), "__self__", None)
            context = contextvars.copy_context()
            if isinstance(given, contextvars.Context):
                given.run(thread_clock.set, clock)
            context.run(origin.set, own)
            context.run(thread_clock.set, clock)
            function = functools.partial(context.run, function)
        if not self.is_durable:
            return submit(executor, function, *args)
        job = self._track(submit(executor, function, *args), "")
        if own:
            own.is_withdrawn = job.outer.cancelled
        self.code.waits.add(job, Wait.IO)
        return job.outer

    async def await_thread(self, work: Awaitable[Any]) -> Any:
        """Awaits a thread that a library manages, and makes its end an event."""
        job = self._track(OwnFuture(loop=self.code.loop), "anyio")
        token = thread_clock.set((task_clock() or self.code.clock).fork())
        try:
            try:
                ended = Returned(await work)
            except Exception as error:
                ended = Returned(error=error)
            settle(job.inner, ended)
            return (await job.outer).unwrap()
        finally:
            job.outer.cancel()
            with contextlib.suppress(ValueError):  # The garbage collector is closing it.
                thread_clock.reset(token)

    @property
    def has_running_thread(self) -> bool:
        return len(self.running_jobs) > self.code.waits.blocked_threads

    def _track(self, inner: asyncio.Future[Any], library: str) -> Job:
        job = Job(self._key("job", -1, library), inner)
        self._jobs += 1
        self.running_jobs[job] = None
        self._remember(job)
        job.inner.add_done_callback(lambda _: self._job_ended(job))
        job.outer.add_done_callback(lambda _: self._job_delivered(job))
        return job

    def _key(self, kind: str, delay_ms: int, library: str = "") -> Key:
        position = current_origin().position(f"{library or self.code.clock.library()} {kind}")
        return Key(position, self.code.seen, self.time_ms(), delay_ms)

    def _remember(self, event: Event) -> None:
        if self.code.is_catching_up:
            self._by_position[event.key.position] = event
            self._groups[event.key.seen, event.key.delay_ms].append(event)

    def _job_ended(self, job: Job) -> None:
        code = self.code
        code.waits.forget(job)
        del self.running_jobs[job]
        has_rivals = self._jobs > 1 or self.timers or len(code.tasks) > 1 or code.has_calls
        if self.is_durable and has_rivals and not job.outer.done():
            self.finished[job] = None
            code.notify()
        else:
            job.deliver()

    def _job_delivered(self, job: Job) -> None:
        self._jobs -= 1
        self.finished.pop(job, None)
        # Its thread may have started in the first run, and have made calls after its cancellation.
        if not self.code.is_catching_up or isinstance(job.inner, OwnFuture):
            job.inner.cancel()

    def remove(self, timer: Timer) -> None:
        self.timers.pop(timer, None)
        self.starts.unstored.pop(timer, None)
        if timer.native:
            timer.native.cancel()
        if self.calls.pop(timer.id, None):
            self.code.cancelled.add(timer.id)

    def earliest(self) -> Timer | None:
        while self._heap and self._heap[0][2] not in self.timers:
            heapq.heappop(self._heap)
        return self._heap[0][2] if self._heap else None

    def has_timer_within(self, seconds: float) -> bool:
        timers = filter(None, [self.earliest()]) if self.is_durable else self.timers
        return any(timer.due - self.now() < seconds for timer in timers) and seconds > 0

    def due(self) -> Event | None:
        """Returns an event that can happen now, or else sets an alarm for the next timer."""
        if self.finished:
            return next(iter(self.finished))
        if not (timer := self.earliest()):
            return None
        if (remaining := timer.due - self.now()) <= 0:
            return timer
        if self._alarm_for is not timer:
            self.disarm()
            self._alarm_for = timer
            self._alarm = self.code.loop.call_later(remaining, self._ring)
        return None

    def _ring(self) -> None:
        self._alarm_for = None
        self.code.changed.set()

    def disarm(self) -> None:
        if self._alarm:
            self._alarm.cancel()
        self._alarm = self._alarm_for = None

    def fire(self, event: Event) -> None:
        self.code.expect_activity()
        if isinstance(event, Job):
            self.finished.pop(event, None)
            event.deliver()
        elif event in self.timers:
            self.remove(event)
            self.code.clock.advance(event.end_micros)
            self.code.call_soon(*event.call)

    def fire_and_record(self, event: Event) -> None:
        code = self.code
        self.unrecorded.setdefault(code.seen, []).append([code.events_seen, str(event.key)])
        code.events_seen += 1
        self.fire(event)
        if len(self.unrecorded[code.seen]) >= RECORD_EVENTS_MAX:
            self.record()

    def record(self) -> None:
        """Puts the unrecorded events ahead of the unsent calls, which may depend on them."""
        # A rewind withdraws calls by `seen`, so each value of it has its own record.
        records = []
        for seen, events in self.unrecorded.items():
            args = {"seen": seen, "events": events}
            records.append(self._call("events", {"args": args}, "value", seen))
        self._send(records)
        self.unrecorded.clear()

    def record_starts(self) -> None:
        """Records the starts of timers that no call has carried."""
        records = []
        for seen, keys in self.starts.take(RECORD_EVENTS_MAX):
            args = {"seen": seen, "events": [], "starts": keys}
            records.append(self._call("events", {"args": args}, "value", seen))
        self._send(records)

    def make_durable(self, room: int) -> bool:
        """Adds calls for the earliest timers."""
        live = (item for item in self._heap if item[2] in self.timers)
        earliest = (timer for _, _, timer in heapq.nsmallest(DURABLE_TIMERS_MAX, live))
        timers = [timer for timer in earliest if not timer.id][: max(room, 0)]
        calls = []
        for timer in timers:
            seconds = timer.key.delay_ms / 1000 if self.skips_time else timer.due - self.now()
            excess = self.wakes - FREE_WAKES[timer.is_short]
            if excess >= 0 and self.code.has_calls and timer.key.seen > self.code.last_result:
                seconds = max(seconds, _backoff(excess))
            calls.append(self._timer_call(seconds, timer))
            timer.id = calls[-1].id
            self.starts.unstored.pop(timer, None)
        self._send(calls)
        return bool(calls)

    def add_wake(self) -> bool:
        """Makes sure that the function resumes soon, even if none of its calls settles."""
        if None in self.calls.values():
            return False
        self._send([self._timer_call(_backoff(self.wakes + 2), None)])
        return True

    def _timer_call(self, seconds: float, timer: Timer | None) -> Call:
        step = {"uses": "timer", "with": {"for": f"{max(round(seconds * 1000), 1)}ms"}}
        call = self._call("timer", step, "step", timer.key.seen if timer else self.code.seen)
        call.hint, self.calls[call.id] = str(timer.key) if timer else "", timer
        return call

    def _call(self, name: str, step: Any, kind: str, seen: int) -> Call:
        id = self.code.unused_id(("asyncio", name))
        call = Call(name, f"asyncio:{name}", id, step, lambda _: None, kind)
        call.id, call.seen = id, seen
        return call

    def _send(self, calls: list[Call]) -> None:
        for call in reversed(calls):
            self.code.unsent[call.id] = call
            self.code.unsent.move_to_end(call.id, last=False)

    def find(self, key: Key, *, is_last_chance: bool) -> Event | None:
        """Returns the event of this run that a recorded key stands for."""
        event = self._by_position.get(key.position)
        jitter_ms = 0 if self.code.runtime >= Since.DURATIONS else JITTER_MS
        if event and abs(event.key.delay_ms - key.delay_ms) <= jitter_ms:
            return event
        # Its branch has been renamed, or was started in another order.
        others = self._groups.get((key.seen, key.delay_ms), []) if is_last_chance else []
        return min(others, key=self._is_over, default=None)

    def is_replaced(self, key: Key) -> bool:
        """Whether the code has set a new timer where it used to set one that `find` misses."""
        recorded = self.code.replay.timer_keys
        return key.delay_ms >= 0 and any(
            timer.key.seen == key.seen
            and not any(self.find(it, is_last_chance=True) is timer for it in recorded)
            for timer in self.timers
        )

    def _is_over(self, event: Event) -> bool:
        return event.outer.done() if isinstance(event, Job) else event not in self.timers

    def adopt(self, id: str, timer: Event | None) -> None:
        """Connects an open `timer` call to its timer, or cancels it."""
        if not isinstance(timer, Timer) or timer not in self.timers or timer.id:
            self.code.cancelled.add(id)
            return
        timer.id, self.calls[id] = id, timer

    def settled(self, id: str, status: str, timer: Event | None) -> None:
        """Handles the entry of a `timer` call."""
        self.calls.pop(id, None)
        if status != "cancelled":
            self.wakes += 1
            if timer:
                self.fire(timer)
        elif isinstance(timer, Timer) and timer.id == id:
            timer.id = ""

    def end_replay(self) -> None:
        keys = self.code.replay.timer_starts
        if self._by_position:
            found = ((self.find(key, is_last_chance=True), key) for key in keys)
            stored = ((timer, key) for timer, key in found if isinstance(timer, Timer))
            self.starts.restore(stored, self.code.seen, self.time_ms())
            self._rebuild_heap()
        keys.clear()
        self._by_position.clear()
        self._groups.clear()

    def release(self, keep: Callable[[Timer], bool] = lambda _: True) -> None:
        """Leaves events to real time from now on. A timer may belong to a shared client."""
        was_durable, self.is_durable = self.is_durable, False
        self.disarm()
        self._heap.clear()
        self.starts.unstored.clear()
        self.calls.clear()
        for timer in list(self.timers):
            if not keep(timer):
                self.remove(timer)
            elif was_durable:
                self._release(timer)
        for job in list(self.finished):
            job.deliver()

    def _release(self, timer: Timer) -> None:
        call_later, delay = self.code.loop.call_later, timer.due - self.now()
        timer.native = self.code.outside.copy().run(call_later, delay, self.fire, timer)


def _backoff(count: int) -> float:
    return float(min(2 ** min(count, 20), BACKOFF_SECONDS_MAX))
