"""Flow control, schedules and triggers, against a real server."""

from __future__ import annotations

import asyncio
import pickle
import threading
from datetime import datetime, timedelta, timezone
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast import sync
from standfast.testing import run_task


class Flow(FunctionTest):
    def limit(self, key: str) -> Any:
        return next((item for item in self.client.limits()["limits"] if item["key"] == key), {})

    def test_a_concurrency_key_comes_from_an_argument(self) -> None:
        release = threading.Event()

        @self.app.step(concurrency={"key": "account:${{ args.account }}", "max": 1})
        def push(account: str) -> str:
            self.runs.append(account)
            release.wait(PATIENCE_SECONDS)
            return account

        @self.app.task(concurrency={"key": "child:${{ input.accounts }}", "max": 1})
        async def push_all(accounts: str) -> list[str]:
            return await asyncio.gather(*map(push.aio, accounts))

        @self.app.task(priority=5, fairness="${{ input.accounts }}")
        async def parent(accounts: str) -> list[str]:
            return await push_all(accounts + "b")

        self.serve()
        self.addCleanup(release.set)
        handle = parent.start("aa")
        until("a waiting step", lambda: self.limit("account:a").get("waiting") and self.runs[1:])
        self.assertEqual(sorted(self.runs), ["a", "b"])
        self.client.change_limit("account:a", max=2)
        until("the raised limit", lambda: self.runs[2:])
        release.set()
        self.assertEqual(self.finish(handle), ["a", "a", "b"])

    def test_retry_after_delays_the_rate_key(self) -> None:
        @self.app.step(rate={"key": "model", "limit": 100, "per": 60, "weight": "${{ args.n }}"})
        def ask(n: int) -> None:
            raise sf.RateLimited(retry_after=timedelta(minutes=1))

        self.serve()
        self.client.start("ask", {"n": 7}, queue=self.queue)
        until("the backoff", lambda: self.limit("model").get("backoff_until"))
        self.assertEqual(self.limit("model")["used"], 7)

    def test_singleton_modes_and_debounce(self) -> None:
        @self.app.task(singleton="${{ input.account }}")
        def single(account: str) -> None: ...

        first = single.start("a")
        self.assertTrue(single.start("b").created)
        with self.assertRaises(sf.AlreadyRunning) as caught:
            single.start("a")
        self.assertEqual(pickle.loads(pickle.dumps(caught.exception)).task, first.id)
        joined = single.options(singleton={"key": "a", "mode": "join"}).start("a")
        self.assertEqual((joined.id, joined.created), (first.id, False))
        single.options(singleton={"key": "a", "mode": "replace"}).start("a")
        self.assertRaises(sf.TaskCancelled, first.result, PATIENCE_SECONDS)

        debounced = single.options(singleton=False, debounce={"period": 60, "max": timedelta(1)})
        first, _ = debounced.start("c"), debounced.start("c")
        self.assertRaises(sf.TaskCancelled, first.result, PATIENCE_SECONDS)

    def test_a_delayed_start_and_its_expiry(self) -> None:
        @self.app.task
        async def clock() -> datetime:
            return await sf.now()

        expiring = clock.options(start={"in": 0.01, "expires": 0.05}).start()
        self.assertRaises(sf.TaskCancelled, expiring.result, PATIENCE_SECONDS)
        self.serve()
        due = datetime.now(timezone.utc) + timedelta(seconds=0.3)
        started = self.finish(clock.options(start=due).start())
        self.assertGreater(started, due - timedelta(milliseconds=1))

    def test_a_full_queue_rejects_a_task(self) -> None:
        self.client.change_queue(self.queue, max_depth=1)
        with sf.Client(self.server.url, self.server.token, patience=0) as client:

            def submit() -> sf.QueueFull | None:
                try:
                    client.start("absent", queue=self.queue, wait_for_handlers=True)
                except sf.QueueFull as error:
                    return error
                return None

            self.assertTrue(until("a full queue", submit).retry_after)

    def test_a_task_that_another_starts_keeps_its_singleton_key(self) -> None:
        @self.app.task
        def watcher() -> None:
            sync.wait_for_signal("end")

        @self.app.task
        def starter() -> list[str]:
            single = watcher.options(singleton={"key": "one", "mode": "join"})
            return [single.start().id, single.start().id]

        self.serve()
        first, second = self.finish(starter.start())
        self.assertEqual(first, second)

    def test_options_that_cannot_apply_are_rejected(self) -> None:
        @self.app.task(singleton=True)
        def child() -> int:
            return 1

        @self.app.task
        def delays() -> None:
            child.options(start=60)()

        calls = self.app.task(name="calls")(lambda: child())
        self.assertEqual(run_task(calls).output, 1)
        self.assertRaisesRegex(sf.UsageError, "`start` does not apply", run_task, delays)
        closure = self.app.task(name="closure")(lambda: sync.run_step("a", int, concurrency=1))
        self.assertRaisesRegex(sf.UsageError, "closure cannot have", run_task, closure)
        with self.assertRaisesRegex(TypeError, "arguments in `input`"):
            self.app.task(name="needs", cron="0 3 * * *")(lambda day: day)

    def test_cron_applies_a_schedule(self) -> None:
        @self.app.task(cron={"every": 1, "input": {"due": "${{ schedule.time }}"}})
        def tick(due: datetime) -> int:
            return due.microsecond

        self.serve()
        until("the schedule", self.client.schedules)
        run = until("a run", lambda: self.client.schedule("tick").get("last_run"))
        self.assertEqual(self.finish(self.client.task(run["task"])), 0)
        self.assertTrue(self.client.pause_schedule("tick")["paused"])
        self.assertFalse(self.client.resume_schedule("tick")["paused"])
        self.assertTrue(self.client.delete_schedule("tick"))

    def test_an_invalid_cron_expression_stops_the_worker(self) -> None:
        self.app.task(name="broken", cron="61 * * * *")(lambda: None)
        with self.assertRaisesRegex(sf.ApiError, r"(?s)schedule `broken`.*/cron"):
            self.app.run()

    def test_schedules_and_triggers_start_a_function(self) -> None:
        self.app.task(name="greet")(lambda name: name)
        self.serve()
        client = self.client
        preview = client.preview_schedule(
            "yearly", cron="0 0 1 1 *", function="greet", input={"name": "a"}
        )
        self.assertEqual(len(preview["next_runs"]), 5)
        client.apply_schedule("yearly", cron="0 0 1 1 *", function="greet", input={"name": "a"})
        runs = client.backfill_schedule("yearly", datetime(2020, 6, 1), datetime(2021, 6, 1))
        self.assertEqual([self.finish(client.task(run["task"])) for run in runs], ["a"])
        self.assertEqual(self.finish(client.task(client.trigger_schedule("yearly")["task"])), "a")
        self.assertTrue(client.delete_schedule("yearly"))

        source: Any = {"exchange": "shop", "routing_key": "user.*"}
        client.apply_trigger("users", function="greet", if_="event.body.name != ''", **source)
        self.assertEqual([trigger["name"] for trigger in client.triggers()], ["users"])
        self.assertNotIn("task", client.send_event("users", {"name": ""}))
        event = client.send_event("users", {"name": "b"})
        self.assertEqual(self.finish(client.task(event["task"])), "b")
        self.assertTrue(client.delete_trigger("users"))
