"""An approval covers everything that will run."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import threading
import unittest
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache, partial, wraps
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

from pydantic import BaseModel, SecretStr

import standfast as sf
from function_harness import FunctionTest
from harness import until
from standfast._functions.approvals import HIDDEN, Binding
from standfast._functions.approvals.redaction import NOT_COVERED
from standfast.testing import After, TaskStuck, run_task

FEE = 3
ACCOUNT = "acct-1"
RECIPIENTS = ["ana"]
CALLS = 0
SEEN: list[int] = []
STATS: dict[str, int] = {}
LAZY: Any = None


@dataclass
class Order:
    cents: Decimal
    api_key: str = "hidden"


class Refund(BaseModel):
    cents: int = 10
    signature: SecretStr = SecretStr("hunter2")


class Tier(Enum):
    GOLD = 10


class Gateway:
    SURCHARGE = 1

    def __init__(self, cents: int = 10) -> None:
        self._cents, self.requests, self.lock = cents, 0, threading.Lock()
        self.process = os.getpid()

    @property
    def total(self) -> int:
        return self._cents + self.SURCHARGE

    @cached_property
    def session(self) -> object:
        return object()

    def pay(self) -> Any:
        self.requests += 1
        return self.total, self.session, f"request-{self.requests}"


class Premium(Gateway):
    def pay(self) -> Any:
        return super().pay()


GATEWAY = Gateway()


def _traced(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


@_traced
def _with_fee(cents: int = 5) -> int:
    return cents + FEE


@lru_cache
def _cached_fee() -> int:
    return FEE


def _note(log: list[int]) -> None:
    log.append(1)


def _busy() -> Any:
    global CALLS, LAZY
    CALLS += 1
    STATS["calls"] = STATS.get("calls", 0) + 1
    _note(SEEN)
    if LAZY is None:
        LAZY = Gateway()
    return GATEWAY.pay(), LAZY.pay(), str(GATEWAY), ACCOUNT in {"a", "b", "c"}


def _binds(function: Callable[..., Any]) -> Any:
    return Binding(function, with_code=True).current()


def _shown(**values: Any) -> Any:
    return _binds(partial(dict, **values))["captured"]


def busy_binds() -> str:
    tags, marker = {"a", "b", "c", "d"}, object()
    return json.dumps(_binds(lambda: (_busy(), tags, marker)), sort_keys=True)


class Coverage(unittest.TestCase):
    def notices(self, closure: Callable[[], Any], change: Any) -> None:
        before = _binds(closure)
        self.assertEqual(before, _binds(closure))
        with change:
            self.assertNotEqual(before, _binds(closure))

    def test_data_is_shown_and_what_cannot_be_bound_is_named(self) -> None:
        order, lock, paid = Order(Decimal("1.50")), threading.Lock(), ["earlier"]
        binds = _binds(lambda n=2: paid.append(str((order, lock, FEE, ACCOUNT, os.environ, n))))
        shown = {"FEE": 3, "ACCOUNT": HIDDEN, "n": 2, "lock": NOT_COVERED}
        shown |= {"os.environ": NOT_COVERED, "order": {"cents": "1.50", "api_key": NOT_COVERED}}
        self.assertEqual(binds["captured"], shown)
        self.assertEqual(_binds(lambda: os.getenv("FEE"))["captured"], {"os.getenv": NOT_COVERED})

    def test_attributes_items_arguments_and_helpers_are_followed(self) -> None:
        order, rows, index = Order(Decimal(7)), [{"cents": n} for n in range(200_000)], 5

        def helper(to: str) -> Any:
            return to, order.cents

        self.assertEqual(_binds(lambda: helper("a"))["captured"], {"order.cents": "7"})
        self.assertEqual(_binds(partial(helper, "b"))["captured"], {"order.cents": "7", "to": "b"})
        shown = {"rows[index]['cents']": 5, "index": 5}
        self.assertEqual(_binds(lambda: rows[index]["cents"])["captured"], shown)
        self.assertEqual(_binds(lambda: len(rows))["captured"], {"rows": NOT_COVERED})

    def test_no_expression_hides_a_variable(self) -> None:
        a, b, c, d, index = 1, 2, 3, [4, 5], 0
        binds = _binds(lambda: (a < b < c, [d[index] for index in (0, 1)], index))
        self.assertEqual(binds["captured"], {"a": 1, "b": 2, "c": 3, "d": [4, 5], "index": 0})

    def test_globals_are_covered_through_any_callable(self) -> None:
        table = {"pay": [_with_fee]}
        closures: list[Callable[[], Any]] = [
            lambda: _with_fee(),
            lambda: (lambda: [FEE for _ in "a"])(),
            lambda: _cached_fee(),
            lambda: [it() for its in table.values() for it in its],
            partial(_with_fee, 1),
        ]
        for closure in closures:
            self.notices(closure, mock.patch.dict(globals(), FEE=9000))
        self.notices(lambda: ACCOUNT, mock.patch.dict(globals(), ACCOUNT="acct-2"))
        self.notices(lambda: list(RECIPIENTS), mock.patch.dict(globals(), RECIPIENTS=["eve"]))
        self.notices(lambda: Tier.GOLD.value, mock.patch.object(Tier.GOLD, "_value_", 9000))

    def test_the_code_and_defaults_of_helpers_are_covered(self) -> None:
        self.assertEqual(_binds(lambda: _with_fee(7))["captured"]["_with_fee() default cents"], 5)
        self.notices(lambda: _note([]), mock.patch.dict(globals(), _note=lambda log: None))
        self.notices(lambda: Gateway(), mock.patch.object(Gateway.__init__, "__defaults__", (9,)))
        self.notices(
            lambda: Refund(), mock.patch.object(Refund.model_fields["cents"], "default", 9)
        )
        self.assertEqual(_binds(lambda: print(10)), _binds(lambda: print(10)))
        self.assertNotEqual(_binds(lambda: print(10)), _binds(lambda: print(9000)))

    def test_methods_cover_what_they_read(self) -> None:
        own = Premium()
        closures: list[Callable[[], Any]] = [own.pay, lambda: own.pay(), lambda: [own][0].pay()]
        for closure in closures:
            self.notices(closure, mock.patch.object(own, "_cents", 9000))
            self.notices(closure, mock.patch.object(Gateway, "SURCHARGE", 9000))
        self.notices(lambda: GATEWAY.pay(), mock.patch.object(GATEWAY, "_cents", 9000))

    def test_variables_of_the_same_name_and_classes_are_told_apart(self) -> None:
        def payer(cents: int) -> Callable[[], int]:
            return lambda: cents

        first, second = payer(10), payer(9000)
        self.assertCountEqual(_binds(lambda: first() + second())["captured"].values(), [10, 9000])
        kinds = [NamedTuple(name, [("cents", int)])(10) for name in ("Refund", "Charge")]  # type: ignore[operator]
        self.assertNotEqual(*(_binds(partial(print, it)) for it in kinds))
        self.assertEqual(_shown(it={1: "a", "1": "b"})["it"], {"items": [("1", "a"), ("1", "b")]})

    def test_a_change_beyond_what_is_shown_is_noticed(self) -> None:
        rows: dict[str, list[Any]] = {str(n): ["é" * 40] * 50 for n in range(100)}
        closure: Callable[[], Any] = partial(dict, **rows)
        before = _binds(closure)
        for name in ("0", "99"):
            rows[name][-1] = "changed"
            self.assertNotEqual(before, before := _binds(closure))
            rows[name].append(object())
        captured = _binds(closure)["captured"]
        self.assertLess(len(json.dumps(captured)), 15 << 10)
        self.assertIn(NOT_COVERED, captured["0"])
        self.assertIn(NOT_COVERED, captured["…"])


class Secrets(unittest.TestCase):
    def test_credentials_are_neither_shown_nor_digested(self) -> None:
        def binds(secret: str) -> Any:
            values = {
                "password": secret,
                "githubToken": secret,
                "auth": ("app", secret),
                "key": f"sk_live_{secret}",
                "other": f"{secret}-from-the-environment",
                "url": f"postgres://app:{secret}@db/shop?sslmode=require",
                "headers": [("Authorization", f"Bearer {secret}")],
                "model": Refund(signature=SecretStr(secret)),
            }
            with mock.patch.dict(os.environ, MAPS_KEY=f"{secret}-from-the-environment"):
                return _binds(partial(dict, **values))

        found = binds("hunter2hunter2")
        self.assertNotIn("hunter2", json.dumps(found))
        self.assertEqual(found, binds("rotated3rotated3"))
        url = f"postgres://app:{NOT_COVERED}@db/shop?sslmode=require"
        self.assertEqual(found["captured"]["url"], url)
        self.assertEqual(found["captured"]["password"], NOT_COVERED)

    def test_business_values_are_not_taken_for_credentials(self) -> None:
        values = {"key": "order-17", "token_count": 5, "token": "USDC", "card_token": "tok_visa"}
        values |= {"sku": "sk-1042", "secretary": "ana", "authorization_id": "a1", "secret": True}
        values |= {"folder": os.getcwd(), "plan": "Basic plan"}
        self.assertEqual(_shown(**values, nested=values), {**values, "nested": values})

    def test_a_default_that_cannot_be_bound_is_announced_as_such(self) -> None:
        @sf.App().step
        def pay(key: str = "k1", api_key: str = "hunter2", lock: Any = GATEWAY.lock) -> None: ...

        announced = {"key": "k1", "api_key": NOT_COVERED, "lock": NOT_COVERED}
        self.assertEqual(pay._handler.announced_defaults(), {"defaults": announced})


class Stability(unittest.TestCase):
    def test_the_state_of_a_process_does_not_count(self) -> None:
        program = "import test_approval_binding as it; print(it.busy_binds())"
        fresh = subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": "7"},
            cwd=Path(__file__).parent,
            capture_output=True,
            check=True,
        )
        _busy()
        self.assertEqual(json.loads(fresh.stdout), json.loads(busy_binds()))
        captured = json.loads(fresh.stdout)["captured"]
        self.assertEqual((captured["CALLS"], captured["GATEWAY._cents"]), (NOT_COVERED, 10))

    def test_the_counters_of_a_shared_receiver_do_not_count(self) -> None:
        gateway, tries = Gateway(), Counter[str]()

        def task() -> Any:
            return gateway, tries

        def pay() -> Any:
            tries["pay"] += 1
            return gateway.pay(), sum(tries.values())

        for closure, with_code in (pay, True), (gateway.pay, False):
            before = Binding(closure, with_code=with_code, task=task).current()
            pay()
            self.assertEqual(before, Binding(closure, with_code=with_code, task=task).current())

    def test_an_attempt_excuses_only_the_changes_of_its_own_code(self) -> None:
        order = {"cents": 10, "tries": 0}

        def pay() -> Any:
            order["tries"] += 1
            return order["cents"], order["tries"]

        binding = Binding(pay, with_code=True)
        approved = binding.current()
        pay()
        binding.attempt_ended()
        self.assertEqual(binding.current(), approved)
        order["cents"] = 9000
        binding.attempt_ended()
        self.assertEqual(binding.current()["captured"]["order['cents']"], 9000)


class Kit(unittest.TestCase):
    def test_a_variable_that_changes_during_the_wait_asks_again(self) -> None:
        @sf.App().task
        async def refund() -> int:
            cents = 10
            paying = asyncio.ensure_future(sf.run_step("pay", lambda: cents, approval=True))
            await sf.sleep("1m")
            cents = 9000
            return await paying

        self.assertRaises(TaskStuck, run_task, refund, approvals={"pay": [After("1h", True)]})
        self.assertEqual(run_task(refund, approvals={"pay": [After("1h", True)] * 2}).output, 9000)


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

    def test_a_changed_attribute_of_a_decorated_method_asks_again(self) -> None:
        def define(app: sf.App, amount: int) -> sf.Task[..., Any]:
            runs = self.runs

            class Till:
                def __init__(self) -> None:
                    self._cents = amount

                @app.step(approval=True)
                @_traced
                def pay(self) -> None:
                    runs.append(self._cents)

            @app.task
            def refund() -> None:
                Till().pay()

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
