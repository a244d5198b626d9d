"""A fake applies to the call that a test means, or the test says why not."""

from __future__ import annotations

import asyncio
import unittest

import standfast as sf
from standfast.testing import TaskStuck, UnusedScript, replay, run_task

app = sf.App()


@app.step
async def mail(to: int) -> str:
    return "real"


@app.step(effect="irreversible")
async def pay(cents: int) -> None:
    raise ConnectionError("the bank is down")


@app.task
async def receipt(to: int) -> str:
    try:
        return await mail(to)
    except sf.StepFailed:
        return "failed"


@app.task
async def receipts(count: int) -> list[str]:
    return await asyncio.gather(*map(receipt, range(count)))


@app.task
async def order() -> None:
    await pay(5)


class Fakes(unittest.TestCase):
    def test_a_list_follows_the_order_of_parallel_calls(self) -> None:
        results = [f"result {number}" for number in range(12)]
        for faked in ("receipt", "mail"):
            run = run_task(receipts, {"count": 12}, fakes={faked: results})
            self.assertEqual(run.output, results)

    def test_the_task_cannot_catch_a_broken_fake(self) -> None:
        with self.assertRaisesRegex(AssertionError, "0 != 1"):
            run_task(receipt, {"to": 0}, fakes={mail: lambda to: self.assertEqual(to, 1)})
        with self.assertRaisesRegex(AssertionError, "fake of mail must take"):
            run_task(receipt, {"to": 0}, fakes={mail: lambda: "sent"})

    def test_a_fake_of_a_call_that_is_never_made_is_reported(self) -> None:
        with self.assertWarnsRegex(UnusedScript, "the fake of call mail-2"):
            run_task(receipt, {"to": 0}, fakes={"mail-2": ["sent"]})

    def test_a_hold_names_the_exception_that_caused_it(self) -> None:
        self.assertRaisesRegex(TaskStuck, "the bank is down", run_task, order)

    def test_a_run_is_not_taken_for_its_journal(self) -> None:
        run = run_task(receipt, {"to": 0})
        self.assertRaisesRegex(TypeError, "run.journal", replay, receipt, run)
