"""A handler whose step declares an effect runs at most once."""

from __future__ import annotations

import asyncio
import functools
import threading
from decimal import Decimal
from typing import Any

from harness import PATIENCE_SECONDS, ServerTest, until
from standfast import (
    ApiError,
    App,
    AsyncAttempt,
    Attempt,
    NotSent,
    Permanent,
    RateLimited,
    TaskCancelled,
    TaskHandle,
)
from standfast.testing import run_task


class CardDeclined(NotSent, Permanent): ...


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

    def test_a_task_catches_a_permanent_refusal(self) -> None:
        app = App()

        @app.step(effect="irreversible")
        async def charge() -> None:
            raise CardDeclined("no funds")

        @app.task
        async def checkout() -> str:
            try:
                await charge()
            except CardDeclined:
                return "declined"
            return "paid"

        run = run_task(checkout)
        self.assertEqual((run.output, len(run.steps), run.effects), ("declined", 1, []))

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

    def not_happened(self, handle: TaskHandle[Any]) -> str:
        """Answers `not_happened`, and returns why it was refused."""
        try:
            self.client.answer(handle.id, "not_happened", "main")
        except ApiError as error:
            return str(error)
        return ""

    def test_an_effect_is_resolved_at_once_after_its_handler_has_raised(self) -> None:
        def flaky(_: Any, attempt: Attempt) -> int:
            if attempt.number == 1:
                raise ConnectionError("the bank hung up")
            return attempt.number

        self.work(flaky)
        handle = self.start(flaky)
        self.blocked(handle)
        self.assertEqual(self.not_happened(handle), "")
        self.assertEqual(handle.result(PATIENCE_SECONDS), 2)

    def test_an_effect_cannot_be_denied_while_its_thread_runs(self) -> None:
        may_return = threading.Event()
        self.addCleanup(may_return.set)

        def slow(outcome: str) -> str:
            may_return.wait()
            if outcome == "raises":
                raise ConnectionError("the bank hung up")
            return outcome

        async def threaded(outcome: str) -> str:
            return await asyncio.to_thread(slow, outcome)

        self.work(slow, threaded)
        paid, *unknown = handles = [
            self.client.start(name, outcome, effect="irreversible", timeout="1s")
            for name, outcome in (("slow", "paid"), ("slow", "raises"), ("threaded", "paid"))
        ]
        for handle in handles:
            self.assertEqual(self.blocked(handle).reason, "uncertain_effect")
            self.assertIn("is still running the handler", self.not_happened(handle))
        may_return.set()
        until("the late receipt", lambda: self.client.step(paid.id, "main")["attempt"] == 2)
        self.assertEqual(paid.result(PATIENCE_SECONDS), "paid")
        for handle in unknown:
            is_accepted = functools.partial(lambda it: not self.not_happened(it), handle)
            until("the late end", is_accepted)

    def test_a_recorded_effect_cannot_be_denied_while_its_thread_runs(self) -> None:
        may_return = threading.Event()
        self.addCleanup(may_return.set)

        async def impatient(_: Any, attempt: AsyncAttempt) -> None:
            async def send(key: str) -> None:
                await asyncio.wait_for(asyncio.to_thread(may_return.wait), 0.05)

            await attempt.effect("pay", "irreversible", 10, send)

        self.work(impatient)
        handle = self.client.start(impatient, timeout="1s")
        self.assertEqual(self.blocked(handle).reason, "uncertain_effect")
        self.assertIn("is still running the handler", self.not_happened(handle))
        may_return.set()
        until("the late end", lambda: not self.not_happened(handle))

    def test_only_an_unreported_cost_is_charged_at_its_estimate(self) -> None:
        def think(report: dict[str, Any], attempt: Attempt) -> None:
            attempt.cost(**report)

        self.work(think)
        for report, micros in (({"tokens": 5}, 400_000), ({"usd": 0}, 0), ({"usd": 0.1}, 100_000)):
            handle = self.client.start("think", report, cost={"estimate": {"usd": 0.4}})
            handle.result(PATIENCE_SECONDS)
            self.assertEqual(self.client.step(handle.id, "main")["cost_usd_micros"], micros)
