"""What only Python's functions do on a real server. `test_scenarios.py` has the rest."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from typing import Any
from unittest import mock

from typing_extensions import assert_type

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, Proxy, run_worker, until
from standfast import sync
from standfast._transport.socket import Socket
from standfast.testing import replay

TEMPLATE = "${{ secrets.KEY }}"


class Calls(FunctionTest):
    def test_a_task_starts_before_any_worker_by_name_and_from_a_plan(self) -> None:
        @self.app.task
        async def greet(name: str) -> str:
            return f"hi {await self.echo(name)}"

        keyed = greet.options(key="once", labels={"a": "b"})
        handle = assert_type(keyed.start(TEMPLATE), sf.TaskHandle[str])
        self.assertEqual(keyed.start(TEMPLATE).id, handle.id)
        self.serve()
        self.assertEqual(self.finish(handle), f"hi {TEMPLATE}")
        self.assertEqual(self.finish(self.client.start_function("greet", {"name": "a"})), "hi a")
        self.assertEqual(
            self.finish(self.client.start(greet, {"name": "c"}, result_type=str)), "hi c"
        )
        step = {"id": "agent", "uses": "greet", "queue": self.queue, "args": {"name": "b"}}
        planned = self.client.start_plan({"kind": "plan", "steps": [step]})
        self.assertEqual(self.finish(planned), "hi b")
        replay(greet, self.client.journal(planned.id, "agent"))
        self.assertRaisesRegex(sf.ApiError, "/input/name", self.client.start_function, "greet")
        unchecked = self.client.start_plan({"function": "greet", "wait_for_handlers": True})
        self.assertIn("greet(name)", self.blocked(unchecked).message)

    def test_a_conversation_is_sent_once_with_two_requests_per_call(self) -> None:
        @self.app.step
        async def count(messages: list[str]) -> int:
            size = len("".join(messages))
            messages.clear()
            return size

        @self.app.task
        async def chat() -> int:
            messages = []
            for turn in range(30):
                messages.append(f"{turn:5000}")
                size = await count(messages)
            return size

        self.serve()
        with mock.patch.object(Socket, "request", autospec=True, side_effect=Socket.request) as spy:
            handle = chat.start()
            self.assertEqual(self.finish(handle), 150_000)
        kinds = [c.args[1]["type"] for c in spy.call_args_list if c.args[1]["type"] != "heartbeat"]
        self.assertEqual(kinds, ["sync", "complete"] * 30 + ["complete"])
        self.assertLess(sum(len(c.args[2]) for c in spy.call_args_list), 180_000)
        stored = self.client.step(handle.id, "count-30")["input"]
        self.assertEqual(stored, {"messages": [f"{turn:5000}" for turn in range(30)]})

    def test_a_large_value_is_replayed(self) -> None:
        @self.app.task
        async def large() -> int:
            text = await self.echo("x" * (3 << 20))
            await sf.sleep(0)
            return len(text)

        self.serve(cache_size=0)
        self.assertEqual(self.finish(large.start()), 3 << 20)
        self.assertEqual(len(self.runs), 1)

    def test_values_order_and_costs_are_the_same_on_another_worker(self) -> None:
        observed = []
        overtaken = threading.Event()

        @self.app.step
        def slow() -> tuple[date, Any]:
            sync.current_attempt().cost(usd=0.5)
            overtaken.wait(PATIENCE_SECONDS)
            return date(2030, 1, 1), (1, 2)

        @self.app.task
        async def moves() -> None:
            values = [await sf.now(), await sf.random(), await sf.uuid(), await sf.patched("v2")]
            for call in asyncio.as_completed([slow.aio(), self.echo("fast")]):
                values.append(await call)
                overtaken.set()
            observed.append(values)
            try:
                await sf.wait_for_signal("go")
            except Exception:
                await self.echo("caught")
            finally:
                await self.echo("finally")

        first, handle = self.serve(), moves.start()
        self.suspended(handle, "signal.go-1")
        self.retire(first)
        self.assertEqual(self.runs, ["fast"])
        self.serve()
        handle.signal("go")
        self.finish(handle)
        self.assertEqual(observed, [observed[0]] * 2)
        self.assertEqual(observed[0][3:], [True, "fast", (date(2030, 1, 1), (1, 2))])
        self.assertEqual(self.runs, ["fast", "finally"])
        self.assertEqual(self.client.get(handle.id)["cost_usd_micros"], 500_000)
        replay(moves, handle.id)

    def test_waiting_tasks_hold_no_slot_and_only_evicted_ones_replay(self) -> None:
        @self.app.task
        def waits(n: int) -> Any:
            self.runs.append(n)
            return sync.wait_for_signal("go", key=TEMPLATE)

        self.serve(concurrency=1, cache_size=2)
        handles = []
        for n in range(3):
            handles.append(waits.start(n))
            self.suspended(handles[n], "signal.go-1")
        for n, handle in enumerate(handles):
            handle.signal("go", n, key=TEMPLATE)
            self.assertEqual(self.finish(handle), n)
        self.assertEqual(self.runs, [0, 1, 2, 0])

    def test_a_running_step_streams_its_log_while_other_queues_make_progress(self) -> None:
        release = threading.Event()

        @self.app.step
        def stream() -> bool:
            sync.current_attempt().log("token")
            return release.wait(PATIENCE_SECONDS)

        def remote() -> Any:
            return self.echo.blocking(sync.call("abs", -1, queue="other"))

        @self.app.task
        def streams() -> list[Any]:
            return sync.parallel(stream, remote)

        self.work(abs, queues="other")
        self.serve()
        handle = streams.start()
        until("the other branch", lambda: self.runs)
        self.assertEqual(next(self.client.follow_logs(handle.id, "stream-1")), "token\n")
        release.set()
        self.assertEqual(self.finish(handle), [True, 1])

    def test_a_lost_response_repeats_no_step(self) -> None:
        proxy = Proxy(self, self.server.url)
        app = sf.App(proxy.url, self.server.token, queue=self.queue)
        echo = app.step(self.echo.function)

        @app.task
        async def survives() -> list[int]:
            await sf.sleep(0.2)
            return [await echo(1), await echo(2)]

        run_worker(self, app.worker(), self.client)
        for lost in (b'"claims":[{', b'"position"', b'"suspended"'):
            self.runs.clear()
            proxy.break_at = lost
            self.assertEqual(self.finish(self.client.start_function("survives")), [1, 2])
            self.assertEqual(self.runs, [1, 2])
        self.assertGreater(proxy.count(b"/sync HTTP"), 0)

    def test_invalid_calls_and_stray_threads_fail_the_task(self) -> None:
        @self.app.task
        def misuses(threads: bool) -> None:
            if threads:
                with ThreadPoolExecutor() as pool:
                    pool.submit(self.echo.options(approval=True).blocking, 1).result()
            sync.sleep("soon")

        self.serve()
        self.assertEqual(self.blocked(misuses.start(True)).type, "UsageError")
        self.assertIn("sleep-1", self.blocked(misuses.start(False)).message)
        self.assertEqual(self.runs, [])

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

    def test_step_options_apply_everywhere(self) -> None:
        @self.app.step(approval=True, effect="irreversible", undo=self.echo)
        def pay() -> bool:
            return bool(sync.current_attempt().effect_key)

        @self.app.task
        def pays() -> bool:
            return sync.call("pay", approval=False)

        early = self.client.start(pay, wait_for_handlers=True)
        self.answer(early, "main", "approve")
        self.serve()
        named, called = self.client.start("pay", queue=self.queue), pays.start()
        self.answer(named, "main", "approve")
        self.answer(called, "pay-1", "approve")
        for handle in (early, named, called):
            self.assertTrue(self.finish(handle))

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

    def test_a_logged_traceback_begins_in_the_users_code(self) -> None:
        @self.app.task
        async def broken() -> None:
            raise ValueError("a bug")

        self.serve()
        with self.assertLogs("standfast", "WARNING") as logs:
            broken.start()
            until("the warning", lambda: logs.output)
        self.assertEqual(logs.output[0].count('File "'), 1, logs.output[0])
        self.assertIn("in broken", logs.output[0])

    def test_a_continuation_keeps_its_queue_and_labels(self) -> None:
        @self.app.task(labels={"team": "default"})
        def moves(n: int) -> str:
            return sync.continue_as_new(n - 1) if n else sync.current_attempt().task

        self.serve(queues="moved")
        last = self.finish(moves.options(queue="moved", labels={"team": "billing"}).start(2))
        self.assertEqual(self.client.get(last)["labels"], {"team": "billing"})
