"""The time of a test run, which skips to the next timer whenever no code is running."""

from __future__ import annotations

import asyncio
import heapq
import itertools
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

SLOW_SECONDS = 0.1
"""Code that ends sooner takes no time, so that runs are repeatable. Slower code takes real time."""

Action = Callable[[], object]


@dataclass(order=True)
class Timer:
    due: datetime
    number: int
    action: Action | None = field(compare=False)

    def cancel(self) -> None:
        self.action = None


class Activity:
    """Code that is really running."""

    def __init__(self, clock: Clock, work: Coroutine[Any, Any, Any]) -> None:
        self._clock, self.task = clock, asyncio.ensure_future(work)
        self.touch()

    def touch(self) -> None:
        """Counts its duration from now."""
        self.since, self.real_since = self._clock.now, time.monotonic()

    def cancel(self) -> None:
        self.touch()
        self.task.cancel()


class Clock:
    def __init__(self, now: datetime) -> None:
        self.now = now
        self._timers: list[Timer] = []
        self._numbers = itertools.count()
        self._activities: set[Activity] = set()
        self._changed = asyncio.Event()
        self._failure: BaseException | None = None
        self._is_closed = False

    def after(self, delay: timedelta, action: Action) -> Timer:
        """Schedules an action. Actions that are due together run in the order of scheduling."""
        timer = Timer(self.now + max(delay, timedelta()), next(self._numbers), action)
        heapq.heappush(self._timers, timer)
        self._changed.set()
        return timer

    def soon(self, action: Action) -> Timer:
        return self.after(timedelta(), action)

    def run(self, work: Coroutine[Any, Any, Any], then: Callable[[Any], None]) -> Activity:
        """Starts code. `then` receives its result, or `None` if it was cancelled."""

        def ended(task: asyncio.Future[Any]) -> None:
            self._activities.remove(activity)
            self._changed.set()
            try:
                if not self._is_closed:
                    then(None if task.cancelled() else task.result())
            except Exception as error:
                self.fail(error)

        activity = Activity(self, work)
        activity.task.add_done_callback(ended)
        self._activities.add(activity)
        return activity

    def fail(self, error: BaseException) -> None:
        """Ends the run with an error that the task's code cannot catch."""
        self._failure = self._failure or error
        self._changed.set()

    async def run_until(self, is_done: Callable[[], bool]) -> bool:
        """Returns false if nothing is left that could make `is_done` true."""
        while not self._failure:
            while self._timers and not self._timers[0].action:
                heapq.heappop(self._timers)
            if is_done() or not (self._timers or self._activities):
                return is_done()
            seconds = self._real_delay(self._timers[0].due) if self._timers else 60
            if seconds > 0:
                self._changed.clear()
                handle = asyncio.get_running_loop().call_later(seconds, self._changed.set)
                await self._changed.wait()
                handle.cancel()
            elif (timer := heapq.heappop(self._timers)).action:
                self.now = timer.due
                timer.action()
        raise self._failure

    async def close(self) -> None:
        self._is_closed = True
        for activity in self._activities:
            activity.cancel()
        await asyncio.gather(*(it.task for it in self._activities), return_exceptions=True)

    def _real_delay(self, due: datetime) -> float:
        """A timer fires while code runs only if that code has really taken so long."""
        if not self._activities:
            return 0
        reached = min(it.real_since + (due - it.since).total_seconds() for it in self._activities)
        slow = max(it.real_since for it in self._activities) + SLOW_SECONDS
        return max(reached, slow) - time.monotonic()
