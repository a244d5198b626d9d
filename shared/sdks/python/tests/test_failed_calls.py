"""A new call does not repeat the effect of a failed one."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast.testing import After, TaskStuck, run_task


class Provider:
    """Deduplicates by key, and loses its first two responses."""

    def __init__(self) -> None:
        self.keys: list[str] = []

    async def refund(self, key: str) -> int:
        self.keys.append(key)
        if len(self.keys) <= 2:
            raise sf.Permanent("no response")
        return len(set(self.keys))


class FailedCalls(FunctionTest):
    def test_a_function_that_fails_beside_a_retrying_call_blocks_its_task(self) -> None:
        @self.app.step(retry={"backoff": "1h"})
        async def flaky() -> None:
            raise ConnectionError

        async def broken() -> None:
            await sf.run_step("first", lambda: None)
            raise sf.Permanent("a bug")

        @self.app.task
        async def job() -> None:
            await asyncio.gather(flaky(), broken())

        self.serve()
        with self.assertRaisesRegex(sf.TaskBlocked, "a bug"):
            job.start().result(PATIENCE_SECONDS)

    def assert_retries_share_a_key(self, refund: Any) -> None:
        @self.app.task
        async def job(generation: int = 1) -> list[int]:
            with contextlib.suppress(sf.Permanent):
                await refund(5)
            if generation == 1:
                await sf.continue_as_new(2)
            return [await refund(5), await refund(5)]

        self.assertEqual(run_task(job).output, [1, 2])

    def test_a_declared_effect_keeps_its_key_until_a_call_succeeds(self) -> None:
        provider = Provider()

        @self.app.step(effect="idempotent")
        async def refund(cents: int) -> int:
            return await provider.refund(str(sf.current_attempt().effect_key))

        self.assert_retries_share_a_key(refund)

    def test_an_effect_inside_a_step_keeps_its_key_until_a_call_succeeds(self) -> None:
        provider = Provider()

        @self.app.step
        async def refund(cents: int) -> Any:
            return await sf.current_attempt().effect("refund", "idempotent", cents, provider.refund)

        self.assert_retries_share_a_key(refund)

    def test_a_step_that_fails_after_paying_passes_its_receipt_to_an_identical_call(self) -> None:
        paid: list[str] = []

        async def send(key: str) -> None:
            paid.append(key)

        @self.app.step
        async def pay(cents: int) -> None:
            await sf.current_attempt().effect("pay", "irreversible", cents, send)
            raise sf.Permanent("failed after paying")

        @self.app.task
        async def job() -> None:
            for cents in (5, 6, 5):
                with contextlib.suppress(sf.Permanent):
                    await pay(cents)

        run_task(job)
        self.assertEqual(len(paid), 2)

    def test_a_closure_is_held_after_a_failed_one_because_it_has_no_request(self) -> None:
        def refund(order: int) -> None:
            self.runs.append(order)
            raise sf.Permanent("no response")

        @self.app.task
        async def job() -> None:
            for order in (1, 2):
                with contextlib.suppress(sf.Permanent):
                    await sf.run_step("refund", partial(refund, order), effect="idempotent")

        self.assertRaisesRegex(TaskStuck, "refund-2 .*may repeat", run_task, job)
        self.assertEqual(self.runs, [1])

    def test_a_retry_after_a_timeout_takes_the_receipt_of_a_late_success(self) -> None:
        paid: list[int] = []

        @self.app.step(effect="idempotent", queue="bank")
        async def pay(cents: int) -> None:
            paid.append(cents)

        self.retry_after_late_success(pay, in_kit=True)
        self.assertEqual(paid, [5])

    def test_an_undeclared_effect_that_succeeds_late_is_not_repeated(self) -> None:
        keys: list[str] = []

        async def send(key: str) -> None:
            keys.append(key)

        @self.app.step(queue="bank")
        async def pay(cents: int) -> None:
            await sf.current_attempt().effect("pay", "irreversible", cents, send)

        self.retry_after_late_success(pay, in_kit=False)
        self.assertEqual(len(keys), 1)

    def retry_after_late_success(self, pay: sf.Step[[int], Any], *, in_kit: bool) -> None:
        @self.app.task
        async def job() -> None:
            first = asyncio.ensure_future(pay(5))
            await sf.wait_for_signal("timeout")
            first.cancel()
            await pay(5)

        if in_kit:  # A fake would replace the code that sends an undeclared effect.
            run = run_task(job, fakes={pay: After("5s")}, signals={"timeout": [After("1s")]})
            self.assertEqual(len(run.effects), 1)
        # Both calls settle while the function has no worker.
        worker, handle = self.serve(queues="front"), job.options(queue="front").start()
        self.suspended(handle, "signal.timeout-1")
        self.retire(worker)
        handle.signal("timeout")
        self.serve(queues="bank")
        until("the payment", lambda: self.statuses(handle).get("pay-1") == "succeeded")
        self.serve(queues="front")
        self.finish(handle)
