"""The timers of asyncio in durable functions, against a real server."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

import anyio

import standfast as sf
from function_harness import FunctionTest
from harness import until
from standfast._functions.clock import unrecorded

SECONDS = 1.2
"""Long enough for the function to suspend."""


def real_time() -> float:
    with unrecorded():
        return time.monotonic()


async def with_wait_for(call: Awaitable[Any], seconds: float = SECONDS) -> None:
    await asyncio.wait_for(call, seconds)


async def with_wait(call: Awaitable[Any], seconds: float = SECONDS) -> None:
    task = asyncio.ensure_future(call)
    await asyncio.wait([task], timeout=seconds)
    if task.cancel():
        raise TimeoutError
    await task


async def with_as_completed(call: Awaitable[Any], seconds: float = SECONDS) -> None:
    task = asyncio.ensure_future(call)
    try:
        await next(iter(asyncio.as_completed([task], timeout=seconds)))
    finally:
        task.cancel()


async def with_anyio(call: Awaitable[Any], seconds: float = SECONDS) -> None:
    with anyio.fail_after(3600), anyio.fail_after(seconds):
        await call


FORMS: list[Callable[..., Awaitable[None]]]
FORMS = [with_wait_for, with_wait, with_as_completed, with_anyio]

if sys.version_info >= (3, 11):

    async def with_timeout_at(call: Awaitable[Any], seconds: float = SECONDS) -> None:
        async with asyncio.timeout(3600):
            async with asyncio.timeout_at(asyncio.get_running_loop().time() + seconds):
                await call

    FORMS.append(with_timeout_at)


def stall() -> None:
    """Takes time that a replay does not."""
    if sf.current_attempt().number == 1:
        with unrecorded():
            time.sleep(0.3)


async def late_timer() -> None:
    asyncio.get_running_loop().call_soon(stall)
    await asyncio.sleep(0.01)


async def slow_thread() -> None:
    seconds = 0.3 if sf.current_attempt().number == 1 else 0
    await asyncio.wait_for(asyncio.to_thread(time.sleep, seconds), 3600)


async def stall_under_a_timeout() -> None:
    asyncio.get_running_loop().call_later(3600, stall)
    stall()


async def stall_after_a_call() -> None:
    call = asyncio.ensure_future(sf.uuid())
    await asyncio.sleep(0)
    assert not call.done()
    stall()


async def slow_socket(seconds: float = 0.4) -> None:
    """Waits for I/O in the first attempt. A replay finds the data at once."""
    reader, writer = socket.socketpair()
    with reader, writer:
        reader.setblocking(False)
        if sf.current_attempt().number == 1:
            threading.Timer(seconds, writer.send, [b"x"]).start()
        else:
            writer.send(b"x")
        await asyncio.get_running_loop().sock_recv(reader, 1)


DELAYS = [late_timer, slow_thread, slow_socket, stall_under_a_timeout, stall_after_a_call]


class Timeouts(FunctionTest):
    def assert_every_form_lasts(self, job: Any) -> None:
        """The task takes an index into `FORMS`, and returns the time until its timeout."""
        self.serve(cache_size=0)
        handles = [job.start(form) for form in range(len(FORMS))]
        for form, handle in zip(FORMS, handles, strict=True):
            with self.subTest(form.__name__):
                self.assertGreaterEqual(self.finish(handle), SECONDS - 0.01)

    def test_every_form_cancels_an_approval_after_an_eviction_and_replays(self) -> None:
        @self.app.task
        async def job(form: int) -> Any:
            try:
                await FORMS[form](self.echo.options(approval=True)("paid"))
            except (TimeoutError, asyncio.TimeoutError):
                return await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        handles = [job.start(form) for form in range(len(FORMS))]
        for form, handle in zip(FORMS, handles, strict=True):
            with self.subTest(form.__name__):
                self.suspended(handle, "signal.go-1")
                self.assertEqual(self.statuses(handle)["echo-1"], "cancelled")
                handle.signal("go", "timed out")
                self.assertEqual(self.finish(handle), "timed out")
        self.assertEqual(self.runs, [])

    def test_an_uncaught_timeout_cancels_its_approval_too(self) -> None:
        @self.app.task(retry=1)
        async def job() -> None:
            await with_wait_for(self.echo.options(approval=True)("paid"))

        self.serve(cache_size=0)
        self.assertEqual(self.blocked(handle := job.start()).type, "TimeoutError")
        self.assertEqual(self.statuses(handle)["echo-1"], "cancelled")

    def test_a_timeout_that_does_not_fire_costs_nothing_unless_the_function_suspends(self) -> None:
        @self.app.task
        async def job() -> Any:
            await asyncio.wait_for(self.echo(1), 3600)
            await asyncio.wait_for(sf.wait_for_signal("go"), 3600)
            await self.echo(2)
            await asyncio.sleep(0.01)

        self.serve()
        self.suspended(handle := job.start(), "asyncio.timer-1")
        handle.signal("go")
        self.finish(handle)
        expected = {"echo-1": "succeeded", "signal.go-1": "succeeded", "echo-2": "succeeded"}
        self.assertEqual(self.statuses(handle), {**expected, "asyncio.timer-1": "cancelled"})

    def test_a_timeout_of_a_running_step_replays_although_the_step_succeeds(self) -> None:
        started, release = asyncio.Event(), asyncio.Event()

        @self.app.step
        async def slow() -> str:
            started.set()
            await release.wait()
            return "late"

        async def finish() -> None:
            release.set()

        @self.app.task
        async def job() -> Any:
            call = asyncio.ensure_future(slow())
            await sf.run_step("started", started.wait)
            try:
                outcome = await asyncio.wait_for(call, 0.05)
            except asyncio.TimeoutError:
                outcome = "timed out"
            await sf.run_step("release", finish)
            return [outcome, await sf.wait_for_signal("go")]

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.go-1")
        handle.signal("go", 1)
        self.assertEqual(self.finish(handle), ["timed out", 1])

    def test_a_polling_loop_is_one_record_and_replays_in_order(self) -> None:
        @self.app.task
        async def job() -> None:
            call, polls = asyncio.ensure_future(sf.sleep(0.1)), 0
            while not call.done():
                polls += 1
                await asyncio.sleep(0.002)
            await self.echo(polls)
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.go-1")
        handle.signal("go")
        self.finish(handle)
        self.assertEqual(len(self.runs), 1)
        self.assertLessEqual(len(self.statuses(handle)), 6)

    def test_a_deadline_keeps_its_time_in_a_replay(self) -> None:
        @self.app.task
        async def job() -> float:
            loop = asyncio.get_running_loop()
            began = loop.time()
            await sf.sleep(0.3)
            return loop.time() - began

        self.serve(cache_size=0)
        self.assertGreaterEqual(self.finish(job.start()), 0.29)

    def test_a_replay_that_skips_a_delay_does_not_shorten_the_next_timeout(self) -> None:
        began: dict[tuple[int, bool], float] = {}
        waited: dict[tuple[int, bool], float] = {}

        async def work(fails: bool) -> None:
            await self.echo(1)
            if fails and sf.current_attempt().number == 1:
                raise OSError("connection lost")
            await sf.sleep(0.2)  # Ends with a replay.
            await sf.wait_for_signal("never")

        @self.app.task(retry={"backoff": "10ms"})
        async def job(delay: int, fails: bool) -> None:
            await DELAYS[delay]()
            began.setdefault((delay, fails), real_time())
            try:
                await with_wait_for(work(fails))
            except asyncio.TimeoutError:
                waited.setdefault((delay, fails), real_time() - began[delay, fails])

        self.serve(cache_size=0)
        cases = itertools.product(range(len(DELAYS)), (False, True))
        for (delay, fails), handle in {case: job.start(*case) for case in cases}.items():
            with self.subTest(DELAYS[delay].__name__, fails=fails):
                self.finish(handle)
                self.assertGreaterEqual(waited[delay, fails], SECONDS - 0.01)

    def test_a_timeout_that_no_request_follows_is_not_shortened(self) -> None:
        began: dict[int, float] = {}

        async def work() -> None:
            if sf.current_attempt().number == 1:
                raise OSError("connection lost")
            await sf.wait_for_signal("never")

        @self.app.task(retry={"backoff": "10ms"})
        async def job(form: int) -> Any:
            call = asyncio.ensure_future(sf.sleep(3600))
            await slow_socket()
            began.setdefault(form, real_time())
            with contextlib.suppress(TimeoutError, asyncio.TimeoutError):
                await FORMS[form](work())
            call.cancel()
            return real_time() - began[form]

        self.assert_every_form_lasts(job)

    def test_a_timeout_does_not_get_the_start_of_one_that_the_replay_skips(self) -> None:
        began: dict[int, float] = {}

        async def work() -> None:
            if sf.current_attempt().number == 1:
                raise OSError("connection lost")
            await sf.wait_for_signal("never")

        @self.app.task(retry={"backoff": "10ms"})
        async def job(form: int) -> Any:
            call = asyncio.ensure_future(sf.sleep(3600))
            if sf.current_attempt().number == 1:  # Like a connection that is then cached.
                await FORMS[form](slow_socket(), 60)
            began.setdefault(form, real_time())
            with contextlib.suppress(TimeoutError, asyncio.TimeoutError):
                await FORMS[form](work())
            call.cancel()
            return real_time() - began[form]

        self.assert_every_form_lasts(job)

    def test_recorded_timeouts_replay_behind_one_that_only_the_replay_sets(self) -> None:
        @self.app.task
        async def job(form: int) -> Any:
            if sf.current_attempt().number > 1:  # Like a new worker's first connection.
                await FORMS[form](slow_socket(), 60)
            for _ in range(2):
                with contextlib.suppress(TimeoutError, asyncio.TimeoutError):
                    # Only a timer that outlasts the attempt is recorded, even on a busy machine.
                    await FORMS[form](sf.wait_for_signal("never"), 4)
                await sf.uuid()
            return "timed out twice"

        self.serve(cache_size=0)
        handles = [job.start(form) for form in range(len(FORMS))]
        for form, handle in zip(FORMS, handles, strict=True):
            with self.subTest(form.__name__):
                self.assertEqual(self.finish(handle), "timed out twice")
                timers = [it for id, it in self.statuses(handle).items() if "asyncio.timer" in id]
                self.assertEqual(timers.count("succeeded"), 2)

    def test_an_outer_timeout_that_a_deployment_adds_does_not_fire_for_the_inner_one(self) -> None:
        @self.app.task
        async def job() -> str:
            is_deployed = sf.current_attempt().number > 1
            with anyio.move_on_after(3600 if is_deployed else None):
                with anyio.move_on_after(SECONDS):
                    await sf.wait_for_signal("never")
                return "inner"
            return "outer"

        self.serve(cache_size=0)
        self.assertEqual(self.finish(job.start()), "inner")

    def test_a_timeout_lasts_if_its_branch_is_ahead_of_the_others_in_a_replay(self) -> None:
        began: dict[tuple[int, bool], float] = {}

        async def work(is_called: bool) -> None:
            if is_called:
                await self.echo("timed")
            if sf.current_attempt().number == 1:
                raise OSError("connection lost")
            await sf.wait_for_signal("never")

        async def others() -> None:
            await self.echo(1)
            await self.echo(2)
            await sf.sleep(3600)

        @self.app.task(retry={"backoff": "10ms"})
        async def job(form: int, is_called: bool) -> float:
            branch = asyncio.ensure_future(others())
            await slow_socket()
            began.setdefault((form, is_called), real_time())
            with contextlib.suppress(TimeoutError, asyncio.TimeoutError):
                await FORMS[form](work(is_called))
            branch.cancel()
            return real_time() - began[form, is_called]

        self.serve(cache_size=0)
        cases = itertools.product(range(len(FORMS)), (False, True))
        for (form, is_called), handle in {case: job.start(*case) for case in cases}.items():
            with self.subTest(FORMS[form].__name__, is_called=is_called):
                self.assertGreaterEqual(self.finish(handle), SECONDS - 0.01)

    def test_a_timeout_keeps_its_deadline_without_a_step_of_its_own(self) -> None:
        remaining: list[float] = []

        @self.app.task(retry={"backoff": "500ms"})
        async def job(changes: bool) -> None:
            loop, is_first = asyncio.get_running_loop(), sf.current_attempt().number == 1
            if changes and not is_first:  # A deployment has added an earlier timeout.
                await asyncio.wait_for(asyncio.sleep(0), 60)
            timers = [loop.call_later(3600, stall)]
            await self.echo(1)
            timers += [loop.call_later(7200 + number, stall) for number in range(5)]
            for number in range(5):  # One hint cannot hold all five starts.
                await self.echo(number)
            if is_first:
                raise OSError("connection lost")
            await self.echo("replayed")
            own: Any = timers
            remaining[:] = [timer.due - real_time() for timer in own]

        self.serve(cache_size=0)
        for changes in (False, True):
            with self.subTest(changes=changes):
                self.finish(handle := job.start(changes))
                for delay, seconds in zip([3600, *range(7200, 7205)], remaining, strict=True):
                    self.assertLess(seconds, delay - 0.2)
                self.assertEqual(
                    list(self.statuses(handle))[:7], [f"echo-{n}" for n in range(1, 8)]
                )

    def test_a_timeout_that_a_deployment_adds_starts_at_the_deployment(self) -> None:
        began: dict[int, float] = {}

        async def work() -> None:
            await self.echo(1)
            await sf.sleep(0.5)
            await sf.wait_for_signal("never")

        @self.app.task
        async def job(form: int) -> float:
            if sf.current_attempt().number == 1:
                await work()
            began.setdefault(form, real_time())
            with contextlib.suppress(TimeoutError, asyncio.TimeoutError):
                await FORMS[form](work())
            return real_time() - began[form]

        self.assert_every_form_lasts(job)

    def test_a_late_timeout_lasts_in_a_child_task_a_continuation_and_after_a_rewind(self) -> None:
        began: dict[str, float] = {}
        waited: dict[str, float] = {}

        async def work(name: str) -> None:
            await self.echo(name)
            if name == "rewound" and self.runs.count(name) == 1:
                return
            if sf.current_attempt().number == 1:
                raise OSError("connection lost")
            await sf.wait_for_signal("never")

        async def measure(name: str) -> None:
            await stall_under_a_timeout()
            began.setdefault(name, real_time())
            try:
                await with_wait_for(work(name))
            except asyncio.TimeoutError:
                waited.setdefault(name, real_time() - began[name])

        @self.app.task(retry={"backoff": "10ms"})
        async def job(is_first: bool) -> None:
            if is_first:
                await measured("child")
                await sf.continue_as_new(False)
            await measure("continuation")

        measured = self.app.task(retry={"backoff": "10ms"})(measure)
        self.serve(cache_size=0)
        self.finish(job.start(True))
        self.finish(handle := measured.start("rewound"))
        self.rewind(handle, "echo-1")
        self.finish(handle)
        self.assertEqual(list(waited), ["child", "continuation", "rewound"])
        self.assertGreaterEqual(min(waited.values()), SECONDS - 0.01, waited)

    def test_a_late_timeout_lasts_if_the_worker_stops_during_a_step(self) -> None:
        times: list[float] = []
        started = asyncio.Event()

        @self.app.step
        async def endless() -> None:
            started.set()
            await asyncio.Event().wait()

        @self.app.task
        async def job() -> None:
            call = asyncio.ensure_future(endless())
            await sf.run_step("started", started.wait)
            await stall_under_a_timeout()
            times.append(real_time())
            await asyncio.wait([call], timeout=SECONDS)
            self.runs.append(real_time() - times[0])

        patch = mock.patch("standfast._functions.starts.UNSTORED_SECONDS", 0.1)
        patch.start()
        self.addCleanup(patch.stop)
        worker = self.serve(grace=0)
        handle = job.start()
        until("the timer's start", lambda: "asyncio.events-1" in self.statuses(handle))
        self.retire(worker)
        self.serve(grace=0)
        self.assertGreaterEqual(until("the timeout", lambda: self.runs)[0], SECONDS - 0.01)
        handle.cancel()

    def test_thousands_of_timers_fit_into_their_records(self) -> None:
        @self.app.task
        async def job() -> Any:
            await stall_under_a_timeout()
            for _ in range(10_000):
                asyncio.get_running_loop().call_later(3600, stall)
            return await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.go-1")
        handle.signal("go", 1)
        self.assertEqual(self.finish(handle), 1)
        records = [id for id in self.statuses(handle) if id.startswith("asyncio.events")]
        self.assertEqual(len(records), 5)

    def test_a_stall_does_not_make_a_timeout_expire_in_a_replay_only(self) -> None:
        def stalled(timeout: Any) -> Any:
            if sf.current_attempt().number > 1:
                with unrecorded():
                    time.sleep(0.1)
            return timeout

        @self.app.task
        async def job(uses_anyio: bool) -> str:
            if uses_anyio:
                with stalled(anyio.move_on_after(0.05)):
                    await sf.uuid()
                    self.runs.append("in time")
            else:
                async with stalled(asyncio.timeout(0.05)):
                    await sf.uuid()
                    self.runs.append("in time")
            return await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        for uses_anyio in (True, False)[: 1 + (sys.version_info >= (3, 11))]:
            self.runs.clear()
            self.suspended(handle := job.start(uses_anyio), "signal.go-1")
            handle.signal("go", "done")
            self.assertEqual((self.finish(handle), self.runs), ("done", ["in time"] * 2))

    def test_a_long_sleep_frees_the_slot_and_one_may_be_added_to_recorded_code(self) -> None:
        @self.app.task
        async def sleeps() -> None:
            await asyncio.sleep(3600)

        @self.app.task
        async def changes() -> Any:
            if sf.current_attempt().number > 1:
                await asyncio.sleep(0.01)
            await self.echo(1)
            return await sf.wait_for_signal("go")

        self.serve(cache_size=0, concurrency=1)
        self.suspended(sleeps.start(), "asyncio.timer-1")
        self.suspended(handle := changes.start(), "signal.go-1")
        handle.signal("go", 2)
        self.assertEqual((self.finish(handle), self.runs), (2, [1]))


class Interruption(FunctionTest):
    def test_an_interruptible_step_stops_when_it_is_cancelled_or_has_lost_a_race(self) -> None:
        @self.app.step(interruptible=True)
        async def talk() -> None:
            self.runs.append("started")
            try:
                await asyncio.Event().wait()
            finally:
                self.runs.append("stopped")

        @self.app.task
        async def chat(cancels: bool) -> None:
            reply = asyncio.ensure_future(talk())
            await asyncio.wait([reply], timeout=0)
            await sf.wait_for_signal("stop")
            if cancels:
                reply.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await reply

        self.serve()
        for cancels in (True, False):
            self.runs.clear()
            handle = chat.start(cancels)
            until("the step", lambda: self.runs)
            with self.assertNoLogs("standfast", "WARNING"):
                handle.signal("stop")
                self.finish(handle)
            self.assertEqual(self.statuses(handle)["talk-1"], "cancelled")
            self.assertEqual(self.runs, ["started", "stopped"])
