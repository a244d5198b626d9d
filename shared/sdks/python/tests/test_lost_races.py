"""A call that the code has stopped waiting for is not repeated, although it was not cancelled."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

import standfast as sf
from function_harness import FunctionTest
from harness import until
from standfast.testing import After, run_task

Pay = Callable[[], Awaitable[object]]


async def wait_with_timeout(pay: Pay) -> None:
    await asyncio.wait([asyncio.ensure_future(pay())], timeout=1)


async def logging_callback(pay: Pay) -> None:
    task = asyncio.ensure_future(pay())
    task.add_done_callback(lambda it: repr(it.result()))
    await asyncio.wait([task], timeout=1)


async def shield(pay: Pay) -> None:
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(asyncio.shield(pay()), 1)


async def gather_in_a_helper(pay: Pay) -> None:
    async def helper() -> None:
        await asyncio.gather(pay(), sf.sleep("1h"))

    await wait_with_timeout(helper)


async def failing_sibling(pay: Pay) -> None:
    async def fail() -> None:
        await sf.sleep("1s")
        raise ValueError

    with contextlib.suppress(ValueError):
        await asyncio.gather(pay(), fail())


async def hedge(pay: Pay) -> None:
    tasks = [asyncio.ensure_future(pay())]
    await asyncio.wait(tasks, timeout=1)
    tasks.append(asyncio.ensure_future(pay()))
    await asyncio.wait(tasks)


async def pool(pay: Pay) -> None:
    running: set[asyncio.Future[object]] = set()
    for _ in range(5):
        running.add(asyncio.ensure_future(pay()))
        await sf.sleep("2s")
        if len(running) == 2:
            _, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
    await asyncio.gather(*running)


async def late_read(pay: Pay) -> None:
    task = asyncio.ensure_future(pay())
    await asyncio.wait([task], timeout=1)
    await sf.sleep("1m")
    await task


async def late_gather(pay: Pay) -> None:
    task = asyncio.ensure_future(pay())
    await asyncio.wait([task], timeout=1)
    await sf.sleep("1m")
    await asyncio.gather(task)


async def progress_loop(pay: Pay) -> None:
    async def twice() -> None:
        await asyncio.gather(pay(), pay())

    task = asyncio.ensure_future(twice())
    while not task.done():
        await asyncio.wait([task], timeout=2)


async def background(pay: Pay) -> None:
    asyncio.ensure_future(pay())  # noqa: RUF006
    await sf.sleep("1s")


class LostRaces(FunctionTest):
    def count_payments(self, first: Callable[[Pay], Awaitable[None]], delay: str) -> int:
        """Runs `first`, and pays again after a delay. A payment takes five seconds."""
        app = sf.App()

        @app.step(effect="irreversible")
        async def pay(cents: int) -> None: ...

        @app.task
        async def job() -> None:
            await first(lambda: pay(5))
            await sf.sleep(delay)
            await pay(5)

        return len(run_task(job, fakes={pay: After("5s")}).effects)

    def test_a_repeat_takes_the_receipt_whether_or_not_the_first_call_has_ended(self) -> None:
        timeouts = (wait_with_timeout, logging_callback, shield, gather_in_a_helper)
        for first in (*timeouts, failing_sibling, hedge):
            for delay in ("1s", "1m"):
                with self.subTest(first.__name__, delay=delay):
                    # A hedge reads its second call, so the last one is a new payment.
                    self.assertEqual(self.count_payments(first, delay), 2 if first is hedge else 1)

    def test_calls_that_the_code_reads_or_runs_together_are_all_sent(self) -> None:
        counts = {pool: 6, late_read: 2, late_gather: 2, progress_loop: 3, background: 2}
        for first, count in counts.items():
            with self.subTest(first.__name__):
                self.assertEqual(self.count_payments(first, "1s"), count)

    def test_a_replay_on_another_worker_finds_the_abandoned_call(self) -> None:
        paid: list[int] = []

        @self.app.step(effect="irreversible", queue="bank")
        async def pay(cents: int) -> int:
            paid.append(cents)
            return len(paid)

        @self.app.task
        async def job() -> int:
            racers = [asyncio.ensure_future(it) for it in (pay(5), sf.sleep("10ms"))]
            await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)
            await sf.wait_for_signal("again")
            return await pay(5)

        worker, handle = self.serve(queues="front"), job.options(queue="front").start()
        self.suspended(handle, "signal.again-1")
        self.retire(worker)
        self.serve(queues="bank")
        until("the payment", lambda: self.statuses(handle).get("pay-1") == "succeeded")
        handle.signal("again")
        self.serve(queues="front")
        self.assertEqual((self.finish(handle), paid), (1, [5]))
