"""Parallel branches get their own results in a replay, whatever their order and timing."""

from __future__ import annotations

import asyncio
import contextvars
import itertools
import threading
from dataclasses import dataclass
from functools import partial
from typing import Any

import anyio.to_thread

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast import sync
from standfast.testing import replay, run_task


class ReplayTest(FunctionTest):
    def replayed(self, task: sf.Task[..., Any], *args: Any) -> sf.TaskHandle[Any]:
        """Runs a task up to its wait for `go`, and continues it from its journal."""
        handle = task.start(*args)
        self.suspended(handle, "signal.go-1")
        handle.signal("go")
        return handle


class Identity(ReplayTest):
    def test_as_completed_starts_coroutines_in_their_order(self) -> None:
        started = []

        async def quote(n: int) -> list[int]:
            started.append(n)
            return [n, await sf.run_step("price", lambda: 10 * n), await self.echo(n)]

        @self.app.task
        async def job() -> Any:
            self.runs.append([await it for it in asyncio.as_completed(map(quote, range(8)))])
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.finish(self.replayed(job))
        first, second = (it for it in self.runs if isinstance(it, list))
        self.assertEqual((first, sorted(first)), (second, [[n, 10 * n, n] for n in range(8)]))
        self.assertEqual(started, [*range(8)] * 2)

    def test_branches_that_start_in_another_order_keep_their_results(self) -> None:
        orders, observed = iter(["abc", "cab"]), []

        @dataclass
        class Shop:
            name: str

            @self.app.step
            async def title(self) -> str:
                return self.name.title()

        async def branch(name: str) -> list[Any]:
            closure = await sf.run_step("upper", lambda: name.upper())
            return [name, closure, await Shop(name).title(), await self.echo(name)]

        @self.app.task
        async def job() -> None:
            observed.append(sorted(await asyncio.gather(*map(branch, next(orders)))))
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.finish(self.replayed(job))
        self.assertEqual(observed, [[[*"aAAa"], [*"bBBb"], [*"cCCc"]]] * 2)
        self.assertEqual(sorted(self.runs), ["a", "b", "c"])

    def test_closures_that_differ_in_both_order_and_values_are_a_mismatch(self) -> None:
        orders, runs = iter(["abc", "cab"]), itertools.count()

        async def branch(name: str) -> str:
            run = next(runs)  # Differs in each replay.
            return await sf.run_step("upper", lambda: name.upper() * (run >= 0))

        @self.app.task
        async def job() -> None:
            await asyncio.gather(*map(branch, next(orders)))
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.assertIn("another order", self.blocked(self.replayed(job)).message)

    def test_a_renamed_helper_and_a_library_s_tasks_do_not_swap_results(self) -> None:
        numbers = itertools.count()

        async def before() -> Any:
            return await sf.run_step("next", partial(next, numbers))

        async def after() -> Any:
            return await before()

        @self.app.task
        async def job(is_renamed: bool) -> None:
            is_first = sf.current_attempt().number == 1
            if is_first:  # Like a connection that is then cached.
                await asyncio.create_task(asyncio.sleep(0))
            helper = after if is_renamed and not is_first else before
            self.runs.append(await asyncio.gather(*(helper() for _ in range(4))))
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        for is_renamed in (False, True):
            self.finish(self.replayed(job, is_renamed))
            self.assertEqual(self.runs[-1], self.runs[-2])

    def test_closures_in_sequence_may_capture_other_values_but_not_swap_them(self) -> None:
        @self.app.task
        async def job(first: str, later: str) -> Any:
            names = first if sf.current_attempt().number == 1 else later
            found = [await sf.run_step("upper", partial(str.upper, name)) for name in names]
            await sf.wait_for_signal("go")
            return found

        self.serve(cache_size=0)
        self.assertEqual(self.finish(self.replayed(job, "ab", "xy")), ["A", "B"])
        self.assertEqual(self.finish(self.replayed(job, "ab", "bb")), ["A", "B"])
        blocked = self.blocked(self.replayed(job, "ab", "ba"))
        self.assertEqual(blocked.reason, "replay_mismatch")
        self.assertIn("another order", blocked.message)

    def test_closures_that_capture_only_mutable_values_are_not_swapped_either(self) -> None:
        @self.app.task
        async def job(first: str, later: str) -> Any:
            rows = [[name] for name in (first if sf.current_attempt().number == 1 else later)]
            found = [await sf.run_step("join", partial("".join, row)) for row in rows]
            await sf.wait_for_signal("go")
            return found

        self.serve(cache_size=0)
        self.assertEqual(self.finish(self.replayed(job, "ab", "xy")), ["a", "b"])
        self.assertEqual(self.blocked(self.replayed(job, "a", "ba")).reason, "replay_mismatch")
        blocked = self.blocked(self.replayed(job, "ab", "ba"))
        self.assertEqual(blocked.reason, "replay_mismatch")
        self.assertIn("another order", blocked.message)

    def test_a_changed_open_call_is_not_sent_as_a_second_one(self) -> None:
        @self.app.task
        async def job() -> Any:
            pay = self.echo.options(approval=True)(sf.current_attempt().number)
            return await asyncio.gather(pay, sf.wait_for_signal("go"))

        self.serve(cache_size=0)
        handle = self.replayed(job)
        self.assertEqual(self.blocked(handle).reason, "replay_mismatch")
        self.assertEqual(self.client.journal(handle.id)["open"], ["echo-1"])

    def test_the_kit_shows_the_exception_behind_a_mismatch(self) -> None:
        table = {"key": 1}

        @self.app.task
        async def job() -> None:
            try:
                await self.echo(table["key"])
            finally:
                await sf.now()

        journal = run_task(job).journal
        table.clear()
        self.assertRaises(KeyError, replay, job, journal)

    def test_sets_of_tasks_iterate_alike(self) -> None:
        @self.app.task
        async def job() -> None:
            done, _ = await asyncio.wait([asyncio.create_task(sf.random()) for _ in range(20)])
            self.runs.append([task.result() for task in done])
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.finish(self.replayed(job))
        self.assertEqual(self.runs, [self.runs[0]] * 2)


class Threads(ReplayTest):
    def test_threads_end_in_their_recorded_order_and_their_steps_are_recorded(self) -> None:
        observed = []

        @self.app.task
        async def job(uses_anyio: bool) -> None:
            to_thread: Any = anyio.to_thread.run_sync if uses_anyio else asyncio.to_thread
            loop, overtaken, found = asyncio.get_running_loop(), threading.Event(), []
            is_first_run = sf.current_attempt().number == 1

            def work(name: str) -> Any:
                if name == "a" and is_first_run:  # In the replay, it finishes first.
                    overtaken.wait(PATIENCE_SECONDS)
                return name

            for result in asyncio.as_completed([to_thread(work, it) for it in "ab"]):
                found.append(await result)
                overtaken.set()
            observed.append([*found, await loop.run_in_executor(None, self.echo.blocking, 1)])
            await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        for uses_anyio in (False, True):
            self.finish(self.replayed(job, uses_anyio))
        self.assertEqual((observed, self.runs), ([["b", "a", 1]] * 4, [1, 1]))

    def test_a_replay_waits_for_threads_that_have_called_steps(self) -> None:
        @self.app.task
        async def job() -> Any:
            room = asyncio.Semaphore(2)

            async def branch(n: int) -> Any:
                async with room:
                    return await asyncio.to_thread(self.echo.blocking, n)

            await self.echo([await it for it in asyncio.as_completed(map(branch, range(5)))])
            return await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.finish(self.replayed(job))
        *numbers, found = self.runs
        self.assertEqual((sorted(numbers), sorted(found)), ([*range(5)], [*range(5)]))

    def test_a_replay_waits_for_the_call_of_a_cancelled_thread(self) -> None:
        @self.app.task
        async def job() -> Any:
            started, cancelled = threading.Event(), threading.Event()

            def work() -> None:
                started.set()
                cancelled.wait(PATIENCE_SECONDS)
                self.echo.blocking("late")

            task = asyncio.ensure_future(asyncio.to_thread(work))
            await sf.run_step("started", lambda: started.wait(PATIENCE_SECONDS))
            task.cancel()
            threading.Timer(0.05, cancelled.set).start()
            await sf.run_step("called", lambda: bool(until("the call", lambda: self.runs)))
            return await sf.wait_for_signal("go")

        self.serve(cache_size=0)
        self.finish(self.replayed(job))
        self.assertEqual(self.runs, ["late"])

    def test_synchronous_branches_can_share_a_semaphore(self) -> None:
        @self.app.task
        def job() -> list[int]:
            limit = threading.Semaphore(2)

            def branch(n: int) -> int:
                with limit:
                    return sync.run_step("square", lambda: n * n)

            found = sync.parallel(*(partial(branch, n) for n in range(5)))
            sync.wait_for_signal("go")
            return found

        self.serve(cache_size=0)
        self.assertEqual(self.finish(self.replayed(job)), [0, 1, 4, 9, 16])


class SharedState(ReplayTest):
    def test_tasks_that_share_a_semaphore_finish_when_a_holder_is_retried(self) -> None:
        limit = asyncio.Semaphore(1)

        @self.app.step(retry={"max_attempts": 2, "backoff": "100ms"})
        async def ask(n: int) -> int:
            if n == 0 and sf.current_attempt().number == 1:
                raise OSError
            return n

        @self.app.task
        async def job(n: int) -> int:
            async with limit:
                return await ask(n)

        handles = [job.start(n) for n in range(3)]
        self.serve(concurrency=1)
        self.assertEqual([self.finish(handle) for handle in handles], [0, 1, 2])

    def test_a_shared_semaphore_works_in_successive_test_runs(self) -> None:
        limit = asyncio.Semaphore(1)

        async def one(n: int) -> Any:
            async with limit:
                return await self.echo(n)

        @self.app.task
        async def job() -> Any:
            return await asyncio.gather(one(1), one(2))

        self.assertEqual([run_task(job).output for _ in range(2)], [[1, 2]] * 2)

    def test_a_replay_waits_for_a_shared_lock_that_was_free_before(self) -> None:
        lock, holders = asyncio.Lock(), []

        async def branch(is_locked: bool) -> Any:
            async with lock if is_locked else asyncio.Lock():
                return await sf.run_step("own", partial(next, itertools.count(is_locked)))

        async def hold() -> None:
            async with lock:
                await asyncio.sleep(0.3)

        @self.app.task
        async def job() -> Any:
            if sf.current_attempt().number > 1:
                holders.append(contextvars.Context().run(asyncio.create_task, hold()))
                while not lock.locked():
                    await asyncio.sleep(0)
            found = await asyncio.gather(branch(True), branch(False))
            await sf.wait_for_signal("go")
            return found

        self.serve(cache_size=0)
        self.assertEqual(self.finish(self.replayed(job)), [1, 0])

    def test_a_branch_that_gets_its_lock_during_a_suspension_continues(self) -> None:
        lock = asyncio.Lock()

        @self.app.task
        async def holder() -> None:
            async with lock:
                await sf.wait_for_signal("go")

        async def locked() -> Any:
            async with lock:
                return await self.echo("locked")

        @self.app.task
        async def waiter() -> Any:
            return await asyncio.gather(locked(), sf.wait_for_signal("go"))

        self.serve()
        self.suspended(first := holder.start(), "signal.go-1")
        self.suspended(second := waiter.start(), "signal.go-1")
        first.signal("go")
        until("the step", lambda: self.runs)
        self.assertNotIn("asyncio.timer-1", self.statuses(second))
        second.signal("go", 1)
        self.assertEqual(self.finish(second), ["locked", 1])
