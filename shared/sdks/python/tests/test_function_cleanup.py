"""Cleanup steps of cancelled and failed functions, against a real server."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from functools import partial
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast import sync


class Cleanup(FunctionTest):
    def setUp(self) -> None:
        super().setUp()

        @self.app.step(cleanup=True, retry={"max_attempts": 2, "backoff": "10ms"})
        async def give_back(item: str) -> None:
            if item == "flaky" and sf.current_attempt().number == 1:
                raise OSError
            self.runs.append(item)

        self.give_back = give_back

    def cancelled(self, handle: sf.TaskHandle[Any]) -> Any:
        """Cancels a task, and returns its cleanup step."""
        handle.cancel()
        self.assertEqual(self.client.wait(handle.id)["state"], "cancelled")
        self.assertTrue(self.client.verify(handle.id)["ok"])
        return self.client.step(handle.id, "main~cleanup-1")

    async def hold(self, item: str) -> None:
        try:
            await sf.wait_for_signal(item)
        finally:
            await sf.now()
            await self.give_back(item)

    def test_every_branch_cleans_up_once_although_the_cleanup_is_replayed(self) -> None:
        @self.app.task
        async def job() -> None:
            self.background = asyncio.ensure_future(self.hold("background"))
            try:
                await asyncio.wait_for(asyncio.gather(self.hold("a"), self.hold("flaky")), 3600)
            finally:
                await self.give_back("outer")

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.flaky-1")
        self.assertEqual(self.cancelled(handle)["state"], "succeeded")
        self.assertEqual(sorted(self.runs), ["a", "background", "flaky", "outer"])

    def test_branches_that_are_left_at_the_return_clean_up(self) -> None:
        async def twice() -> None:
            try:
                await self.hold("flaky")
            finally:
                await self.give_back("second")

        @self.app.task
        async def job() -> Any:
            branches = [asyncio.ensure_future(it) for it in (twice(), self.hold("dropped"))]
            result = await sf.wait_for_signal("go")
            branches[0].cancel()
            return result

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.go-1")
        handle.signal("go", 1)
        self.assertEqual(self.finish(handle), 1)
        self.assertEqual(sorted(self.runs), ["dropped", "flaky", "second"])

    def test_synchronous_branches_clean_up(self) -> None:
        def hold(item: str) -> None:
            try:
                sync.wait_for_signal(item)
            finally:
                self.give_back.blocking(item)

        @self.app.task
        def job() -> None:
            try:
                sync.parallel(partial(hold, "a"), partial(hold, "flaky"))
            finally:
                self.give_back.blocking("outer")

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.flaky-1")
        self.assertEqual(self.cancelled(handle)["state"], "succeeded")
        self.assertEqual(self.runs, ["a", "flaky", "outer"])

    def test_a_running_step_is_interrupted_but_a_running_cleanup_step_is_not(self) -> None:
        started, release = threading.Barrier(3), threading.Event()

        @self.app.step(cleanup=True)
        def slow() -> None:
            started.wait(PATIENCE_SECONDS)
            release.wait(PATIENCE_SECONDS)
            self.runs.append("slow")

        @self.app.step
        async def hang() -> None:
            await asyncio.to_thread(started.wait, PATIENCE_SECONDS)
            await asyncio.Event().wait()

        async def works() -> None:
            try:
                await hang()
            finally:
                await self.give_back("works")

        async def cleans() -> None:
            await slow.aio()
            await self.give_back("cleans")

        @self.app.task
        async def job() -> None:
            await asyncio.gather(works(), cleans())

        self.serve()
        handle = job.start()
        started.wait(PATIENCE_SECONDS)
        handle.cancel()
        release.set()
        self.assertEqual(self.cancelled(handle)["state"], "succeeded")
        self.assertEqual(sorted(self.runs), ["cleans", "slow", "works"])

    def test_a_cleanup_step_that_waits_for_a_retry_still_runs(self) -> None:
        @self.app.step(cleanup=True, retry={"max_attempts": 2, "backoff": "1h"})
        async def unlock() -> None:
            self.runs.append("unlock")
            if len(self.runs) == 1:
                raise OSError

        @self.app.task
        async def job() -> None:
            await unlock()
            await self.give_back("next")
            await self.echo("not cleanup")

        self.serve()
        self.suspended(handle := job.start(), "unlock-1")
        self.assertEqual(self.cancelled(handle)["state"], "succeeded")
        self.assertEqual(self.runs, ["unlock", "unlock", "next"])

    def test_an_exception_that_was_already_raised_does_not_fail_the_cleanup(self) -> None:
        @self.app.step(cleanup=True, retry={"max_attempts": 2, "backoff": "1h"})
        async def unlock() -> None:
            self.runs.append("unlock")
            if len(self.runs) == 1:
                raise OSError

        @self.app.task
        async def job() -> None:
            try:
                raise KeyError
            finally:
                await unlock()

        self.serve()
        self.suspended(handle := job.start(), "unlock-1")
        self.assertEqual(self.cancelled(handle)["state"], "succeeded")
        self.assertEqual(self.runs, ["unlock", "unlock"])

    def test_other_calls_are_refused_and_reported(self) -> None:
        @self.app.task
        async def stubborn() -> None:
            with contextlib.suppress(asyncio.CancelledError):
                await self.hold("a")
            while True:
                with contextlib.suppress(asyncio.CancelledError):
                    await self.echo("again")

        self.serve()
        self.suspended(handle := stubborn.start(), "signal.a-1")
        step = self.cancelled(handle)
        self.assertEqual((step["state"], self.runs), ("failed", ["a"]))
        self.assertRegex(str(step), "`echo`.*cleanup=True")

    def test_a_deadline_and_a_failure_clean_up(self) -> None:
        @self.app.task(deadline=1)
        async def late() -> None:
            await self.hold("late")

        async def fail() -> None:
            await self.echo("failing")
            raise sf.Permanent("no")

        @self.app.task(on_failure="fail")
        async def fails() -> None:
            await asyncio.gather(self.hold("sibling"), fail())

        self.serve()
        for handle in (late.start(), fails.start()):
            self.assertIn(self.client.wait(handle.id)["state"], ("failed", "cancelled"))
        until("the cleanup", lambda: {"late", "sibling"} <= set(self.runs))
        self.assertEqual(sorted(self.runs), ["failing", "late", "sibling"])
