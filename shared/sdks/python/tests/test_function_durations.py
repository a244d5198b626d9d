"""A changed duration is a mismatch, so a new wait never ends at an old deadline."""

from __future__ import annotations

import asyncio
import contextlib
import time
import unittest
from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta, timezone
from typing import Any

import anyio

import standfast as sf
from function_harness import FunctionTest
from standfast import sync
from standfast.testing import ReplayMismatch, replay, run_task

Wait = Callable[[Any], Awaitable[Any]]


def never() -> Awaitable[Any]:
    return sf.wait_for_signal("never")


async def with_callback(seconds: float) -> None:
    await (await sf.callback(timeout=seconds)).result()


async def with_anyio(seconds: float) -> None:
    with anyio.fail_after(seconds):
        await never()


WAITS: dict[str, Wait] = {
    "sleep": sf.sleep,
    "sleep_until": lambda it: sf.sleep_until(datetime.now(timezone.utc) + timedelta(seconds=it)),
    "signal": lambda it: sf.wait_for_signal("never", timeout=it),
    "input": lambda it: sf.request_input("Well?", timeout=it),
    "callback": with_callback,
    "asyncio.sleep": asyncio.sleep,
    "wait_for": lambda it: asyncio.wait_for(never(), it),
    "anyio": with_anyio,
}


def version(wait: Wait, duration: Any) -> Any:
    async def job() -> None:
        with contextlib.suppress(sf.Expired, TimeoutError, asyncio.TimeoutError):
            await wait(duration)
        await sf.run_step("remind", int)

    return sf.App().task(job)


class Durations(unittest.TestCase):
    def test_every_wait_that_has_ended_keeps_its_duration(self) -> None:
        for name, wait in WAITS.items():
            with self.subTest(name):
                journal = run_task(version(wait, 60)).journal
                replay(version(wait, 60), journal)
                self.assertRaises(ReplayMismatch, replay, version(wait, 61), journal)

    def test_so_does_a_timer_that_fired_in_the_process(self) -> None:
        def blocking(seconds: float) -> Any:
            def job() -> None:
                time.sleep(seconds)
                sync.run_step("remind", int)

            return sf.App().task(job)

        journal = run_task(blocking(0.001)).journal
        self.assertRaises(ReplayMismatch, replay, blocking(0.002), journal)

    def test_another_spelling_is_the_same_duration(self) -> None:
        journal = run_task(version(sf.sleep, "1h")).journal
        for duration in (3600, "60m", timedelta(hours=1)):
            replay(version(sf.sleep, duration), journal)


class OpenTimers(FunctionTest):
    def test_a_timeout_can_be_removed_but_not_replaced(self) -> None:
        @self.app.task
        async def job(later: float | None) -> Any:
            seconds = 600 if sf.current_attempt().number == 1 else later
            paid = await asyncio.wait_for(
                asyncio.gather(sf.wait_for_signal("paid"), pause()), seconds
            )
            return paid[0]

        async def pause() -> None:
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        removed, replaced = job.start(None), job.start(3600)
        for handle in (removed, replaced):
            self.suspended(handle, "asyncio.timer-1")
            handle.signal("go")
        self.assertIn("a timer of 600 s now has another duration", self.blocked(replaced).message)
        removed.signal("paid", 5)
        self.assertEqual(self.finish(removed), 5)
