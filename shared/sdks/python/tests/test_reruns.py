"""Reruns that involve detached tasks, or one request in two branches of a plan."""

from __future__ import annotations

from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, ServerTest, until
from standfast import Attempt


class DetachedTasks(FunctionTest):
    def test_rewinding_a_generation_keeps_what_later_detached_tasks_have_spent(self) -> None:
        started: list[str] = []
        generations: set[int] = set()

        @self.app.task
        async def spend() -> None:
            started.append(sf.current_attempt().task)
            await sf.wait_for_signal("spend")
            await self.echo.options(cost={"usd": 2})("detached")

        @self.app.task(lease={"limits": {"usd": 3}})
        async def chain(generation: int = 1) -> None:
            generations.add(generation)
            if generation == 2:
                await spend.start_async()
                await sf.continue_as_new(3)
            elif generation == 3:
                await sf.wait_for_signal("end")
            elif await sf.wait_for_signal("continue"):
                await sf.continue_as_new(2)
            else:
                await self.echo.options(cost={"usd": 2})("over the budget")

        self.serve()
        handle = chain.start()
        handle.signal("continue", True)
        detached = self.client.task(until("the detached task", lambda: started)[0])
        until("the third generation", lambda: 3 in generations)
        detached.signal("spend")
        self.finish(detached)
        self.rewind(handle, "signal.continue-1")
        self.suspended(handle, "signal.continue-1")
        handle.signal("continue", False)

        def reasons() -> list[str]:
            return [it["hold"]["reason"] for it in handle.holds()]

        until("the limit", lambda: "limit" in reasons() or len(self.runs) > 1)
        self.assertEqual(self.runs, ["detached"])

    def test_a_kept_call_and_its_detached_task_share_a_payment(self) -> None:
        started: list[str] = []
        paid: list[int] = []
        order = 1

        @self.app.step(effect="irreversible")
        async def pay(cents: int) -> None:
            paid.append(cents)

        @self.app.task
        async def pay_later() -> None:
            started.append(sf.current_attempt().task)
            await sf.wait_for_signal("pay")
            await pay(5)

        @self.app.task
        async def prepare(order: int) -> None:
            await pay_later.start_async()

        @self.app.task
        async def job() -> None:
            await prepare(order)
            await sf.wait_for_signal("end")
            await pay(5)

        worker, handle = self.serve(), job.start()
        self.suspended(handle, "signal.end-1")
        detached = self.client.task(until("the detached task", lambda: started)[0])
        self.rewind(handle, "prepare-1", tasks={"prepare-1": "adopt"})
        self.suspended(handle, "signal.end-1")

        self.retire(worker)
        order = 2
        self.serve()
        handle.signal("end")
        self.answer(handle, "main", "keep")
        self.finish(handle)
        detached.signal("pay")
        self.finish(detached)
        self.assertEqual((started[-1], paid), (detached.id, [5]))


class Branches(ServerTest):
    """A planned step takes the receipt of an added one, which then returns with a new ID."""

    def test_each_receipt_is_taken_once_after_a_rewind_and_in_a_fork(self) -> None:
        sent: list[str] = []
        added: list[str] = []

        def pay(input: Any, attempt: Attempt) -> None:
            if input["is_added"] or attempt.round > 1:
                attempt.effect("charge", "irreversible", {"order": 1}, sent.append)

        def add(_: Any, attempt: Attempt) -> None:
            added.append(f"pay{len(added)}")
            attempt.add_step({"id": added[-1], "uses": "pay", "with": {"is_added": True}})

        self.work(pay, add)
        steps = [
            {"id": "planned", "uses": "pay", "with": {"is_added": False}},
            {"id": "add", "uses": "add", "needs": ["planned"]},
        ]
        handle = self.client.task(self.client.submit({"kind": "k", "steps": steps})["id"])
        handle.result(PATIENCE_SECONDS)

        digest = self.client.rewind_plan(handle.id, "planned")["digest"]
        self.client.rewind(handle.id, digest, "planned")
        handle.result(PATIENCE_SECONDS)
        # The rerun makes the request twice, and the first run has made it once.
        self.assertEqual(len(sent), 2)

        fork = self.client.task(self.client.fork(handle.id, "planned")["id"])
        fork.result(PATIENCE_SECONDS)
        self.assertEqual((added, len(sent)), (["pay0", "pay1", "pay2"], 2))
