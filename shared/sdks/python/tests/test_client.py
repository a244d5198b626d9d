"""Starting tasks and waiting for their results."""

from __future__ import annotations

import asyncio
import os
import pickle
import traceback
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

from typing_extensions import assert_type

from harness import PATIENCE_SECONDS, Proxy, ServerTest, until
from standfast import (
    ApiError,
    AsyncClient,
    Attempt,
    BatchError,
    Client,
    ResultTimeout,
    StandfastError,
    TaskCancelled,
    TaskFailed,
)

WAITING = {"kind": "waiting", "steps": [{"id": "go", "uses": "signal", "with": {"name": "go"}}]}


@dataclass
class Order:
    total: Decimal


async def discount(order: Order) -> Order:
    return Order(order.total - 1)


def echo(value: Any) -> Any:
    return value


class Clients(ServerTest):
    def test_both_clients_have_the_same_methods(self) -> None:
        self.assertEqual(
            *([name for name in dir(cls) if name[0] != "_"] for cls in (Client, AsyncClient))
        )

    def test_a_function_carries_its_name_queue_and_types(self) -> None:
        self.work(echo, queues="orders").handler("orders.discount")(discount)
        handle = self.client.start(discount, Order(Decimal("3.10")), wait_for_handlers=True)
        order = assert_type(handle.result(PATIENCE_SECONDS), Order)
        self.assertEqual(order, Order(Decimal("2.10")))
        self.assertEqual(self.client.task(handle.id).result(0), {"total": "2.10"})
        self.assertEqual(
            assert_type(self.client.task(handle.id, result_type=Order).result(), Order), order
        )
        [worker] = [w for w in self.client.workers() if "orders.discount" in w["handlers"]]
        self.assertEqual((worker["pid"], worker["queues"]), (os.getpid(), ["orders"]))

    def test_tasks_are_filtered_by_labels(self) -> None:
        labels = {"team": "a=b&c", "tier": "gold"}
        for given in (labels, labels, {"team": "a=b&c"}, {"tier": "gold"}):
            self.client.submit({**WAITING, "kind": "labelled", "labels": given})
        filters: list[dict[str, Any]] = [
            {"labels": labels},
            {"labels": {"team": "a=b&c"}, "label": "tier=gold"},
            {"labels": {}, "label": ["team=a=b&c", "tier=gold"]},
            {"label": ["team=a=b&c", "tier=gold"]},
        ]
        for it in filters:
            for found in (self.client.list(limit=1, **it), self.client.search("labelled", **it)):
                self.assertEqual([task["labels"] for task in found], [labels, labels])
            self.assertEqual([kind["open"] for kind in self.client.report(**it)], [2])
        for invalid in ("tier=gold", {"tier": None}):
            with self.assertRaisesRegex(TypeError, "labels: expected a mapping"):
                list(self.client.list(labels=invalid))

        async def count() -> int:
            async with AsyncClient(self.server.url, self.server.token) as client:
                return len([task async for task in client.list(labels=labels)])

        self.assertEqual(asyncio.run(count()), 2)

    def test_tasks_are_amended_and_cancelled_in_bulk(self) -> None:
        steps = [*WAITING["steps"], {"id": "say", "uses": "echo", "needs": ["go"]}]
        self.work(echo)
        plan = {"kind": "bulk", "steps": steps}
        first, *others = [it["id"] for it in self.client.submit_many([plan] * 4)]
        amended = self.client.amend(first, goal="Say hi", inputs={"say": {"text": "hi"}})
        self.assertEqual((amended["changed"], self.client.get(first)["goal"]), (True, "Say hi"))
        self.client.signal("go", first)
        self.client.wait(first)
        self.assertEqual(self.client.step(first, "say")["output"], {"text": "hi"})

        self.assertEqual(self.client.count_stops({"kind": "bulk"})["tasks"], 3)
        self.assertRaisesRegex(ApiError, "expected 2", self.client.stop_many, {"kind": "bulk"}, 2)

        async def stop_all() -> int:
            async with AsyncClient(self.server.url, self.server.token) as client:
                return (await client.stop_many({"kind": "bulk"}, 3, reason="late"))["stopped"]

        self.assertEqual(asyncio.run(stop_all()), 3)
        self.assertEqual({self.client.wait(it)["state"] for it in others}, {"cancelled"})

    def test_child_tasks_are_listed(self) -> None:
        step = {"id": "each", "uses": "task", "with": {"plan": WAITING, "each": [1, 2]}}
        parent = self.client.submit({"kind": "parent", "steps": [step]})["id"]
        until("the children", lambda: len(list(self.client.children(parent))) == 2)
        children = list(self.client.children(parent))
        self.assertEqual([it["index"] for it in children], [0, 1])
        own = self.client.step_children(parent, "each")
        self.assertEqual([it["id"] for it in own], [it["id"] for it in children])

    def test_webhooks_are_added_rotated_and_removed(self) -> None:
        url = f"{Proxy(self, self.server.url).url}/healthz"
        added = self.client.add_webhook("audit", url, events=["task.failed"])
        self.assertEqual(self.client.webhooks(), [added["webhook"]])
        rotated = self.client.rotate_webhook("audit", overlap_ms=1000)
        self.assertNotEqual(rotated["secret"], added["secret"])
        self.assertFalse(self.client.enable_webhook("audit")["disabled"])
        self.assertEqual([self.client.remove_webhook("audit") for _ in range(2)], [True, False])

    def test_a_path_parameter_is_text(self) -> None:
        task = self.client.submit(WAITING)["id"]
        for name in (f"{task}/explain", f"{task}?a=b", f"{task}#", f"../tasks/{task}"):
            with self.assertRaises(ApiError) as caught:
                self.client.get(name)
            self.assertEqual(caught.exception.type, "not_found")

    def test_input_is_literal(self) -> None:
        self.work(echo)
        values: list[Any] = [
            None,
            0,
            "",
            [],
            {},
            "a\n\u2028😀",
            2**64 - 1,
            {"a": "${{ secrets.X }}"},
            "${{",
            "x" * 500_000,
        ]
        for value, handle in zip(values, self.client.start_many("echo", values), strict=True):
            self.assertEqual(handle.result(PATIENCE_SECONDS), value)

    def test_a_handler_adds_literal_steps_and_sets_the_result(self) -> None:
        def turn(history: list[str], attempt: Attempt) -> None:
            if len(history) == 2:
                attempt.set_result(history)
            else:
                attempt.add_step(
                    {"id": f"t{len(history)}", "uses": turn, "args": [*history, "${{ 1 }}"]}
                )

        self.work(turn)
        self.assertEqual(self.client.start("turn", []).result(PATIENCE_SECONDS), ["${{ 1 }}"] * 2)

    def test_options_have_short_forms_and_a_local_approval_runs(self) -> None:
        self.work(echo)
        handle = self.client.start(
            echo,
            {"n": 1},
            approval=True,
            retry=7,
            timeout=90.5,
            effect="idempotent",
            deadline=datetime.now() + timedelta(days=1),
            retention=timedelta(days=30),
            approvers="user:local",
            labels={"team": "a"},
        )
        item = until(
            "the approval",
            lambda: next((i for i in self.client.inbox() if i["task"] == handle.id), None),
        )
        self.assertEqual(handle.status()["status"], "pending")
        self.client.answer(handle.id, "approve", "main", digest=item["question"]["digest"])
        self.assertEqual(handle.result(PATIENCE_SECONDS), {"n": 1})
        self.assertEqual([step["attempts_max"] for step in self.client.steps(handle.id)], [7])
        self.assertRaisesRegex(TypeError, "unknown option 'text'", self.client.start, echo, text="")

    def test_a_failure_has_the_remote_traceback(self) -> None:
        def lookup(value: dict[str, int], attempt: Attempt) -> int:
            try:
                raise OSError("no disk")
            except OSError:
                return value["nope"] if attempt.number == 1 else 5

        self.work(lookup)
        handle = self.client.start(lookup, {}, retry=1)
        error = pickle.loads(pickle.dumps(self.blocked(handle)))
        self.assertEqual(
            (error.type, error.step, error.cause), ("KeyError", "main", "OSError: no disk")
        )
        self.assertIn("KeyError: 'nope'", str(error))
        self.assertIn('value["nope"]', "".join(traceback.format_exception(error)))
        self.client.answer(handle.id, "retry", "main")
        self.assertEqual(handle.result(PATIENCE_SECONDS), 5)

    def test_a_handle_times_out_signals_and_cancels(self) -> None:
        first, second = (self.client.task(task) for task in self.client.submit_many([WAITING] * 2))
        self.assertRaises(ResultTimeout, first.result, 0)
        self.assertRaises(TimeoutError, first.result, timedelta(milliseconds=10))
        self.assertIn("pause", self.client.pause(first.id))
        self.assertNotIn("pause", self.client.resume(first.id))
        first.signal("go", Order(Decimal(1)))
        self.assertEqual(first.result(PATIENCE_SECONDS), {"total": "1"})
        second.cancel("not needed")
        self.assertRaises(TaskCancelled, second.result, PATIENCE_SECONDS)
        late = self.client.start("undeployed", wait_for_handlers=True, deadline=0.2)
        self.assertRaises(TaskFailed, late.result, PATIENCE_SECONDS)
        self.assertRaises(ApiError, self.client.task("nope").result, PATIENCE_SECONDS)

    def test_logs_and_artifacts_are_readable(self) -> None:
        def write(_: Any, attempt: Attempt) -> None:
            attempt.log("x" + "é" * 31_000)
            attempt.artifact("out/a.bin", b"\xff")

        self.work(write)
        task = self.client.start(write).id
        self.assertEqual("".join(self.client.follow_logs(task)), "x" + "é" * 31_000 + "\n")
        self.assertEqual(len(self.client.logs(task)), 31_002)
        self.assertEqual([item["name"] for item in self.client.artifacts(task)], ["out/a.bin"])
        self.assertEqual(self.client.artifact(task, "main", "out/a.bin"), b"\xff")

    def test_batch_items_are_independent_and_idempotent(self) -> None:
        existing = self.client.submit(WAITING, key="müller-1")["id"]
        deep: Any = 0
        for _ in range(63):
            deep = [deep]
        with self.assertRaises(BatchError) as caught:
            self.client.submit_many(
                [WAITING, {}, {"kind": deep}, WAITING], keys=["müller-1", None, None, None]
            )
        results = caught.exception.results
        self.assertEqual(list(caught.exception.errors), [1, 2])
        self.assertEqual((results[0]["id"], results[3]["created"]), (existing, True))

    def test_lost_responses_are_retried(self) -> None:
        self.work(echo)
        proxy = Proxy(self, self.server.url)
        with Client(proxy.url, self.server.token) as client:
            proxy.break_at = b'"submitted"'
            handle = client.start(echo, 1, goal="lost-response")
            proxy.break_at = b'"output"'
            self.assertEqual(handle.result(PATIENCE_SECONDS), 1)
        self.assertEqual(proxy.count(b'"submitted"'), 2)
        self.assertEqual([task["id"] for task in self.client.search("lost-response")], [handle.id])

    def test_many_waits_share_a_few_connections(self) -> None:
        proxy = Proxy(self, self.server.url)

        async def main() -> None:
            async with AsyncClient(proxy.url, self.server.token) as client:
                handles = await asyncio.gather(*(client.start_plan(WAITING) for _ in range(120)))
                self.assertEqual(proxy.count(b"POST /v1/tasks"), 1)
                waits = []
                for handle in handles:
                    waits.append(asyncio.create_task(client.wait(handle.id)))
                    await handle.status()
                self.assertLess(len(proxy.clients), 40)
                with self.assertRaises(ResultTimeout):  # Must not disturb the other waiter.
                    await handles[0].result(0.01)
                await asyncio.gather(*(handle.cancel() for handle in handles[:-1]))
                self.assertEqual(
                    {t["state"] for t in await asyncio.gather(*waits[:-1])}, {"cancelled"}
                )
            with self.assertRaisesRegex(StandfastError, "closed"):
                await waits[-1]

        asyncio.run(asyncio.wait_for(main(), PATIENCE_SECONDS))
