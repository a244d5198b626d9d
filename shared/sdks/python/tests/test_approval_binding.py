"""An approval covers everything that will run."""

from __future__ import annotations

import json
import threading
import unittest
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import until
from standfast._functions.approvals import Binding

FEE = 3
ACCOUNT = "acct-1"


@dataclass
class Order:
    cents: Decimal
    api_key: str = "hidden"


def _binds(function: Callable[..., Any]) -> Any:
    return Binding(function, with_code=True).current()


class Captures(unittest.TestCase):
    def test_data_is_shown_without_secrets_connections_or_collected_results(self) -> None:
        order, lock, paid = Order(Decimal("1.50")), threading.Lock(), ["earlier"]
        password, url = "hunter2", "postgres://app:hunter2@db/shop"
        binds = _binds(lambda n=2: paid.append(str((order, lock, password, url, FEE, ACCOUNT, n))))
        shown = {"FEE": 3, "n": 2, "order": {"cents": "1.50"}, "url": "postgres://app@db/shop"}
        self.assertEqual(binds["captured"], shown)

    def test_attributes_arguments_and_helpers_are_followed(self) -> None:
        order = Order(Decimal(7))

        def helper(to: str) -> Any:
            return to, order.cents

        self.assertEqual(_binds(lambda: helper("a"))["captured"], {"order.cents": "7"})
        self.assertEqual(_binds(partial(helper, "b"))["captured"], {"order.cents": "7", "to": "b"})

    def test_a_change_beyond_what_is_shown_is_noticed(self) -> None:
        rows = {str(n): ["é" * 40] * 50 for n in range(100)}
        closure: Callable[[], Any] = partial(dict, **rows)
        before = _binds(closure)
        self.assertLess(len(json.dumps(before)), 16 << 10)
        for name in ("0", "99"):
            rows[name][-1] = "changed"
            self.assertNotEqual(before, before := _binds(closure))

    def test_code_counts_but_its_position_does_not(self) -> None:
        first = _binds(lambda: print(10))
        self.assertEqual(first, _binds(lambda: print(10)))
        self.assertNotEqual(first, _binds(lambda: print(9000)))


class Deployments(FunctionTest):
    def card(self, handle: sf.TaskHandle[Any], shows: str) -> Any:
        def find() -> Any:
            asked = (it.get("question") for it in self.client.inbox() if it["task"] == handle.id)
            return next((it for it in asked if it and shows in json.dumps(it["asked"])), None)

        return until(f"a request that shows {shows}", find)

    def approve(self, handle: sf.TaskHandle[Any], shows: str) -> None:
        card = self.card(handle, shows)
        self.client.answer(handle.id, "approve", card["step"], digest=card["digest"])

    def asks_again(self, define: Callable[[sf.App, int], sf.Task[..., Any]]) -> None:
        """Approves 101010 cents while no worker is online, and then deploys 909090."""
        handle = define(self.app, 101010).start()
        old = self.serve()
        self.card(handle, "101010")
        self.retire(old)
        self.approve(handle, "101010")
        self.app = sf.App(self.server.url, self.server.token, queue=self.queue)
        define(self.app, 909090)
        self.serve()
        self.card(handle, "909090")
        self.assertEqual(self.runs, [])
        self.approve(handle, "909090")
        self.finish(handle)
        self.assertEqual(self.runs, [909090])

    def test_a_changed_capture_asks_again_even_if_only_the_lease_asks(self) -> None:
        def define(app: sf.App, cents: int) -> sf.Task[..., Any]:
            @app.task(lease={"approve": ["irreversible"]})
            async def refund() -> None:
                await sf.run_step("pay", lambda: self.runs.append(cents), effect="irreversible")

            return refund

        self.asks_again(define)

    def test_a_changed_default_asks_again(self) -> None:
        def define(app: sf.App, amount: int) -> sf.Task[..., Any]:
            @app.step(approval=True)
            async def pay(order: str, cents: int = amount) -> None:
                self.runs.append(cents)

            @app.task
            async def refund() -> None:
                await pay("17")

            return refund

        self.asks_again(define)

    def test_a_changed_default_of_a_method_asks_again(self) -> None:
        def define(app: sf.App, amount: int) -> sf.Task[..., Any]:
            runs = self.runs

            class Till:
                @app.step(approval=True)
                async def pay(self, cents: int = amount) -> None:
                    runs.append(cents)

            @app.task
            async def refund() -> None:
                await Till().pay()

            return refund

        self.asks_again(define)

    def test_a_variable_that_changes_during_the_wait_asks_again(self) -> None:
        order = {"cents": 101010}

        @self.app.task
        async def refund() -> None:
            await sf.run_step("pay", lambda: self.runs.append(order["cents"]), approval=True)

        self.serve()
        self.suspended(handle := refund.start(), "pay-1")
        order["cents"] = 909090
        self.approve(handle, "101010")
        self.card(handle, "909090")
        self.assertEqual(self.runs, [])

    def test_a_retry_after_the_closure_changed_its_own_variable_does_not_ask(self) -> None:
        @self.app.task
        async def refund() -> int:
            tries = 0

            def pay() -> int:
                nonlocal tries
                if (tries := tries + 1) == 1:
                    raise ConnectionError
                return tries

            return await sf.run_step("pay", pay, approval=True, retry={"backoff": "1ms"})

        self.serve()
        self.approve(handle := refund.start(), "tries")
        self.assertEqual(self.finish(handle), 2)
