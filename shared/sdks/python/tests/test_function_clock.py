"""The time and the random numbers that a task's own code sees."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import pickle
import queue
import random
import secrets
import sys
import time
import uuid
from collections.abc import Awaitable, Callable
from datetime import date, datetime, timezone
from importlib import import_module
from operator import attrgetter
from typing import Any
from unittest import mock
from uuid import UUID, uuid1, uuid4

import anyio
import anyio.to_thread
import async_timeout
from pydantic import BaseModel, Field

import standfast as sf
from function_harness import FunctionTest
from harness import until
from standfast import sync
from standfast.testing import crash_test, replay, run_task


def now() -> float:
    return asyncio.get_running_loop().time()


async def with_remaining_time(deadline: float, call: Callable[[], Awaitable[Any]]) -> None:
    await asyncio.wait_for(call(), deadline - now())


async def with_anyio(deadline: float, call: Callable[[], Awaitable[Any]]) -> None:
    with anyio.fail_after(3600), anyio.CancelScope(deadline=deadline) as scope:
        await call()
    if scope.cancelled_caught:
        raise TimeoutError


async def with_comparison(deadline: float, call: Callable[[], Awaitable[Any]]) -> None:
    if anyio.current_time() >= deadline:
        raise TimeoutError
    await call()


async def with_backport(deadline: float, call: Callable[[], Awaitable[Any]]) -> None:
    async with async_timeout.timeout(3600), async_timeout.timeout_at(deadline):
        await call()


FORMS = [with_remaining_time, with_anyio, with_comparison, with_backport]

if sys.version_info >= (3, 11):

    async def with_timeout_at(deadline: float, call: Callable[[], Awaitable[Any]]) -> None:
        async with asyncio.timeout(3600), asyncio.timeout_at(deadline):
            await call()

    FORMS.append(with_timeout_at)


async def outcome(form: int, deadline: float, call: Callable[[], Awaitable[Any]]) -> str:
    try:
        await FORMS[form](deadline, call)
    except (TimeoutError, asyncio.TimeoutError):
        return "timed out"
    return "in time"


NUMPY_FUNCTIONS = attrgetter("rand", "sample", "normal", "seed")(import_module("numpy.random"))
"""Taken before any task has run, as `from numpy.random import rand` does."""


class Stamped(BaseModel):
    """Holds its factories from before the first task."""

    at: datetime = Field(default_factory=datetime.now)
    seconds: float = Field(default_factory=time.time)
    id: UUID = Field(default_factory=uuid4)


TIMES: list[Callable[[], Any]] = [
    *(time.time, time.time_ns, time.monotonic, time.perf_counter, time.monotonic_ns, time.gmtime),
    *(time.ctime, datetime.now, datetime.today, date.today, lambda: datetime.now(timezone.utc)),
    lambda: time.strftime("%c"),
]
DRAWS: list[Callable[[], Any]] = [
    *(random.random, uuid4, uuid1, secrets.token_hex, Stamped, lambda: os.urandom(5)),
    *(lambda: random.gauss(0, 1), lambda: random.sample(range(10**6), 3)),
    *(lambda: random.Random().random(), lambda: random.SystemRandom().random()),
    *(getattr(uuid, name) for name in ("uuid6", "uuid7") if hasattr(uuid, name)),
]


def read_all(sources: list[Callable[[], Any]] = TIMES + DRAWS) -> list[str]:
    return [repr(read()) for read in sources]


class Values(FunctionTest):
    def test_every_source_repeats_in_async_code_in_threads_and_in_synchronous_tasks(self) -> None:
        @self.app.task
        async def job() -> None:
            seen = [read_all(), *await asyncio.gather(self.echo(1), asyncio.to_thread(read_all))]
            await asyncio.sleep(0.01)
            await self.echo([*seen, read_all(), await anyio.to_thread.run_sync(read_all)])
            await sf.wait_for_signal("go")

        @self.app.task
        def blocking() -> None:
            first = read_all()
            time.sleep(0.01)
            self.echo.blocking([first, read_all()])
            sync.wait_for_signal("go")

        self.serve(cache_size=0)
        for task in (job, blocking):
            self.suspended(handle := task.start(), "signal.go-1")
            handle.signal("go")
            self.finish(handle)  # Another argument would be a mismatch.
            replay(task, handle.id)

    def test_numpys_shared_generator_repeats_too(self) -> None:
        numpy, pandas, seen = import_module("numpy"), import_module("pandas"), []
        shared = numpy.random.mtrand._rand  # SciPy and scikit-learn draw from it.
        rand, sample, normal, seed = NUMPY_FUNCTIONS

        @self.app.task
        async def job() -> None:
            seen.append([numpy.random.randn(), *pandas.Series(range(10**4)).sample(3)])
            seen[-1] += [rand(), sample(), *normal(size=2), shared.rand()]
            seed(1)
            await sf.sleep("1h")
            self.assertEqual(numpy.random.rand(), numpy.random.RandomState(1).rand())

        numpy.random.seed(2)
        replay(job, run_task(job).journal)
        self.assertEqual(seen[0], seen[-1])
        self.assertEqual(numpy.random.rand(), numpy.random.RandomState(2).rand())
        self.assertLess(pickle.loads(pickle.dumps(rand))(), 1)

    def test_the_time_is_that_of_the_last_entry_or_timer(self) -> None:
        start = datetime(2031, 5, 6, tzinfo=timezone.utc)

        @self.app.task
        def job() -> list[int]:
            times = [time.time()]
            sync.sleep("1h")
            times.append(time.time())
            for seconds in (60, 0.5):
                time.sleep(seconds)
                times.append(time.time())
            return [round(10 * (it - start.timestamp())) for it in times]

        self.assertEqual(crash_test(job, now=start).output, [0, 36_000, 36_600, 36_605])

    def test_values_differ_between_tasks_and_after_a_rewind(self) -> None:
        @self.app.task
        async def job() -> Any:
            await sf.checkpoint("start")
            before = read_all(DRAWS)
            await self.echo(1)
            return before, read_all(DRAWS)

        self.serve()
        first, other = self.finish(handle := job.start()), self.finish(job.start())
        self.rewind(handle, "echo-1")
        before, after = self.finish(handle)
        self.assertEqual(before, first[0])
        values = [*first[0], *first[1], *other[0], *other[1], *after]
        self.assertEqual(len(set(values)), len(values))

    def test_steps_logs_and_the_host_keep_the_real_ones(self) -> None:
        class Sampling(logging.Handler):
            def emit(self, record: logging.LogRecord) -> None:
                years.append(time.gmtime(record.created).tm_year)
                uuid4()

        @self.app.task
        async def job() -> Any:
            if not sf.is_replaying():
                logger.warning("only once")
            with contextlib.suppress(queue.Empty):
                queue.Queue[None]().get(timeout=0.001)
            await self.echo(str(uuid4()))
            years.append(await sf.run_step("year", lambda: date.today().year))
            random.seed(7)
            return date.today().year, random.random()

        years: list[int] = []
        logger, state = logging.Logger("application"), random.getstate()
        logger.addHandler(Sampling())
        output = crash_test(job, now=datetime(1999, 1, 9, tzinfo=timezone.utc)).output
        self.assertEqual(list(output), [1999, random.Random(7).random()])
        self.assertEqual((set(years), random.getstate()), ({date.today().year}, state))
        self.assertEqual(pickle.loads(pickle.dumps(TIMES[:2])), TIMES[:2])


class Clock(FunctionTest):
    def replayed(self, job: Any) -> list[Any]:
        """Runs a task with every form up to the signal `go`, and returns the replays' results."""
        self.serve(cache_size=0)
        results = []
        for form in range(len(FORMS)):
            self.suspended(handle := job.start(form), "signal.go-1")
            handle.signal("go")
            results.append(self.finish(handle))
        return results

    def test_a_deadline_that_was_missed_is_missed_in_a_replay(self) -> None:
        @self.app.task
        async def job(form: int) -> str:
            deadline = now() + 0.1
            time.sleep(0.11)
            result = await outcome(form, deadline, lambda: self.echo("too late"))
            await sf.wait_for_signal("go")
            return result

        self.assertEqual(self.replayed(job), ["timed out"] * len(FORMS))
        self.assertEqual(self.runs, [])

    def test_a_shared_deadline_cancels_one_call_and_skips_the_rest(self) -> None:
        @self.app.task
        async def job(form: int) -> list[str]:
            deadline = now() + 0.3
            first = await outcome(1, deadline, lambda: sf.wait_for_signal("never"))
            second = await outcome(form, deadline, lambda: self.echo("too late"))
            await sf.wait_for_signal("go")
            return [first, second]

        self.assertEqual(self.replayed(job), [["timed out"] * 2] * len(FORMS))
        self.assertEqual(self.runs, [])

    def test_a_loop_that_waits_for_the_clock_fails(self) -> None:
        @self.app.task
        async def job() -> None:
            deadline = time.monotonic() + 0.1
            while time.monotonic() < deadline:
                pass

        with mock.patch("standfast._functions.clock.POLL_SECONDS", 0.01):
            self.assertRaisesRegex(sf.UsageError, "sleep between the readings", run_task, job)

    def test_polling_the_clock_does_not_prevent_a_suspension(self) -> None:
        @self.app.task
        async def job() -> None:
            go = asyncio.ensure_future(sf.wait_for_signal("go"))
            while not go.done():
                now()
                await asyncio.sleep(0)

        with mock.patch("standfast._functions.pacing.IO_SECONDS", 0.1):
            self.serve(cache_size=0)
            self.suspended(handle := job.start(), "signal.go-1")
            self.assertLessEqual(len(self.statuses(handle)), 4)
            handle.signal("go")
            self.finish(handle)

    def test_a_rewound_call_gets_the_time_that_it_had_left(self) -> None:
        @self.app.task
        async def job() -> str:
            return await outcome(1, now() + 3600, lambda: self.echo(1))

        self.serve(cache_size=0)
        self.assertEqual(self.finish(handle := job.start()), "in time")
        self.rewind(handle, "echo-1")
        self.assertEqual((self.finish(handle), self.runs), ("in time", [1, 1]))

    def test_a_child_task_and_a_continuation_have_their_own_readings(self) -> None:
        async def measure(name: str) -> None:
            began = now()
            await sf.uuid()
            elapsed.setdefault(name, []).append(round(now() - began, 6))
            await sf.sleep(0.2)

        @self.app.task
        async def job(is_first: bool) -> None:
            if is_first:
                now()
                await child("child")
                await sf.continue_as_new(False)
            await measure("continuation")

        child = self.app.task(measure)
        elapsed: dict[str, list[float]] = {}
        self.serve(cache_size=0)
        self.finish(job.start(True))
        self.assertEqual(list(elapsed), ["child", "continuation"])
        for first, *replays in elapsed.values():
            self.assertEqual(set(replays), {first})

    def test_relative_timeouts_record_nothing(self) -> None:
        @self.app.task
        async def job() -> None:
            with anyio.fail_after(3600), anyio.move_on_after(3600):
                await asyncio.wait_for(self.echo(1), 3600)
            async with async_timeout.timeout(3600):
                await asyncio.sleep(0)
            if sys.version_info >= (3, 11):
                async with asyncio.timeout(3600):
                    await asyncio.sleep(0)
            await self.echo(2)

        self.serve()
        self.finish(handle := job.start())
        self.assertEqual(set(self.statuses(handle)), {"echo-1", "echo-2"})

    def test_readings_may_be_added_to_recorded_code(self) -> None:
        @self.app.task
        async def job() -> None:
            for number in range(5):
                if sf.current_attempt().number > 1:
                    now()
                await self.echo(number)
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.go-1")
        handle.signal("go")
        self.finish(handle)
        self.assertEqual((self.runs, len(self.statuses(handle))), ([0, 1, 2, 3, 4], 6))

    def test_a_cleanup_repeats_the_readings_of_its_function_and_its_own(self) -> None:
        @self.app.step(cleanup=True)
        async def report(elapsed: float) -> None:
            self.runs.append(elapsed)
            if sf.current_attempt().number == 1:
                raise ConnectionError  # The cleanup suspends until the retry.

        @self.app.task
        async def job() -> None:
            began = now()
            await sf.uuid()
            before.append(round(now() - began, 6))
            try:
                await sf.wait_for_signal("go")
            finally:
                await report(round(now() - began, 6))
                self.runs.append("cleaned up")

        before: list[float] = []
        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.go-1")
        handle.cancel()
        until("the cleanup", lambda: "cleaned up" in self.runs)
        self.assertEqual(before, before[:1] * 3)

    def test_a_cleanup_records_readings_that_its_function_had_not_reached(self) -> None:
        @self.app.step(cleanup=True)
        async def report() -> None:
            self.runs.append("cleaned up")

        @self.app.task
        async def job() -> None:
            try:
                await sf.wait_for_signal("go")
                await outcome(1, now() + 3600, lambda: self.echo("cancelled"))
            finally:
                await report()

        worker = self.serve()
        self.suspended(handle := job.start(), "signal.go-1")
        self.retire(worker)
        handle.signal("go")
        handle.cancel()
        self.serve()
        until("the cleanup", lambda: self.runs)
        self.assertEqual(self.runs, ["cleaned up"])
