"""Open tasks across deployments: overlapping builds, rollbacks and harmless changes."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, run_worker, until
from standfast import App, TaskHandle, Worker

Step = Callable[..., Awaitable[Any]]


class Deployments(FunctionTest):
    def setUp(self) -> None:
        super().setUp()
        #: The build, step and argument of each run of a step.
        self.ran: list[tuple[str, str, Any]] = []

    def deploy(
        self,
        build: str,
        code: Callable[[dict[str, Step]], Awaitable[Any]],
        payer: str = "refund",
        pinned: bool = False,
        editable: Sequence[str] = ("value",),
    ) -> Worker:
        app = App(self.server.url, self.server.token, queue=self.queue, build=build)
        self.addCleanup(app.client.close)

        def define(name: str, **options: Any) -> Step:
            async def run(value: Any, currency: str = "JPY") -> Any:
                if build == "failing":
                    raise ConnectionError("the model is down")
                self.ran.append((build, name, value))
                return value

            return app.step(name=name, **options)(run)

        steps = {"draft": define("draft", editable=editable), "check": define("check")}
        steps["refund"] = define(payer, effect="irreversible", approval=True)

        @app.task(name="job", pinned=pinned)
        async def job() -> Any:
            return await code(steps)

        return run_worker(self, app.worker(), self.client)

    def start(self, waits_for: str) -> TaskHandle[Any]:
        handle = self.client.start_function("job", {}, queue=self.queue)
        self.suspended(handle, waits_for)
        return handle

    def mismatch(self, handle: TaskHandle[Any]) -> str:
        hold = until("a mismatch", lambda: self.client.step(handle.id, "main").get("hold"))
        self.assertEqual(hold["reason"], "replay_mismatch")
        return str(hold["message"])

    def unblocked(self, handle: TaskHandle[Any]) -> None:
        until("the rollback", lambda: handle.status()["status"] != "blocked")

    def refunds(self) -> list[tuple[str, str, Any]]:
        return [run for run in self.ran if run[1] not in ("draft", "check")]

    def kept(self, handle: TaskHandle[Any]) -> list[str]:
        changes = (event["data"] for event in self.client.events(handle.id))
        return [
            call for it in changes if it.get("change") == "results_kept" for call in it["calls"]
        ]

    def test_a_changed_prompt_keeps_its_result_and_the_history_says_so(self) -> None:
        def drafting(prompt: str) -> Any:
            async def code(steps: dict[str, Step]) -> Any:
                # Long arguments are stored as deltas, which must not rest on a changed call.
                texts = await asyncio.gather(*(steps["draft"](prompt * 900 + n) for n in "12"))
                await steps["refund"](5)
                return [text[-2:] for text in (*texts, await steps["draft"](prompt * 900 + "3"))]

            return code

        old = self.deploy("v1", drafting("a"), editable=())
        handle = self.start("refund-1")
        self.retire(old)
        self.deploy("v2", drafting("b"))
        self.answer(handle, "refund-1", "approve")
        self.assertEqual(self.finish(handle), ["a1", "a2", "b3"])
        self.assertEqual(self.refunds(), [("v2", "refund", 5)])
        self.assertEqual(sorted(self.kept(handle)), ["draft-1", "draft-2"])
        stored = self.client.step(handle.id, "draft-3")["input"]
        self.assertEqual(stored, {"value": "b" * 900 + "3"})

    def test_a_recorded_change_applies_only_to_the_values_that_it_was_made_to(self) -> None:
        def billing(**changed: Any) -> Any:
            async def code(steps: dict[str, Step]) -> Any:
                bill: Any = {"cents": 100, "lines": ["base"], "note": "a", "to": "ana"} | changed

                def add_fee() -> None:
                    bill["lines"].append("fee")
                    bill.update(cents=bill["cents"] + 10, note=bill["note"] + "!")

                await sf.run_step("fee", add_fee)
                await sf.wait_for_signal("go")
                return bill

            return code

        changes: list[Any] = [{"cents": 200}, {"lines": []}, {"note": "b"}, {"to": "bo"}]
        for number, changed in enumerate(changes):
            old = self.deploy(f"old-{number}", billing())
            handle = self.start("signal.go-1")
            self.retire(old)
            new = self.deploy(f"new-{number}", billing(**changed))
            handle.signal("go")
            if "to" in changed:
                expected = {"cents": 110, "lines": ["base", "fee"], "note": "a!", "to": "bo"}
                self.assertEqual(self.finish(handle), expected)
            else:
                self.assertRegex(self.mismatch(handle), "`fee-1`.*changed `bill`")
                handle.cancel()
            self.retire(new)

    def test_a_stopped_turn_that_no_build_can_replay_passes_on_its_receipt(self) -> None:
        def deploy(build: str, first: str) -> Worker:
            app = App(self.server.url, self.server.token, queue=self.queue, build=build)
            self.addCleanup(app.client.close)

            @app.step(name=first)
            async def look_up() -> None: ...

            @app.step(effect="irreversible")
            async def refund(order: str) -> None:
                self.ran.append((build, "refund", order))

            @app.conversation(name=f"chat-{self.queue}")
            async def chat(refunded: list[str], order: str) -> None:
                await look_up()
                await refund(order)
                refunded.append(order)
                await sf.wait_for_signal("go")

            self.chat = chat
            return run_worker(self, app.worker(), self.client)

        old = deploy("v1", "draft")
        stopped = self.chat.send("k", "17").task(PATIENCE_SECONDS)
        self.suspended(stopped, "signal.go-1")
        self.retire(old)
        deploy("v2", "check")
        self.mismatch(stopped)
        self.assertIn("changes to the state are lost", str(self.client.stop_plan(stopped.id)))
        self.chat.stop("k")
        again = self.chat.send("k", "17").task(PATIENCE_SECONDS)
        self.suspended(again, "signal.go-1")
        self.assertEqual(self.refunds(), [("v1", "refund", "17")])

    def test_an_open_call_finishes_with_its_recorded_prompt(self) -> None:
        def drafting(prompt: str) -> Any:
            async def code(steps: dict[str, Step]) -> Any:
                texts = [await steps["draft"](prompt * 900 + number) for number in "12"]
                return [text[0] + text[-1] for text in texts]

            return code

        old = self.deploy("failing", drafting("a"))
        handle = self.start("draft-1")
        self.retire(old)
        self.deploy("v2", drafting("b"))
        self.assertEqual(self.finish(handle), ["a1", "b2"])
        self.assertEqual(self.kept(handle), ["draft-1"])

    def test_an_approval_shows_the_default_of_a_new_field(self) -> None:
        @dataclass
        class Item:
            cents: int

        @dataclass
        class ItemWithBonus:
            cents: int
            bonus: int = 500
            note: str | None = None

        def deploy(build: str, model: Any) -> Worker:
            app = App(self.server.url, self.server.token, queue=self.queue, build=build)
            self.addCleanup(app.client.close)

            async def refund(items: Any) -> int:
                return sum(it.cents + getattr(it, "bonus", 0) for it in items)

            refund.__annotations__["items"] = list[model]
            step = app.step(refund).options(approval=True)

            @app.task(name="job")
            async def job() -> int:
                return await step([model(100)])

            return run_worker(self, app.worker(), self.client)

        def shows_default(task: str) -> bool:
            is_held = "hold" in self.client.step(task, "refund-1")
            asked = self.client.question(task, "refund-1")["asked"] if is_held else None
            return "default: items.bonus = 500" in str(asked)

        old = deploy("v1", Item)
        waiting, approved = self.start("refund-1"), self.start("refund-1")
        self.retire(old)
        self.answer(approved, "refund-1", "approve")
        deploy("v2", ItemWithBonus)
        for handle in (waiting, approved):
            until("the default", partial(shows_default, handle.id))
            self.answer(handle, "refund-1", "approve")
            self.assertEqual(self.finish(handle), 600)

    def test_a_pinned_task_stays_on_its_build(self) -> None:
        async def code(steps: dict[str, Step]) -> Any:
            return await steps["refund"](5)

        old = self.deploy("v1", code, pinned=True)
        handle = self.start("refund-1")
        self.retire(old)
        self.deploy("v2", code, pinned=True)
        self.assertIn("build `v1`, to which the task is pinned", self.mismatch(handle))
        self.deploy("v1", code, pinned=True)
        self.unblocked(handle)
        self.answer(handle, "refund-1", "approve")
        self.finish(handle)
        self.assertEqual(self.refunds(), [("v1", "refund", 5)])

    def test_a_shifted_call_does_not_get_the_result_of_another(self) -> None:
        def drafting(prompts: Sequence[str]) -> Any:
            async def code(steps: dict[str, Step]) -> None:
                for prompt in prompts:
                    await steps["draft"](prompt)
                await steps["refund"](5)

            return code

        for changed in ("xab", "axb", "bc", "ba"):
            with self.subTest(changed):
                self.queue += "x"
                old = self.deploy("v1", drafting("ab"))
                handle = self.start("refund-1")
                self.retire(old)
                self.deploy("v2", drafting(changed))
                self.answer(handle, "refund-1", "approve")
                self.assertIn("changed on replay", self.mismatch(handle))
                self.assertEqual(self.refunds(), [])

    def test_only_editable_arguments_can_change(self) -> None:
        def pricing(item: str, currency: str, fails: bool = False) -> Any:
            async def code(steps: dict[str, Step]) -> None:
                await steps["draft"](item, currency)
                if fails:
                    raise ValueError("the price is implausible")
                await steps["refund"](5)

            return code

        currency = '`args.currency` was "JPY" and is now "USD"'
        for build, waits_for, changed, editable, difference in [
            ("v1", "refund-1", pricing("desk", "JPY"), (), '`args.value` was "lamp"'),
            ("v1", "refund-1", pricing("desk", "USD"), ["value"], currency),
            ("v1", "refund-1", pricing("desk", "USD", fails=True), ["value"], currency),
            ("failing", "draft-1", pricing("desk", "USD"), ["value"], currency),
        ]:
            with self.subTest(waits_for=waits_for, editable=editable):
                self.queue += "x"
                old = self.deploy(build, pricing("lamp", "JPY"))
                handle = self.start(waits_for)
                self.retire(old)
                self.deploy("v2", changed, editable=editable)
                message = self.mismatch(handle)
                self.assertIn(difference, message)
                self.assertIn("`editable`, or run `standfast answer keep --waiting", message)
                self.assertNotIn("v2", [build for build, *_ in self.ran])

    def test_editable_is_refused_where_it_cannot_apply(self) -> None:
        async def ask(prompt: str) -> None: ...

        refused: list[tuple[Any, str]] = [
            ({"editable": "prompt"}, "must be a list"),
            ({"editable": ["promt"]}, r"lists 'promt', .* are \['prompt'\]"),
            ({"editable": ["prompt"], "effect": "idempotent"}, "cannot be `editable`"),
            ({"editable": ["prompt"], "approval": True}, "cannot be `editable`"),
        ]
        for options, message in refused:
            with self.subTest(options), self.assertRaisesRegex(TypeError, message):
                self.app.step(**options)(ask)

    def test_a_child_task_does_not_pay_without_a_check_inserted_into_its_parent(self) -> None:
        children: list[str] = []

        def deploy(build: str, has_check: bool) -> Worker:
            app = App(self.server.url, self.server.token, queue=self.queue, build=build)
            self.addCleanup(app.client.close)

            @app.step(effect="irreversible")
            async def refund() -> str:
                self.ran.append((build, "refund", None))
                return build

            @app.task
            async def settle() -> str:
                await sf.run_step("note", lambda: children.append(sf.current_attempt().task))
                await sf.wait_for_signal("go")
                return await refund()

            @app.task(name="job")
            async def job() -> str:
                if has_check:
                    await sf.sleep(0.01)
                return await settle()

            return run_worker(self, app.worker(), self.client)

        old = deploy("v1", has_check=False)
        parent = self.start("settle-1")
        child = self.client.task(until("the child", lambda: children)[0])
        self.suspended(child, "signal.go-1")
        self.retire(old)
        bad = deploy("v2", has_check=True)
        child.signal("go")
        self.assertIn(f"started by task {parent.id}", self.mismatch(child))
        self.assertEqual(self.refunds(), [])
        self.retire(bad)
        deploy("v3", has_check=False)
        self.unblocked(child)
        self.unblocked(parent)
        self.assertEqual(self.finish(parent), "v3")

    def test_a_worker_for_a_steps_queue_does_not_pay_without_an_inserted_check(self) -> None:
        def deploy(build: str, queue: str) -> Worker:
            app = App(self.server.url, self.server.token, queue=self.queue, build=build)
            self.addCleanup(app.client.close)

            @app.step(effect="irreversible", approval=True, queue=bank)
            async def refund() -> str:
                self.ran.append((build, "refund", None))
                return build

            @app.task(name="job")
            async def job() -> str:
                if build == "checked":
                    await sf.sleep(0.01)
                return await refund()

            return run_worker(self, app.worker(queues=[queue]), self.client)

        for build in ("checked", "harmless"):
            self.queue += "x"
            bank = f"{self.queue}-bank"
            old = deploy("v1", self.queue)
            handle = self.start("refund-1")
            self.retire(old)
            deploy(build, bank)
            self.answer(handle, "refund-1", "approve")
            step = partial(self.client.step, handle.id, "main")
            until("the replay to be due", partial(lambda read: read()["state"] == "ready", step))
            deploy(build, self.queue)
            if build == "checked":
                self.mismatch(handle)
                self.assertEqual(self.refunds(), [])
            else:
                self.assertEqual(self.finish(handle), build)

    def test_an_incompatible_build_pays_nothing_and_a_rollback_continues(self) -> None:
        async def plain(steps: dict[str, Step]) -> Any:
            return await steps["refund"](await steps["draft"](5))

        async def checked(steps: dict[str, Step]) -> Any:
            return await steps["refund"](await steps["check"](await steps["draft"](5)))

        async def returns(steps: dict[str, Step]) -> Any:
            return await steps["draft"](5)

        async def raises(steps: dict[str, Step]) -> Any:
            raise KeyError("setting")

        changes = [
            (checked, "refund"),
            (plain, "pay_back"),
            (returns, "refund"),
            (raises, "refund"),
        ]
        for code, payer in changes:
            with self.subTest(f"{code.__name__} with {payer}"):
                self.queue, self.ran = f"{self.queue}x", []
                old = self.deploy("v1", plain)
                handle = self.start("refund-1")
                self.retire(old)
                self.deploy("v2", code, payer)
                self.answer(handle, "refund-1", "approve")
                message = self.mismatch(handle)
                self.assertIn("such as `v1`", message)
                self.assertEqual("raised KeyError: 'setting'" in message, code is raises)
                self.assertEqual(self.ran, [("v1", "draft", 5)])
                self.deploy("v1", plain)
                self.unblocked(handle)
                self.assertEqual(self.finish(handle), 5)
                self.assertEqual(self.refunds(), [("v1", "refund", 5)])

    def test_overlapping_builds_each_run_the_tasks_that_they_can_replay(self) -> None:
        async def old(steps: dict[str, Step]) -> str:
            await sf.wait_for_signal("go")
            await steps["refund"]("old")
            return "old"

        async def new(steps: dict[str, Step]) -> str:
            await steps["check"](0)
            await sf.wait_for_signal("go")
            await steps["refund"]("new")
            return "new"

        self.deploy("v1", old)
        handles = [self.start("signal.go-1") for _ in range(3)]
        self.deploy("v2", new)
        handles += [self.start("signal.go-1") for _ in range(7)]
        expected = ["new" if "check-1" in self.statuses(it) else "old" for it in handles]
        for handle in handles:
            handle.signal("go", None)
        for handle in handles:
            self.answer(handle, "refund-1", "approve")
        self.assertEqual([self.finish(handle) for handle in handles], expected)
        builds = {"old": "v1", "new": "v2"}
        self.assertCountEqual(self.refunds(), [(builds[it], "refund", it) for it in expected])

    def test_a_build_takes_over_more_open_calls_than_one_request_holds(self) -> None:
        async def code(steps: dict[str, Step]) -> int:
            await asyncio.gather(*map(steps["refund"], range(30)), sf.wait_for_signal("go"))
            return 30

        old = self.deploy("v1", code)
        handle = self.start("signal.go-1")
        self.retire(old)
        self.deploy("v2", code)
        self.answer(handle, "refund-30", "approve")
        until("the refund", self.refunds)
        self.assertEqual(self.refunds(), [("v2", "refund", 29)])


class Builds(unittest.TestCase):
    def digest(self, prompt: str, unrelated: str) -> str:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "prompts.py").write_text(f"PROMPT = {prompt!r}")
            Path(folder, "unused.py").write_text(unrelated)
            Path(folder, "main.py").write_text(
                "import prompts, standfast\n"
                "from standfast._worker.build import source_digest\n"
                "app = standfast.App()\n"
                "@app.task\n"
                "async def job(): ...\n"
                "print(source_digest(app._handlers.values()))\n"
            )
            env = {**os.environ, "PYTHONPATH": str(Path(sf.__file__).parents[1])}
            return subprocess.check_output(
                [sys.executable, "main.py"], cwd=folder, env=env
            ).decode()

    def test_the_default_covers_imported_modules_but_not_their_location(self) -> None:
        first = self.digest("Be kind", "")
        self.assertEqual(self.digest("Be kind", "# edited"), first)
        self.assertNotEqual(self.digest("Be brief", ""), first)

    def test_the_environment_names_it(self) -> None:
        with mock.patch.dict(os.environ, STANDFAST_BUILD="registry/app:1.2+3\n"):
            self.assertEqual(Worker()._build, "registry/app:1.2+3")
            self.assertEqual(Worker(build="v2")._build, "v2")
        with self.assertRaisesRegex(ValueError, "`build` must be 1 to 128 ASCII characters"):
            Worker(build="two words")
