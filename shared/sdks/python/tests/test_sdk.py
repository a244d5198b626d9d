"""Plans, effects, artifacts, leases and rewinds against a real server."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import textwrap
import threading
import time
import unittest
from pathlib import Path
from typing import Any

from harness import PATIENCE_SECONDS, ServerTest, until
from standfast import (
    ApiError,
    AsyncAttempt,
    AsyncClient,
    Attempt,
    LimitReached,
    NotSent,
    Permanent,
    StandfastError,
)
from standfast.types import Hold


def plan(handler: str, given: dict[str, Any], **more: Any) -> dict[str, Any]:
    """A task of one step."""
    return {"kind": "test", "steps": [{"id": "only", "uses": handler, "with": given, **more}]}


class Sdk(ServerTest):
    def submit(self, plan: dict[str, Any]) -> str:
        """Submits a plan as soon as its handlers are known."""

        def submit() -> str | None:
            try:
                return str(self.client.submit(plan)["id"])
            except ApiError as error:
                self.assertEqual(error.type, "invalid_plan")
                self.assertTrue(all(e["pointer"].endswith("/uses") for e in error.errors))
                return None

        return until("the handlers to be announced", submit)

    def run_one(self, plan: dict[str, Any]) -> Any:
        """Runs a task of one step and returns its output."""
        task = self.submit(plan)
        self.assertEqual(self.client.wait(task)["state"], "completed")
        return self.client.step(task, "only")["output"]

    def held(self, task: str) -> Hold:
        """Waits until the step needs an operator."""
        hold: Hold = until("a hold", lambda: self.client.step(task, "only").get("hold"))
        return hold

    def task_hold(self, task: str) -> Hold:
        """Waits until the task or one of its steps is held."""
        hold: Hold = until(
            "a hold", lambda: next(iter(self.client.get(task).get("holds", [])), None)
        )
        return hold

    def test_functions_of_both_kinds_run_steps(self) -> None:
        def shout(given: dict[str, str]) -> dict[str, str]:
            return {"text": given["text"].upper()}

        async def whisper(given: dict[str, str], attempt: AsyncAttempt) -> dict[str, Any]:
            attempt.log("psst")
            await asyncio.sleep(0)
            return {"text": given["text"].lower(), "number": attempt.number}

        self.work(shout, whisper)
        self.assertEqual(self.run_one(plan("shout", {"text": "hello"})), {"text": "HELLO"})
        quiet = self.run_one(plan("whisper", {"text": "HELLO"}))
        self.assertEqual(quiet, {"text": "hello", "number": 1})

    def test_the_exception_type_decides_about_retries(self) -> None:
        seen: list[str | None] = []

        def wobble(given: dict[str, Any], attempt: Attempt) -> int:
            seen.append(attempt.last_progress)
            if attempt.number < 3:
                attempt.progress(f"row {attempt.number}")
                raise RuntimeError("try again")
            return attempt.number

        def refuse(given: dict[str, Any]) -> None:
            raise Permanent("never")

        self.work(wobble, refuse)
        retry = {"max_attempts": 5, "backoff": "0s"}
        self.assertEqual(self.run_one(plan("wobble", {}, retry=retry)), 3)
        self.assertEqual(seen, [None, "row 1", "row 2"])
        task = self.submit(plan("refuse", {}, retry=retry))
        self.assertEqual(self.held(task)["message"], "never")
        self.assertEqual(self.client.answer(task, "skip", "only")["state"], "completed")

    def test_an_effect_happens_once_though_its_handler_fails_after_it(self) -> None:
        sent: list[str] = []

        def pay(given: dict[str, int], attempt: Attempt) -> Any:
            def send(key: str) -> dict[str, str]:
                if not sent:
                    sent.append("refused")
                    raise NotSent("the bank is closed")
                sent.append(key)
                return {"id": "p-1"}

            receipt = attempt.effect("transfer", "irreversible", given, send, target="ana")
            if attempt.number < 3:
                raise RuntimeError("after the payment")
            return receipt

        self.work(pay)
        retry = {"max_attempts": 5, "backoff": "0s"}
        paid = self.run_one(plan("pay", {"cents": 5}, retry=retry))
        self.assertEqual(paid, {"id": "p-1"})
        self.assertEqual(len(sent), 2, sent)
        self.assertTrue(sent[1].endswith("/only/transfer/1"), sent)

    def test_a_stop_reaches_the_handler(self) -> None:
        started, ended = threading.Event(), threading.Event()

        def dig(given: dict[str, Any], attempt: Attempt) -> None:
            started.set()
            until("the stop", lambda: attempt.cancelled or None)
            ended.set()

        self.work(dig)
        task = self.submit(plan("dig", {}))
        self.assertTrue(started.wait(PATIENCE_SECONDS))
        self.client.stop(task, reason="enough")
        self.assertTrue(ended.wait(PATIENCE_SECONDS))
        self.assertEqual(self.client.wait(task)["state"], "cancelled")

    def test_artifacts_go_from_step_to_step(self) -> None:
        folder = Path(self.server.folder.name)

        def draft(given: dict[str, Any], attempt: Attempt) -> None:
            (folder / "draft").write_bytes(b"\0\xff")
            attempt.artifact("raw", folder / "draft")
            attempt.artifact("out/notes.md", b"first")
            self.assertEqual(attempt.artifact("out/notes.md", "größer")["bytes"], 8)
            with self.assertRaisesRegex(Permanent, "at most 64 MiB"):
                attempt.artifact("large", bytes((64 << 20) + 1))

        async def polish(given: dict[str, Any], attempt: AsyncAttempt) -> None:
            await attempt.save_input_artifact("draft", "raw", folder / "polished")
            await attempt.artifact("raw", folder / "polished")
            notes = await attempt.input_artifact("draft", "out/notes.md")
            await attempt.artifact("notes.md", notes.decode().upper())

        def publish(given: dict[str, Any], attempt: Attempt) -> Any:
            attempt.save_input_artifact("polish", "notes.md", folder / "published")
            raw = attempt.input_artifact("polish", "raw")
            with self.assertRaisesRegex(Permanent, "no artifact draft/raw"):
                attempt.input_artifact("draft", "raw")
            attempt.inputs[0]["sha256"] = "0" * 64
            with self.assertRaisesRegex(StandfastError, "does not match its digest"):
                attempt.input_artifact("polish", attempt.inputs[0]["name"])
            return [raw.hex(), (folder / "published").read_text(), len(attempt.inputs)]

        self.work(draft, polish, publish)
        steps = [
            {"id": "draft", "uses": "draft"},
            {"id": "polish", "uses": "polish", "needs": ["draft"]},
            {"id": "only", "uses": "publish", "needs": ["polish"]},
        ]
        published = self.run_one({"kind": "test", "steps": steps})
        self.assertEqual(published, ["00ff", "GRÖSSER", 2])

    def test_an_attempt_reports_its_cost_and_added_steps(self) -> None:
        def spend(given: dict[str, Any], attempt: Attempt) -> None:
            for _ in range(10):
                attempt.cost(usd=0.1000001)
            attempt.checkpoint(f"spent-{attempt.number}")
            attempt.add_step({"id": f"more-{attempt.number}", "uses": "save"})
            if attempt.number == 1:
                raise RuntimeError("try again")

        async def save(given: dict[str, Any], attempt: AsyncAttempt) -> None:
            attempt.cost(usd_micros=1)
            attempt.checkpoint("saved")

        self.work(spend, save)
        task = self.submit(plan("spend", {}, retry={"max_attempts": 2, "backoff": "0s"}))
        ended = self.client.wait(task)
        self.assertEqual((ended["state"], ended["checkpoint"]), ("completed", "saved"))
        self.assertEqual(ended["cost_usd_micros"], 2 * 1_000_001 + 1)
        self.assertEqual(self.client.step(task, "more-2")["state"], "succeeded")

    def test_a_lease_limits_what_handlers_spend(self) -> None:
        def ponder(given: dict[str, Any], attempt: Attempt) -> str:
            attempt.cost(tokens=60)
            attempt.cost(usd="0.25", tokens=40.5)
            for wrong in ({"seconds": 1}, {"a b": 1}, {"tokens": -1}, {"tokens": 10**9}):
                with self.assertRaises(ValueError):
                    attempt.cost(**wrong)
            self.assertTrue(attempt.holds_claim)
            return attempt.idempotency_key

        self.work(ponder)
        first = {"id": "first", "uses": "ponder"}
        steps = [first, {"id": "only", "uses": "ponder", "needs": ["first"]}]
        lease = {"for": "1h", "limits": {"tokens": 100}}
        goal = f"think-{time.time_ns()}"
        task = self.submit({"kind": "lease", "goal": goal, "steps": steps, "lease": lease})

        self.assertEqual(self.task_hold(task)["reason"], "limit")
        spent = self.client.lease(task)["spent_micros"]
        self.assertEqual((spent["usd"], spent["tokens"]), (250_000, 100_500_000))
        narrowed = self.client.change_lease(task, "narrow", {"tools": ["ponder"]}, reason="enough")
        self.assertEqual(narrowed["tools"], ["ponder"])
        self.assertTrue(self.client.change_lease(task, "revoke")["over"])
        self.assertNotIn("over", self.client.change_lease(task, "renew", {"for": "2h"}))
        self.client.answer(task, "grant")
        self.assertEqual(self.client.wait(task)["state"], "completed")
        self.assertEqual(self.client.step(task, "only")["output"], f"{task}/only/1")

        self.assertEqual([found["id"] for found in self.client.search(goal.upper())], [task])
        [report] = self.client.report(kind="lease")
        self.assertEqual((report["completed"], report["cost_usd_micros"]), (1, 500_000))
        self.assertIn("default", [queue["queue"] for queue in self.client.queues()])

    def test_a_reservation_beyond_the_budget_is_rejected(self) -> None:
        def buy(given: dict[str, Any], attempt: Attempt) -> list[Any]:
            attempt.cost(usd=0.1)
            attempt.reserve(usd=0.4)
            [limit] = self.client.lease(attempt.task)["limits"]
            with self.assertRaises(LimitReached) as refused:
                attempt.reserve(usd=5)
            return [limit["reserved_micros"], str(refused.exception)]

        self.work(buy)
        lease = {"limits": {"usd": 1}}
        task = self.submit({**plan("buy", {}, cost={"estimate": {"usd": 0}}), "lease": lease})
        self.assertEqual(self.client.wait(task)["state"], "completed")
        reserved, message = self.client.step(task, "only")["output"]
        self.assertEqual(reserved, 500_000)
        self.assertIn("5.1", message)

    def test_cost_has_a_short_form_in_start_and_add_step(self) -> None:
        def delegate(input: Any, attempt: Attempt) -> None:
            attempt.add_step({"id": "added", "uses": "rest", "cost": {"usd": 0.4}})

        def rest(input: Any) -> None:
            pass

        self.work(delegate, rest)
        handle = self.client.start("delegate", cost={"usd": 0.4})
        self.assertEqual(self.client.wait(handle.id)["cost_usd_micros"], 800_000)

    def test_a_model_checks_the_input(self) -> None:
        try:
            from pydantic import BaseModel
        except ImportError:
            self.skipTest("pydantic is not installed")

        class Order(BaseModel):
            cents: int

        def double(order: Order) -> Order:
            return Order(cents=order.cents * 2)

        double.__annotations__ = {"order": Order, "return": Order}
        self.work(double)
        self.assertEqual(self.run_one(plan("double", {"cents": "21"})), {"cents": 42})
        task = self.submit(plan("double", {"cents": "many"}))
        self.assertIn("the input does not fit", self.held(task)["message"])
        self.client.stop(task)

    def test_a_stopping_worker_hands_back_its_attempts(self) -> None:
        program = f"""
            import sys, time
            from standfast import Worker

            worker = Worker.local({str(self.server.state)!r}, grace=0.2)

            @worker.handler
            def sleep(given, attempt):
                attempt.progress("asleep")
                print("started", flush=True)
                time.sleep(600)

            worker.run()
        """
        command = [sys.executable, "-c", textwrap.dedent(program)]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        task = self.submit(plan("sleep", {}))
        assert process.stdout is not None
        self.assertEqual(process.stdout.readline(), "started\n")
        process.send_signal(signal.SIGTERM)
        self.assertEqual(process.wait(30), 0)
        process.stdout.close()

        def sleep(given: dict[str, Any], attempt: Attempt) -> Any:
            return [attempt.number, attempt.last_progress]

        self.work(sleep)
        self.assertEqual(self.client.wait(task)["state"], "completed")
        self.assertEqual(self.client.step(task, "only")["output"], [2, "asleep"])

    def test_approvals_and_signals_continue_a_task(self) -> None:
        task = self.submit(
            {
                "kind": "people",
                "steps": [
                    {"id": "ask", "uses": "approval", "with": {"says": "Ship it?"}},
                    {"id": "paid", "uses": "signal", "with": {"name": "paid"}},
                ],
            }
        )
        asked = next(item for item in self.client.inbox() if item["task"] == task)
        self.client.answer(task, "approve", "ask", digest=asked["question"]["digest"])
        self.client.signal("paid", task, payload={"cents": 5})
        self.assertEqual(self.client.wait(task)["state"], "completed")
        self.assertEqual(self.client.step(task, "paid")["output"], {"cents": 5})
        kinds = [event["type"] for event in self.client.events(task)]
        self.assertEqual((kinds[0], kinds[-1]), ("task_submitted", "task_ended"))

    def test_a_completed_task_can_be_rewound_and_forked(self) -> None:
        runs: list[int] = []

        def count(_: Any) -> int:
            runs.append(1)
            return len(runs)

        self.work(count)
        task = self.submit(plan("count", {}))
        self.client.wait(task)
        seen = self.client.rewind_plan(task, "only")
        self.assertEqual((seen["steps"], seen["reopens"]), (["only"], True))
        with self.assertRaises(ApiError) as refused:
            self.client.rewind(task, "0" * 64, "only")
        self.assertEqual(refused.exception.type, "plan_moved")
        self.client.rewind(task, seen["digest"], "only", reason="the source was wrong")
        self.assertEqual(self.client.wait(task)["state"], "completed")
        self.assertEqual(self.client.step(task, "only")["output"], 2)
        self.assertEqual(self.client.fork_plan(task, "only")["kept"], ["only"])
        fork = self.client.fork(task, "0", key="again")["id"]
        self.assertEqual(self.client.fork(task, "0", key="again")["id"], fork)
        self.client.wait(fork)
        self.assertEqual(self.client.step(fork, "only")["output"], 3)
        self.assertTrue(self.client.verify(fork)["ok"])
        self.assertEqual(self.client.repair(fork)["restored"], [])
        filter = {"kind": self.client.get(task)["kind"]}
        found = self.client.count_rewinds(filter, class_="timeout")
        self.assertEqual(found["tasks"], 0)
        self.assertEqual(self.client.rewind_many(filter, 0, class_="timeout")["rewound"], 0)

    def test_the_same_calls_can_be_awaited(self) -> None:
        async def check() -> None:
            async with AsyncClient.local(self.server.state) as client:
                nap = {
                    "kind": "nap",
                    "steps": [{"id": "n", "uses": "timer", "with": {"for": "1ms"}}],
                }
                task = (await client.submit(nap, key="nap-1"))["id"]
                self.assertEqual((await client.submit(nap, key="nap-1"))["id"], task)
                self.assertEqual((await client.wait(task))["state"], "completed")
                found = [item["id"] async for item in client.list(kind="nap")]
                self.assertEqual(found, [task])
                self.assertEqual([item["id"] async for item in client.search(task)], [task])
                self.assertFalse((await client.lease(task))["leased"])
                self.assertEqual((await client.report(kind="nap"))[0]["completed"], 1)
                self.assertIsInstance(await client.queues(), list)
                with self.assertRaises(ApiError) as refused:
                    await client.submit({"kind": "nap", "steps": [{"id": "n"}]})
                self.assertEqual(refused.exception.type, "invalid_plan")
                self.assertEqual(refused.exception.errors[0]["pointer"], "/steps/0/uses")
                digest = (await client.rewind_plan(task, "n"))["digest"]
                self.assertTrue((await client.rewind(task, digest, "n"))["changed"])
                self.assertTrue((await client.fork(task, "n"))["created"])
                self.assertEqual((await client.count_rewinds({"kind": "nap"}))["tasks"], 0)

        asyncio.run(check())


if __name__ == "__main__":
    unittest.main()
