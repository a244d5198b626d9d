"""Reruns that involve detached tasks, or one request in two branches of a plan."""

from __future__ import annotations

from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, ServerTest, until
from standfast import ApiError, Attempt, TaskHandle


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

    def test_a_call_is_not_kept_or_adopted_while_its_detached_task_runs(self) -> None:
        started: list[str] = []
        order = 1

        @self.app.task
        async def pay_later() -> None:
            started.append(sf.current_attempt().task)
            await sf.wait_for_signal("pay")

        @self.app.task
        async def prepare(order: int) -> None:
            await pay_later.start_async()

        @self.app.task
        async def job() -> None:
            await prepare(order)
            await sf.wait_for_signal("end")

        worker, handle = self.serve(), job.start()
        self.suspended(handle, "signal.end-1")
        detached = self.client.task(until("the detached task", lambda: started)[0])
        with self.assertRaisesRegex(ApiError, detached.id):
            self.rewind(handle, "prepare-1", tasks={"prepare-1": "adopt"})

        self.retire(worker)
        order = 2
        self.serve()
        handle.signal("end")
        with self.assertRaisesRegex(ApiError, detached.id):
            self.answer(handle, "main", "keep")
        detached.signal("pay")
        self.finish(detached)
        self.answer(handle, "main", "keep")
        self.finish(handle)


class Branches(ServerTest):
    """A planned step takes the receipt of an added one, which then returns with a new ID."""

    def test_the_added_step_is_held_after_a_rewind_and_in_a_fork(self) -> None:
        sent: list[str] = []
        added: list[str] = []

        def pay(input: Any, attempt: Attempt) -> None:
            if input["is_added"] or attempt.round > 1:
                attempt.effect("charge", "irreversible", {"order": 1}, sent.append)

        def add(_: Any, attempt: Attempt) -> None:
            added.append(f"pay{len(added)}")
            attempt.add_step({"id": added[-1], "uses": "pay", "with": {"is_added": True}})

        def keep(handle: TaskHandle[Any], step: str) -> None:
            def is_held() -> bool:
                self.assertEqual(len(sent), 1)
                return any(it["hold"].get("step") == step for it in handle.holds())

            until(f"a hold on {step}", is_held)
            self.client.answer(handle.id, "keep", step)

        self.work(pay, add)
        steps = [
            {"id": "planned", "uses": "pay", "with": {"is_added": False}},
            {"id": "add", "uses": "add", "needs": ["planned"]},
        ]
        handle = self.client.task(self.client.submit({"kind": "k", "steps": steps})["id"])
        handle.result(PATIENCE_SECONDS)

        digest = self.client.rewind_plan(handle.id, "planned")["digest"]
        self.client.rewind(handle.id, digest, "planned")
        keep(handle, "planned")
        keep(handle, "pay1")
        handle.result(PATIENCE_SECONDS)

        fork = self.client.task(self.client.fork(handle.id, "planned")["id"])
        keep(fork, "pay2")
        fork.result(PATIENCE_SECONDS)
        self.assertEqual(len(sent), 1)
