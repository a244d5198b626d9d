"""`loop.time()` and absolute deadlines in durable functions, against a real server."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

import anyio
import async_timeout

import standfast as sf
from function_harness import FunctionTest
from harness import until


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

    def test_a_deadline_that_was_met_does_not_expire_in_a_slow_replay(self) -> None:
        @self.app.task
        async def job(form: int) -> str:
            deadline = now() + 0.3
            if sf.current_attempt().number > 1:
                time.sleep(0.35)
            await asyncio.sleep(0)
            result = await outcome(form, deadline, lambda: asyncio.sleep(0))
            self.runs.append(result)
            await sf.wait_for_signal("go")
            return result

        self.assertEqual(self.replayed(job), self.runs[::2])

    def test_a_deadline_that_was_missed_is_missed_in_a_fast_replay(self) -> None:
        @self.app.task
        async def job(form: int) -> str:
            deadline = now() + 0.1
            if sf.current_attempt().number == 1:
                time.sleep(0.15)
            result = await outcome(form, deadline, lambda: self.echo("too late"))
            await sf.wait_for_signal("go")
            return result

        self.assertEqual(self.replayed(job), ["timed out"] * len(FORMS))
        self.assertEqual(self.runs, [])

    def test_a_deadline_is_checked_at_its_original_time_where_no_call_was_made(self) -> None:
        @self.app.task
        async def job(form: int) -> str:
            deadline = now() + 3600
            go = asyncio.ensure_future(sf.wait_for_signal("go"))
            await sf.uuid()
            result = await outcome(form, deadline, lambda: asyncio.sleep(0))
            await go
            return result

        real_time = time.time
        self.serve(cache_size=0)
        handles = [job.start(form) for form in range(len(FORMS))]
        for handle in handles:
            self.suspended(handle, "signal.go-1")
        with mock.patch("time.time", lambda: real_time() + 7200):
            for handle in handles:
                handle.signal("go")
                self.assertEqual(self.finish(handle), "in time")

    def test_a_shared_deadline_cancels_one_call_and_skips_the_rest(self) -> None:
        @self.app.task
        async def job(form: int) -> list[str]:
            deadline = now() + 1.2
            first = await outcome(1, deadline, lambda: sf.wait_for_signal("never"))
            second = await outcome(form, deadline, lambda: self.echo("too late"))
            await sf.wait_for_signal("go")
            return [first, second]

        self.assertEqual(self.replayed(job), [["timed out"] * 2] * len(FORMS))
        self.assertEqual(self.runs, [])

    def test_a_busy_loop_is_one_record_and_replays_with_the_same_count(self) -> None:
        @self.app.task
        async def job() -> None:
            deadline, turns = now() + 0.1, 0
            while now() < deadline:
                turns += 1
            self.runs.append(turns)
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.go-1")
        handle.signal("go")
        self.finish(handle)
        self.assertEqual(self.runs, self.runs[:1] * 2)
        self.assertEqual(set(self.statuses(handle)), {"asyncio.events-1", "signal.go-1"})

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
