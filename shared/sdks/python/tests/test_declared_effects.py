"""A handler whose step declares an effect runs at most once."""

from __future__ import annotations

import asyncio
import threading
from decimal import Decimal
from typing import Any

from harness import PATIENCE_SECONDS, ServerTest
from standfast import AsyncAttempt, Attempt, NotSent, RateLimited, TaskCancelled, TaskHandle


class DeclaredEffects(ServerTest):
    def start(self, handler: Any, input: Any = 1, effect: str = "irreversible") -> TaskHandle[Any]:
        retry = {"backoff": "0s", "max_attempts": 5}
        return self.client.start(handler.__name__, input, effect=effect, retry=retry)

    def rewound(self, handle: TaskHandle[Any]) -> Any:
        self.client.rewind(handle.id, self.client.rewind_plan(handle.id, "main")["digest"], "main")
        return handle.result(PATIENCE_SECONDS)

    def test_an_exception_blocks_until_an_operator_decides(self) -> None:
        paid = []

        def reset(kind: str) -> None:
            paid.append(kind)
            raise ConnectionError("the bank hung up")

        self.work(reset)
        for kind, receipt in (("irreversible", {"id": 7}), ("checkable", None)):
            handle = self.start(reset, kind, kind)
            error = self.blocked(handle)
            self.assertEqual(error.reason, "uncertain_effect")
            self.assertIn("ConnectionError: the bank hung up", str(error))
            self.client.answer(handle.id, "happened", "main", receipt=receipt)
            self.assertEqual(handle.result(PATIENCE_SECONDS), receipt)
        self.assertEqual(paid, ["irreversible", "checkable"])

    def test_a_rewind_replays_the_outcome_without_the_handler(self) -> None:
        keys = []

        async def pay(input: Any, attempt: AsyncAttempt) -> Any:
            keys.append(attempt.effect_key)
            if input == "add":
                short = {"effect": "irreversible", "retry": 2, "timeout": 50, "approval": False}
                attempt.add_step({"id": "fee", "uses": pay, "args": 1, **short})
                attempt.set_result("added")
            return input

        self.work(pay)
        handle = self.start(pay, "add")
        self.assertEqual([handle.result(PATIENCE_SECONDS), self.rewound(handle)], ["added"] * 2)
        self.assertEqual(self.client.step(handle.id, "main")["output"], "add")
        self.assertEqual(self.client.step(handle.id, "fee")["output"], 1)
        self.assertEqual(keys, [f"{handle.id}/{step}/main.handler/1" for step in ("main", "fee")])
        data = {"$standfast": {"output": "other"}}
        handle = self.start(pay, data)
        self.assertEqual([handle.result(PATIENCE_SECONDS), self.rewound(handle)], [data] * 2)

    def test_a_handler_that_sent_nothing_is_not_uncertain(self) -> None:
        errors = [NotSent(), RateLimited(retry_after=0)]

        def refused(_: Decimal, attempt: Attempt) -> int:
            if errors:
                raise errors.pop()
            return attempt.number

        self.work(refused)
        self.assertEqual(self.start(refused).result(PATIENCE_SECONDS), 3)
        self.assertEqual(self.blocked(self.start(refused, "x")).reason, "permanent")

    def test_a_handler_that_records_its_own_effects_runs_again(self) -> None:
        sent: list[str] = []

        def own(_: Any, attempt: Attempt) -> int:
            for name in ("main", "fee"):
                attempt.effect(name, "irreversible", {"for": name}, sent.append)
            if attempt.number == 1:
                raise ValueError("after the payment")
            return attempt.round

        self.work(own)
        handle = self.start(own, {"for": "main"})
        self.assertEqual([handle.result(PATIENCE_SECONDS), self.rewound(handle)], [1, 2])
        self.assertEqual(sent, [f"{handle.id}/main/{name}/1" for name in ("main", "fee")])

    def test_a_cancelled_handler_frees_its_slot(self) -> None:
        started = threading.Semaphore(0)

        async def hang(_: Any) -> None:
            started.release()
            await asyncio.Event().wait()

        self.work(hang, concurrency=1)
        for _ in range(2):
            handle = self.start(hang)
            self.assertTrue(started.acquire(timeout=PATIENCE_SECONDS))
            handle.cancel()
            self.assertRaises(TaskCancelled, handle.result, PATIENCE_SECONDS)
