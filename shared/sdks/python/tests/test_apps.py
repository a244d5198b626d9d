"""Steps run in their task's process, and names and schedules belong to an app."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import run_worker, until
from standfast._functions.driver import LOCAL_CALLS_MAX

account = ContextVar("account", default="platform")


class LocalSteps(FunctionTest):
    def define(self, name: str, **options: Any) -> Any:
        async def read() -> str:
            if "retry" in options and sf.current_attempt().number == 1:
                raise ConnectionError
            return account.get()

        return self.app.step(name=name, **options)(read)

    def test_a_step_sees_the_context_of_its_caller_unless_it_names_a_queue(self) -> None:
        steps = [
            self.define("approved", approval=True),
            self.define("retried", retry={"backoff": "10ms"}),
            *[self.define("limited", concurrency=1)] * 3,
            *[self.define("paced", rate={"limit": 1, "per": "100ms"})] * 2,
            self.define("queued", queue=self.queue),
        ]

        @self.app.task
        async def support() -> list[str]:
            account.set("acme")
            return [*await asyncio.gather(*(step() for step in steps))]

        first = self.serve(cache_size=0)
        self.suspended(handle := support.start(), "approved-1")
        self.retire(first)
        self.answer(handle, "approved-1", "approve")
        self.serve(cache_size=0)
        self.assertEqual(self.finish(handle), ["acme"] * 7 + ["platform"])

    def test_a_fan_out_uses_the_free_slots_and_no_more(self) -> None:
        width, running, peak, is_full = LOCAL_CALLS_MAX + 3, 0, 0, asyncio.Event()

        @self.app.step
        async def work() -> str:
            nonlocal running, peak
            peak = max(peak, running := running + 1)
            if running == width:
                is_full.set()
            await is_full.wait()
            running -= 1
            return account.get()

        @self.app.task
        async def spread() -> set[str]:
            account.set("acme")
            return {*await asyncio.gather(*(work() for _ in range(60)))}

        self.serve(concurrency=4)
        self.assertEqual((self.finish(spread.start()), peak), ({"acme"}, width))

    def test_returning_lets_a_limited_step_run_and_withdraws_an_approval(self) -> None:
        paced = self.echo.options(rate={"limit": 1, "per": "100ms"})
        approved = self.define("approved", approval=True)

        @self.app.task
        async def hurry() -> None:
            calls = [asyncio.ensure_future(it) for it in (paced(1), paced(2), approved())]
            await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)

        self.serve()
        self.finish(handle := hurry.start())
        self.assertEqual(sorted(self.runs), [1, 2])
        self.assertEqual(self.statuses(handle)["approved-1"], "cancelled")

    def test_another_app_never_runs_an_approved_step(self) -> None:
        other = sf.App(self.server.url, self.server.token, queue=self.queue)
        other.step(name="notify")(lambda: self.runs.append("other"))
        notify = self.define("notify", approval=True)

        @self.app.task
        async def order() -> Any:
            return await notify()

        run_worker(self, other.worker(), self.client)
        self.serve()
        for handle in [order.start() for _ in range(4)]:
            self.answer(handle, "notify-1", "approve")
            self.assertEqual(self.finish(handle), "platform")
        self.assertEqual(self.runs, [])


class NamedApps(FunctionTest):
    def named(self, name: str, *, cron: str | None = None, **options: Any) -> tuple[sf.App, Any]:
        app = sf.App(self.server.url, self.server.token, name=name, **options)
        self.addCleanup(app.client.close)
        return app, app.task(name="cleanup", cron=cron)(lambda: name)

    def test_each_app_runs_its_own_tasks(self) -> None:
        apps = {name: self.named(name) for name in ("shop", "hr")}
        for app, _ in apps.values():
            run_worker(self, app.worker(), self.client)
        for name, (_, cleanup) in [*apps.items()] * 3:
            self.assertEqual(self.finish(cleanup.start()), name)

    def test_a_worker_exits_if_another_app_owns_its_name(self) -> None:
        run_worker(self, self.named("first", queue=self.queue)[0].worker(), self.client)
        with self.assertRaisesRegex(sf.ApiError, "first") as caught:
            self.named("second", queue=self.queue)[0].run()
        self.assertEqual(caught.exception.status, 409)

    def test_a_release_removes_its_schedule(self) -> None:
        def names() -> list[str]:
            return [it["name"] for it in self.client.schedules()]

        old = self.named("news", cron="0 9 * * *", build="v1")[0].worker()
        run_worker(self, old, self.client)
        until("the schedule", lambda: "news.cleanup" in names())
        self.retire(old)
        run_worker(self, self.named("news", build="v2")[0].worker(), self.client)
        until("its removal", lambda: "news.cleanup" not in names())

    def test_a_name_has_the_syntax_of_a_queue(self) -> None:
        self.assertRaisesRegex(ValueError, "invalid app name", sf.App, name="my shop")
