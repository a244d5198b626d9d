"""A chain of tasks that continue as new is one job."""

from __future__ import annotations

import asyncio
import json
import unittest
from datetime import timedelta
from typing import Any
from unittest import mock

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, Proxy, until
from standfast._client import continuations
from standfast.amqp import AmqpTaskHandle
from standfast.testing import After, TaskStuck, crash_test, run_task
from standfast.types import InboxItem, StreamEvent


def _summary(events: list[StreamEvent]) -> list[Any]:
    return [event["data"] if event["type"] == "chunk" else event["type"] for event in events]


class Handles(FunctionTest):
    def chain(self, length: int, **options: Any) -> sf.TaskHandle[Any]:
        """Returns once the last generation waits for a signal. Each has emitted its number."""

        @self.app.step(effect="idempotent")
        async def pay(number: int) -> None:
            sf.current_attempt().emit(number)
            sf.current_attempt().cost(usd=1, tokens=1)

        async def count(number: int) -> Any:
            await pay(number)
            self.ids[number] = sf.current_attempt().task
            if number < length:
                await sf.continue_as_new(number + 1)
            return await sf.wait_for_signal("end")

        self.ids: dict[int, str] = {}
        task = self.app.task(**options)(count)
        self.serve()
        handle = task.start(1)
        self.suspended(
            self.client.task(until("the last task", lambda: self.ids.get(length))), "signal.end-1"
        )
        return handle

    def is_deleted(self, task: str) -> bool:
        try:
            return not self.client.get(task)
        except sf.ApiError as error:
            return error.status == 404

    def test_the_number_of_requests_does_not_grow_with_the_chain(self) -> None:
        first, proxy = self.chain(12).id, Proxy(self, self.server.url)
        with sf.Client(proxy.url, self.server.token) as client:
            self.assertEqual(client.task(first).status()["task"], self.ids[12])
            self.assertEqual(client.task(first).pause()["id"], self.ids[12])
            client.task(first).resume()
            client.task(first).signal("end", "done")
            self.assertEqual(client.task(first).result(PATIENCE_SECONDS), "done")
            self.assertEqual(proxy.count(b" /v1/"), 5)
            lineage = client.wait(first)["lineage"]
        self.assertEqual((lineage["first"], lineage["generation"]), (first, 12))

    def test_the_lease_has_the_spending_of_all_generations_on_every_meter(self) -> None:
        spent = self.client.lease(self.chain(3, lease={"limits": {"usd": 5}}).id)["spent_micros"]
        self.assertEqual((spent["usd"], spent["tokens"]), (3_000_000, 3_000_000))

    def test_the_lease_has_what_a_detached_task_spends_after_the_job(self) -> None:
        @self.app.step
        async def pay(usd: int) -> None:
            sf.current_attempt().cost(usd=usd, tokens=usd)

        @self.app.task
        async def follow_up() -> None:
            await sf.wait_for_signal("go")
            await pay(4)

        @self.app.task(lease={"limits": {"usd": 10}})
        async def job(detached: str) -> str:
            await pay(1)
            if not detached:
                await sf.continue_as_new((await follow_up.start_async()).id)
            return detached

        self.serve()
        handle = job.start("")
        detached = self.client.task(handle.result(PATIENCE_SECONDS))
        detached.signal("go")
        detached.result(PATIENCE_SECONDS)
        lease = self.client.lease(handle.id)
        self.assertEqual(lease["spent_micros"]["usd"], 6_000_000)
        self.assertEqual(lease["limits"][0]["spent_micros"], 6_000_000)
        for task in handle, detached:
            self.assertIn("$6.00 of $10.00", json.dumps(self.client.explain(task.id)))

    def test_a_handle_outlives_the_generations_in_between(self) -> None:
        handle = self.chain(4, retention="1s")
        until(
            "the retention", lambda: self.is_deleted(self.ids[2]) and self.is_deleted(self.ids[3])
        )
        self.assertRaisesRegex(sf.StandfastError, f"those of {self.ids[3]}", handle.effects)
        self.assertEqual([it["task"] for it in handle.effects(missing_ok=True)], [self.ids[4]])
        events = handle.stream()
        self.assertEqual(_summary([next(events) for _ in range(3)]), [1, "gap", 4])
        handle.signal("end", "done")
        self.assertEqual(handle.result(PATIENCE_SECONDS), "done")
        self.assertEqual(_summary(list(events)), ["end"])

    def test_effects_and_chunks_cover_a_bounded_number_of_generations(self) -> None:
        handle = self.chain(5)
        handle.cancel()
        self.assertRaises(sf.TaskCancelled, handle.result, PATIENCE_SECONDS)
        self.assertEqual(
            [it.get("task", handle.id) for it in handle.effects()], list(self.ids.values())
        )
        self.assertEqual(_summary(list(handle.stream())), [1, 2, 3, 4, 5, "end"])
        self.assertEqual(len(handle.effects(generations=2)), 2)
        with mock.patch.object(continuations, "GENERATIONS_MAX", 3):
            self.assertEqual(_summary(list(handle.stream())), [1, "gap", 5, "end"])

    def test_a_stream_returns_to_a_rewound_generation(self) -> None:
        handle = self.chain(2)
        events = handle.stream()
        self.assertEqual(_summary([next(events), next(events)]), [1, 2])
        replaced = self.ids.pop(2)
        self.rewind(handle, "count-1")
        until("the new successor", lambda: self.ids.get(2) not in (None, replaced))
        handle.signal("end")
        rest = list(events)
        self.assertEqual((rest[-1].get("state"), rest[-1]["task"]), ("completed", self.ids[2]))
        self.assertNotIn(1, _summary(rest))

    def test_a_handle_follows_the_detached_tasks_of_an_earlier_sdk(self) -> None:
        @self.app.task
        async def later() -> None:
            await sf.wait_for_signal("end")

        def earlier(_: Any) -> Any:
            return {"$continued_as": last.id}

        self.serve()
        self.work(earlier)
        last = later.start()
        handle = self.client.start(earlier)
        until("the successor", lambda: handle.status()["task"] == last.id)
        self.assertEqual(handle.pause()["id"], last.id)
        self.assertEqual(handle.cancel(mode="undo")["id"], last.id)
        self.assertEqual([it.get("state") for it in handle.stream()], ["cancelled"])

    def test_an_answer_reaches_the_latest_generation_and_only_the_request_that_was_read(
        self,
    ) -> None:
        @self.app.task
        async def ask(is_first: bool = True) -> Any:
            if is_first:
                await sf.continue_as_new(False)
            return await self.echo.options(approval=True)(await sf.request_input("How much?"))

        def hold(reason: str) -> InboxItem:
            def find() -> InboxItem | None:
                return next((it for it in handle.holds() if it["hold"]["reason"] == reason), None)

            return until(f"a hold for {reason}", find)

        self.serve()
        handle = ask.start()
        handle.answer(question := hold("input"), "respond", input=10)
        hold("approval")
        self.rewind(self.client.task(question["task"]), "input-1")
        again = hold("input")
        self.assertRaises(sf.ApiError, handle.answer, question, "respond", input=10)
        handle.answer(again, "respond", input=20)
        self.client.answer(hold("approval"), "approve")
        self.assertEqual(self.finish(handle), 20)

    def test_a_continuation_keeps_the_options_of_its_start(self) -> None:
        @self.app.task(goal="defined", deadline="2h", lease={"limits": {"usd": 9}})
        async def job(is_first: bool = True) -> None:
            if is_first:
                await sf.continue_as_new(False)

        self.serve()
        first = job.options(goal="given", lease={"limits": {"usd": 5}}).start()
        last = self.client.wait(first.id)
        self.assertEqual((last["goal"], last["limits"][0]["limit_micros"]), ("given", 5_000_000))


class Broker(unittest.TestCase):
    def test_the_end_of_a_generation_is_not_returned_as_the_result(self) -> None:
        result = {"task": "a", "status": "completed", "output": {"$continued_as": "b"}}
        receive = mock.AsyncMock(return_value=json.dumps({"result": result}).encode())
        handle = AmqpTaskHandle[Any](mock.Mock(), {"id": "a", "created": True}, Any, receive)
        self.assertRaisesRegex(sf.StandfastError, "has continued as new", handle.result)


class Kit(unittest.TestCase):
    def test_the_deadline_counts_from_the_first_generation(self) -> None:
        @sf.App().task(deadline="150m")
        async def loop(left: int = 5) -> None:
            await sf.sleep("1h")
            if left:
                await sf.continue_as_new(left - 1)

        run = run_task(loop, check=False)
        self.assertEqual((run.status, run.elapsed), ("failed", timedelta(minutes=150)))

    def test_the_workspace_and_the_completion_condition_carry_over(self) -> None:
        app = sf.App()

        @app.step(workspace=True)
        def add() -> int:
            folder = sf.current_attempt().workspace
            (folder / str(count := len(list(folder.iterdir())) + 1)).touch()
            return count

        @app.task
        async def fill() -> int:
            if (count := await add.aio()) < 3:
                await sf.continue_as_new()
            return count

        self.assertEqual(run_task(fill.options(complete_when="steps.main.output == 3")).output, 3)
        self.assertRaises(TaskStuck, run_task, fill.options(complete_when="steps.main.output > 3"))

    def test_a_background_listener_and_the_successor_never_share_a_signal(self) -> None:
        @sf.App().task
        async def collect(received: list[int]) -> list[int]:
            async def listen() -> None:
                while True:
                    received.append(await sf.wait_for_signal("n"))

            if received:
                return [*received, await sf.wait_for_signal("n"), await sf.wait_for_signal("n")]
            received.append(await sf.wait_for_signal("n"))
            listener = asyncio.ensure_future(listen())
            await asyncio.sleep(0)
            await sf.continue_as_new(received)
            await listener

        signals = {"n": [After("1m", n) for n in (1, 2, 3)]}
        self.assertEqual(crash_test(collect, {"received": []}, signals=signals).output, [1, 2, 3])

    def test_options_keep_the_approvals_and_actions_of_the_lease(self) -> None:
        lease = {"approve": ["irreversible"], "limits": {"usd": {"limit": 9, "then": "fail"}}}

        app = sf.App()

        @app.step(name="pay", effect="irreversible", cost={"usd": 2})
        async def charge() -> None: ...

        @app.task(name="order", lease=lease)
        async def pay() -> None:
            await charge()

        self.assertRaises(TaskStuck, run_task, pay.options(lease={"approve": []}))
        tight = pay.options(lease={"limits": {"usd": 1}})
        self.assertEqual(run_task(tight, approvals={"pay": True}, check=False).status, "failed")
