"""A function whose journal has advanced since its worker last read it."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import standfast as sf
from function_harness import FunctionTest
from standfast._functions.driver import Driver


class StaleCacheTest(FunctionTest):
    def run_with_detour(self, middle: Any) -> tuple[Any, int]:
        """Runs `middle` in a second execution. Returns its result and the number of executions."""
        starts: list[None] = []
        kept: list[Any] = []
        resume = Driver._resume

        @self.app.task
        async def job() -> Any:
            starts.append(None)
            await sf.wait_for_signal("first")
            result = await middle()
            await sf.wait_for_signal("last")
            return result

        async def alternate(driver: Driver, cached: Any) -> bool:
            if cached and len(starts) == 1:
                kept.append(cached)
                cached = None
            elif cached and kept and "signal.last-1" in cached.calls:
                cached.close()
                cached = kept.pop()
            return await resume(driver, cached)

        with patch.object(Driver, "_resume", alternate):
            self.serve()
            handle = job.start()
            for name in ("first", "second", "last"):
                self.suspended(handle, f"signal.{name}-1")
                handle.signal(name)
            return self.finish(handle), len(starts)

    def test_a_timer_that_has_fired_elsewhere_also_fires_here(self) -> None:
        async def middle() -> Any:
            timer = asyncio.ensure_future(asyncio.sleep(0.2))
            call = asyncio.ensure_future(sf.wait_for_signal("second"))
            await asyncio.wait([timer, call], return_when=asyncio.FIRST_COMPLETED)
            is_timer_first = timer.done()
            await call
            return is_timer_first

        self.assertEqual(self.run_with_detour(middle), (True, 3))

    def test_sequential_calls_need_no_replay(self) -> None:
        async def middle() -> Any:
            await sf.wait_for_signal("second")
            return [await self.echo(1), await self.echo(2)]

        self.assertEqual(self.run_with_detour(middle), ([1, 2], 2))


class ReplayingTest(FunctionTest):
    def test_code_can_skip_what_a_replay_repeats(self) -> None:
        passed: list[str] = []
        lines: list[str] = []

        def note(line: str) -> None:
            passed.append(line)
            if not sf.is_replaying():
                lines.append(line)

        @self.app.task
        async def job() -> None:
            note("accepted")
            await sf.run_step("work", lambda: note("working"))
            note("waiting")
            await sf.wait_for_signal("go")
            note("done")

        self.serve(cache_size=0)
        self.suspended(handle := job.start(), "signal.go-1")
        handle.signal("go")
        self.finish(handle)
        note("outside")
        self.assertEqual(passed.count("waiting"), 2)
        self.assertEqual(lines, ["accepted", "working", "waiting", "done", "outside"])
