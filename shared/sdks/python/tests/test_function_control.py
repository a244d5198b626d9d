"""Approvals, budgets and operator commands on durable functions, against a real server."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast import sync


class Control(FunctionTest):
    def test_approve_modify_reject_and_input(self) -> None:
        guarded, text = self.echo.options(approval=True), "x" * 300

        @self.app.task
        async def asks() -> list[Any]:
            found = [await guarded(text), await guarded(text + "y")]
            with self.assertRaises(sf.Rejected) as caught:
                await guarded(3)
            self.assertTrue(caught.exception.by)
            found += [caught.exception.note, await sf.run_step("inline", int, approval=True)]
            return [*found, await sf.request_input("${{ literal }}?", result_type=int)]

        self.serve()
        handle = asks.start()
        self.answer(handle, "echo-1", "modify", input={"value": "less"})
        self.answer(handle, "echo-2", "approve")
        self.answer(handle, "echo-3", "reject", note="too much")
        self.answer(handle, "inline-1", "approve")
        self.answer(handle, "input-1", "respond", input=7)
        self.assertEqual(self.finish(handle), ["less", text + "y", "too much", 0, 7])
        self.assertEqual(len(self.runs), 2)

    def test_exhausted_retries_block_until_an_operator_skips_the_step(self) -> None:
        @self.app.task
        def skips() -> str:
            with self.assertRaises(sf.Skipped) as caught:
                sync.run_step("divide", lambda: 1 / 0, retry=1)
            return caught.exception.step

        self.serve()
        handle = skips.start()
        self.assertEqual(self.blocked(handle).type, "ZeroDivisionError")
        self.answer(handle, "divide-1", "skip")
        self.assertEqual(self.finish(handle), "divide-1")

    def test_cancelling_interrupts_a_step_and_undoes_effects(self) -> None:
        started = threading.Event()

        @self.app.step
        async def hang() -> None:
            started.set()
            await asyncio.Event().wait()

        @self.app.step(effect="irreversible", undo=self.echo)
        async def book(seat: int) -> dict[str, int]:
            return {"seat": seat}

        @self.app.task
        async def trip() -> None:
            await book(1)
            await book.options(effect="idempotent")(2)
            try:
                await hang()
            finally:
                await self.echo("finally")

        self.serve(concurrency=1)
        handle = trip.start()
        self.assertTrue(started.wait(PATIENCE_SECONDS))
        handle.cancel(mode="undo")
        self.assertEqual(self.client.wait(handle.id)["state"], "cancelled")
        self.assertEqual(self.runs, [{"seat": 2}, {"seat": 1}])
        self.assertTrue(self.client.verify(handle.id)["ok"])

    def test_a_pause_and_a_budget_hold_the_next_call(self) -> None:
        @self.app.task(lease={"limits": {"usd": 1}})
        def spends() -> None:
            sync.run_step("pause", lambda: self.client.pause(sync.current_attempt().task))
            sync.run_step("spend", lambda: sync.current_attempt().cost(usd=1), cost={"usd": 1})
            self.echo.blocking(1)

        self.serve()
        handle = spends.start()
        until("the call", lambda: "spend-1" in self.client.journal(handle.id)["open"])
        self.assertEqual(self.client.get(handle.id)["cost_usd_micros"], 0)
        handle.resume()
        until(
            "the limit",
            lambda: "limit" in [h["reason"] for h in self.client.get(handle.id)["holds"]],
        )
        self.assertEqual(self.runs, [])
        self.client.answer(handle.id, "grant")
        self.finish(handle)
        self.assertEqual(self.runs, [1])

    def test_a_shutdown_hands_over_at_the_next_boundary(self) -> None:
        def stop() -> None:
            self.runs.append("stop")
            first.stop()
            until("the shutdown", lambda: first._active and first._active[1]._stopping.is_set())

        @self.app.task(retry=1)
        def deploys() -> None:
            sync.run_step("stop", stop)
            self.echo.blocking("next")

        first = self.serve(grace=600)
        handle = deploys.start()
        until("the worker to stop", lambda: not first._is_running)
        self.assertEqual(self.statuses(handle), {"stop-1": "succeeded"})
        self.serve()
        self.finish(handle)
        self.assertEqual(self.runs, ["stop", "next"])

    def test_rewinding_an_agent_reruns_only_later_turns_and_no_effects(self) -> None:
        sent: list[int] = []

        @self.app.step(effect="irreversible")
        async def notify(turn: int) -> None:
            sent.append(turn)

        @self.app.task
        async def agent() -> None:
            messages: list[str] = []
            for turn in range(1, 21):
                messages = await self.echo([*messages, f"{turn:300}"])
                if turn % 5 == 0:
                    await notify(turn)
            await sf.wait_for_signal("end")

        self.serve()
        handle = agent.start()
        self.suspended(handle, "signal.end-1")  # The rewind must invalidate the cached function.
        self.runs.clear()
        preview = self.rewind(handle, "echo-12")
        self.assertEqual({e["step"] for e in preview["effects"]}, {"notify-3", "notify-4"})
        handle.signal("end")
        self.finish(handle)
        self.assertEqual([len(messages) for messages in self.runs], list(range(12, 21)))
        self.assertEqual(sent, [5, 10, 15, 20])

    def test_fork_and_correct(self) -> None:
        @self.app.task
        async def adds() -> Any:
            first = await self.echo(1)
            await sf.checkpoint("half")
            return await self.echo(first + 1)

        self.serve()
        handle = adds.start()
        self.finish(handle)
        self.assertEqual(self.finish(self.client.task(self.client.fork(handle.id, "half"))), 2)
        self.rewind(handle, output={"step": "echo-1", "value": 10})
        self.assertEqual(self.finish(handle), 11)
        self.assertEqual(self.runs, [1, 2, 2, 11])

    def test_changed_code_blocks_until_a_retry_keep_or_rewind(self) -> None:
        @self.app.task
        async def changes() -> Any:
            result = version and await self.echo(version)
            await sf.wait_for_signal("go")
            return result

        self.serve(cache_size=0)
        for deployed, remedy, expected in [
            ("new", "retry", "old"),
            ("new", "keep", "old"),
            ("new", "rewind", "new"),
            ("", "keep", ""),
        ]:
            with self.subTest(deployed=deployed, remedy=remedy):
                version = "old"
                handle = changes.start()
                self.suspended(handle, "signal.go-1")
                version = deployed
                handle.signal("go")
                self.assertEqual(self.blocked(handle).reason, "replay_mismatch")
                if remedy == "rewind":
                    self.rewind(handle, "echo-1")
                    handle.signal("go")
                else:
                    version = "old" if remedy == "retry" else version
                    self.answer(handle, "main", remedy)
                self.assertEqual(self.finish(handle), expected)

    def test_step_options_apply_everywhere_unless_a_call_overrides_them(self) -> None:
        @self.app.step(approval=True, effect="irreversible", undo=self.echo)
        def pay() -> bool:
            return bool(sync.current_attempt().effect_key)

        @self.app.task
        def pays() -> bool:
            return pay.options(approval=False)() and sync.call("pay")

        early = self.client.start(pay, wait_for_handlers=True)
        self.answer(early, "main", "approve")
        self.serve()
        named, called = self.client.start("pay", queue=self.queue), pays.start()
        self.answer(named, "main", "approve")
        self.answer(called, "pay-2", "approve")
        for handle in (early, named, called, self.client.start(pay.options(approval=False))):
            self.assertTrue(self.finish(handle))

    def test_a_rewind_to_the_failure_reruns_a_failed_child(self) -> None:
        @self.app.task
        def fragile() -> str:
            if is_down:
                raise sf.Permanent("down")
            return "up"

        @self.app.task
        def batch() -> str:
            return fragile()

        is_down = True
        self.serve()
        handle = batch.start()
        self.assertEqual(self.blocked(handle).type, "ChildFailed")
        self.assertEqual(self.statuses(handle), {"fragile-1": "failed"})
        is_down = False
        self.rewind(handle)
        self.assertEqual(self.finish(handle), "up")

    def test_a_reached_limit_is_logged_without_a_traceback(self) -> None:
        @self.app.task(lease={"limits": {"usd": 1}})
        def overspends() -> None:
            sync.run_step("spend", lambda: sync.current_attempt().reserve(usd=2))

        self.serve()
        with self.assertLogs("standfast", "WARNING") as logs:
            overspends.start()
            until("the warning", lambda: logs.output)
        self.assertIn("reached a limit", logs.output[0])
        self.assertIsNone(logs.records[0].exc_info)

    def test_a_continuation_keeps_its_queue_and_labels(self) -> None:
        @self.app.task(labels={"team": "default"})
        def moves(n: int) -> str:
            return sync.continue_as_new(n - 1) if n else sync.current_attempt().task

        self.serve(queues="moved")
        last = self.finish(moves.options(queue="moved", labels={"team": "billing"}).start(2))
        self.assertEqual(self.client.get(last)["labels"], {"team": "billing"})
