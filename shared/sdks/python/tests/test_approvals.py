"""An approval covers stored data, and the step runs from that data."""

from __future__ import annotations

import asyncio
import functools
import json
import os
import subprocess
import sys
import tempfile
import threading
import unittest
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from pydantic import SecretStr

import standfast as sf
from function_harness import FunctionTest
from harness import run_worker, until
from standfast.testing import TaskStuck, run_task


class Refusals(unittest.TestCase):
    """Each of these fails on its first run, and shows the rewrite."""

    def setUp(self) -> None:
        self.app = sf.App()

    def refused(self, code: Callable[[], Any], rewrite: str) -> None:
        @self.app.task(name=f"task{len(self.app._handlers)}")
        async def main() -> None:
            await code()

        self.assertRaisesRegex(sf.UsageError, rewrite, run_task, main)

    def test_a_condition_that_the_server_cannot_evaluate(self) -> None:
        approvals: list[Any] = [bool, "cents > 500", {"if": bool}]
        for approval in approvals:
            with self.assertRaisesRegex(TypeError, '"args.cents > 500"'):
                sf.App().step(name="pay", approval=approval)(lambda: None)

    def test_a_closure_whatever_its_condition_says(self) -> None:
        for is_large in (True, False):
            code = functools.partial(sf.run_step, "pay", self.fail, approval=is_large)
            self.refused(code, r'@app\.step\(name="pay", approval=True\)')

    def test_a_guarded_step_that_a_task_defines(self) -> None:
        self.refused(lambda: self.app.step(name="a", approval=True)(self.fail), "at module level")
        self.refused(lambda: self.app.step(name="b", effect="idempotent")(self.fail), "`effect`")
        self.refused(lambda: self.app.step(name="c")(self.fail).options(approval=True), "running")

    def test_a_method_of_an_object_that_a_task_creates(self) -> None:
        class Till:
            @self.app.step(approval=True)
            async def pay(self) -> None:
                raise AssertionError("it ran")

        self.refused(lambda: Till().pay(), r"app\.step\(approval=True\)\(shop\.pay\)")

    def test_an_argument_that_is_not_stored(self) -> None:
        @self.app.step(approval=True)
        async def pay(order: Any = sf.INJECTED) -> None:
            self.fail("it ran")

        def with_order(step: Any) -> Any:
            return lambda: step(order=threading.Lock())

        self.refused(with_order(pay), "argument `order` is not stored.*middleware")

    def test_a_default_that_cannot_be_stored(self) -> None:
        bank = object()

        def pay(gateway: Any = bank) -> None: ...

        with self.assertRaisesRegex(sf.UsageError, "default of `gateway`.*Default to `None`"):
            self.app.step(approval=True)(pay)


class DirectCalls(unittest.TestCase):
    def test_a_guarded_step_and_a_task_do_not_run_outside_a_task(self) -> None:
        guards: list[Any] = [
            *({"approval": True}, {"approval": {"if": "false"}}, {"effect": "idempotent"}),
            *({"concurrency": 1}, {"rate": {"limit": 1, "per": "1s"}}),
        ]
        steps = [sf.App().step(name="pay", **it)(lambda: "ran") for it in guards]
        definitions: list[Any] = [*steps, sf.App().task(name="pay")(lambda: "ran")]
        for definition in definitions:
            for call in (definition, definition.aio, definition.blocking):
                self.assertRaisesRegex(sf.UsageError, r"\.start\(…\).*pay\.function\(…\)", call)
            self.assertEqual(definition.function(), "ran")

    def test_any_other_step_is_a_plain_function(self) -> None:
        self.assertEqual(sf.App().step(name="add", retry=5, effect="none")(lambda n: n + 1)(1), 2)

    def test_a_guarded_step_does_not_run_inside_another_step_or_its_thread(self) -> None:
        app = sf.App()
        pay = app.step(name="pay", effect="irreversible")(lambda: self.fail("it ran"))

        @app.step
        async def outer(uses_thread: bool) -> None:
            await asyncio.get_running_loop().run_in_executor(None, pay) if uses_thread else pay()

        @app.task
        async def main(uses_thread: bool) -> None:
            await outer(uses_thread)

        for uses_thread in (True, False):
            with self.assertRaisesRegex(sf.StepFailed, "move the call to the task"):
                run_task(main, {"uses_thread": uses_thread})


class Kit(unittest.TestCase):
    def test_an_approved_step_runs_once(self) -> None:
        app, runs = sf.App(), list[int]()

        @app.step(approval=True)
        async def pay() -> None:
            runs.append(1)
            raise TimeoutError

        @app.task
        async def main() -> None:
            await pay()

        self.assertRaisesRegex(TaskStuck, "uncertain", run_task, main, approvals={pay: True})
        self.assertEqual(runs, [1])


@dataclass
class Payment:
    order: str
    cents: int = 5


class Announcement(unittest.TestCase):
    def test_defaults_are_data_whatever_their_names(self) -> None:
        lock, key = threading.Lock(), SecretStr("hunter2")

        @sf.App().step(approval=True)
        def pay(payment: Payment, pin: int = 7, lock: Any = lock, key: SecretStr = key) -> None: ...

        announced = pay._handler.announced_step
        self.assertEqual(announced["defaults"], {"pin": 7, "payment.cents": 5})
        self.assertEqual(announced["parameters"]["required"], ["payment"])

    def test_a_long_default_is_covered_to_its_end(self) -> None:
        def announced(last: int) -> Any:
            def pay(prices: tuple[int, ...] = (*range(5000), last)) -> None: ...

            return sf.App().step(pay)._handler.announced_step["defaults"]

        self.assertNotEqual(announced(1), announced(2))
        self.assertLess(len(json.dumps(announced(1))), 1000)


class ApprovalTest(FunctionTest):
    def card(self, handle: sf.TaskHandle[Any], shows: str) -> Any:
        def find() -> Any:
            asked = (it.get("question") for it in self.client.inbox() if it["task"] == handle.id)
            return next((it for it in asked if it and shows in json.dumps(it["asked"])), None)

        return until(f"a request that shows {shows}", find)

    def approve(self, handle: sf.TaskHandle[Any], shows: str) -> None:
        card = self.card(handle, shows)
        self.client.answer(handle.id, "approve", card["step"], digest=card["digest"])


class Server(ApprovalTest):
    def test_a_method_of_another_global_object_asks_again(self) -> None:
        class Till:
            def __init__(self, record: Callable[[str], None], region: str) -> None:
                self.record = functools.partial(record, region)

            @self.app.step(approval=True)
            async def pay(self) -> None:
                self.record()

        europe, america = Till(self.runs.append, "eu"), Till(self.runs.append, "us")
        is_deployed = False

        @self.app.task
        async def refund() -> None:
            await (america if is_deployed else europe).pay()

        self.serve(cache_size=0)
        self.suspended(handle := refund.start(), "Till.pay-1")
        is_deployed = True
        self.approve(handle, "europe")
        self.card(handle, "america")
        self.assertEqual(self.runs, [])
        self.approve(handle, "america")
        self.finish(handle)
        self.assertEqual(self.runs, ["us"])

    def test_a_step_runs_from_its_stored_arguments_after_a_field_default_changes(self) -> None:
        def release(amount: int) -> Any:
            app = sf.App(self.server.url, self.server.token, queue=self.queue)
            self.addCleanup(app.client.close)

            @dataclass
            class Refund:
                cents: int = amount

            @app.step(approval=True)
            async def pay(refund: Refund) -> int:
                return refund.cents

            @app.task
            async def support() -> int:
                return await pay(Refund())

            return support, run_worker(self, app.worker(), self.client)

        support, old = release(101010)
        self.suspended(handle := support.start(), "pay-1")
        self.retire(old)
        self.approve(handle, "101010")
        release(909090)
        self.assertEqual(self.finish(handle), 101010)

    def test_a_closure_stores_nothing_that_it_captures(self) -> None:
        @self.app.task
        async def welcome() -> int:
            key = "re_7Hq2" + "madeUp"
            return await sf.run_step("mail", lambda: len(key), effect="irreversible")

        self.serve()
        self.finish(handle := welcome.start())
        stored = self.client.effects(handle.id), self.client.step(handle.id, "mail-1")
        self.assertNotIn("madeUp", str([*stored, self.client.journal(handle.id)]))

    def test_a_lease_cannot_approve_a_closure(self) -> None:
        @self.app.task(lease={"approve": ["irreversible"]})
        async def refund() -> None:
            await sf.run_step("pay", lambda: self.runs.append(10), effect="irreversible")

        self.serve()
        self.assertIn("approval", str(self.blocked(refund.start())))
        self.assertEqual(self.runs, [])

    def test_a_modification_must_fit_the_parameters(self) -> None:
        @self.app.step(approval=True)
        async def pay(cents: int, at: datetime, parts: Sequence[int]) -> int:
            return cents

        @self.app.task
        async def refund() -> int:
            return await pay(10, datetime(2026, 1, 1, tzinfo=ZoneInfo("Europe/Paris")), (1, 2))

        self.serve()
        self.suspended(handle := refund.start(), "pay-1")
        given: Any = self.client.step(handle.id, "pay-1")["input"]
        for invalid in (800, given | {"cents": "twenty"}):
            self.assertRaises(sf.ApiError, self.answer, handle, "pay-1", "modify", input=invalid)
        self.answer(handle, "pay-1", "modify", input=given | {"cents": 20})
        self.assertEqual(self.finish(handle), 20)


WORKER = """
from standfast import App
from shop import prices

app = App(queue={queue!r})

@app.step(approval=True)
async def pay(order: str, cents: int = prices.REFUND) -> None:
    with open({ledger!r}, "a") as ledger:
        print(cents, file=ledger)

@app.task
async def by_argument() -> None:
    await pay("17", prices.REFUND)

@app.task
async def by_default() -> None:
    await pay("17")

app.run()
"""


class Deployments(ApprovalTest):
    """Approves 101010 cents while no worker is online, and then deploys 909090."""

    def release(self, home: Path, cents: int) -> subprocess.Popen[bytes]:
        (package := home / "shop").mkdir(parents=True, exist_ok=True)
        (package / "__init__.py").touch()
        (package / "prices.py").write_text(f"REFUND = {cents}\n")
        (package / "worker.py").write_text(WORKER.format(queue=self.queue, ledger=str(self.ledger)))
        env = os.environ | {"STANDFAST_URL": self.server.url, "STANDFAST_TOKEN": self.server.token}
        env["PYTHONPATH"] = os.pathsep.join([str(home), str(Path(sf.__file__).parents[1])])
        worker = subprocess.Popen([sys.executable, "-B", "-m", "shop.worker"], env=env)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)
        return worker

    def check(self, folder: str) -> None:
        self.addCleanup((root := tempfile.TemporaryDirectory()).cleanup)
        home, self.ledger = Path(root.name, folder), Path(root.name, "ledger")
        self.ledger.touch()
        old, options = self.release(home, 101010), {"queue": self.queue, "wait_for_handlers": True}
        start: Any = self.client.start_function
        handles = by_argument, by_default = [
            start(it, {}, **options) for it in ("by_argument", "by_default")
        ]
        for handle in handles:
            self.suspended(handle, "pay-1")
        old.terminate()
        old.wait()
        for handle in handles:
            self.approve(handle, "101010")
        self.release(home, 909090)
        self.card(by_default, "909090")
        hold = until("a mismatch", lambda: self.client.step(by_argument.id, "main").get("hold"))
        self.assertEqual((hold["reason"], self.ledger.read_text()), ("replay_mismatch", ""))
        self.approve(by_default, "909090")
        self.finish(by_default)
        self.assertEqual(self.ledger.read_text(), "909090\n")

    def test_from_source(self) -> None:
        self.check("src")

    def test_from_an_installed_package(self) -> None:
        self.check("venv/lib/python3/site-packages")
