"""Data sources and standing approvals, against a real server."""

from __future__ import annotations

import threading
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast.testing import run_handler


class Permissions(FunctionTest):
    def hold(self, handle: sf.TaskHandle[Any], reason: str) -> Any:
        def find() -> Any:
            return next(
                (h for h in self.client.get(handle.id)["holds"] if h["reason"] == reason), None
            )

        return until(reason, find)

    def quoting(self, **options: Any) -> sf.Task[..., Any]:
        """Defines a task that reads `self.version`, waits for a signal and sends it."""
        self.source, self.version = f"prices.{self.queue}", "v1"

        @self.app.step
        async def read() -> str:
            await sf.current_attempt().source(self.source, self.version)
            return self.version

        @self.app.task(**options)
        async def quote() -> Any:
            version = await read()
            await sf.wait_for_signal("go")
            return await self.echo.options(effect="irreversible")(version)

        self.serve()
        return quote

    def test_a_new_version_blocks_the_next_effect_until_keep_or_rewind(self) -> None:
        quote = self.quoting()
        kept, rerun, rewound, cancelled = handles = [quote.start() for _ in range(4)]
        for handle in handles:
            self.suspended(handle, "signal.go-1")
        self.version = "v2"
        self.assertEqual(self.client.announce_source(self.source, "v2")["version"], "v2")
        for handle in handles:
            handle.signal("go")
            self.hold(handle, "stale_data")
        self.assertEqual(self.runs, [])
        cancelled.cancel()
        self.assertEqual(self.client.wait(cancelled.id)["state"], "cancelled")
        self.client.answer(kept.id, "keep")
        self.assertEqual(self.finish(kept), "v1")
        self.client.answer(rerun.id, "retry")
        self.rewind(rewound, "read-1")
        for handle in (rerun, rewound):
            handle.signal("go")
            self.assertEqual(self.finish(handle), "v2")
        self.assertEqual(self.runs, ["v1", "v2", "v2"])

    def test_a_fork_inherits_the_sources_of_its_steps(self) -> None:
        handle = self.quoting().start()
        self.suspended(handle, "signal.go-1")
        self.client.announce_source(self.source, "v2")
        fork = self.client.task(self.client.fork(handle.id, "read-1"))
        fork.signal("go")
        self.assertIn("read-1", self.hold(fork, "stale_data")["message"])

    def test_an_announcement_stops_the_effect_of_a_running_handler(self) -> None:
        has_read, announced, sent = threading.Event(), threading.Event(), list[str]()

        def pay(_: Any, attempt: sf.Attempt) -> None:
            attempt.source("rates", "1")
            has_read.set()
            announced.wait(PATIENCE_SECONDS)
            attempt.effect("pay", "irreversible", {}, sent.append)

        self.work(pay)
        handle = self.client.start(pay)
        has_read.wait(PATIENCE_SECONDS)
        self.client.announce_source("rates", "2")
        announced.set()
        self.hold(handle, "stale_data")
        self.assertEqual(sent, [])
        self.client.answer(handle.id, "keep")
        self.finish(handle)
        self.assertEqual(len(sent), 1)

    def test_a_source_outside_the_lease_waits_for_a_grant(self) -> None:
        quote = self.quoting()
        allowed = quote.options(lease={"data": ["prices.*"]}).start()
        refused = quote.options(lease={"data": ["crm"]}).start()
        for handle in (allowed, refused):
            handle.signal("go")
        self.assertEqual(self.finish(allowed), "v1")
        self.assertIn(self.source, self.hold(refused, "lease_data")["message"])
        self.client.answer(refused.id, "grant")
        self.assertEqual(self.finish(refused), "v1")

    def test_an_invalid_source_fails_permanently(self) -> None:
        def reads(input: Any, attempt: sf.Attempt) -> None:
            attempt.source(*input)

        self.work(reads)
        error = self.blocked(self.client.start(reads, ["x" * 5000, "1"]))
        self.assertIn("invalid data source", error.message)
        with self.assertRaisesRegex(sf.Permanent, "`version` must be a non-empty string"):
            run_handler(reads, ["crm", 7])
        self.assertEqual(
            run_handler(reads, ["crm.eu", "7"], data=["crm.*"]).sources, {"crm.eu": "7"}
        )
        with self.assertRaises(sf.LimitReached):
            run_handler(reads, ["hr", "7"], data=["crm.*"])

    def test_a_source_must_be_awaited(self) -> None:
        async def forgets(_: Any, attempt: sf.AsyncAttempt) -> None:
            self.addCleanup(attempt.source("crm", "7").close)

        with self.assertRaisesRegex(sf.Permanent, "source crm was not awaited"):
            run_handler(forgets)

    def test_a_purge_deletes_a_finished_task_only(self) -> None:
        @self.app.task
        async def waits() -> None:
            await sf.wait_for_signal("go")

        self.serve()
        handle = waits.start()
        with self.assertRaisesRegex(sf.ApiError, "cancel it first"):
            self.client.purge(handle.id)
        handle.signal("go")
        self.finish(handle)
        self.assertEqual(self.client.purge(handle.id)["purged"], 1)
        with self.assertRaisesRegex(sf.ApiError, "find task"):
            self.client.purge(handle.id)

    def test_a_standing_approval_covers_later_calls_until_it_is_revoked(self) -> None:
        guarded = self.echo.options(approval=True)

        @self.app.task(lease={"standing": ["echo"]})
        async def refunds() -> list[Any]:
            done = [await guarded(1), await guarded(2)]
            await sf.wait_for_signal("go")
            return [*done, await guarded(3)]

        self.serve()
        handle = refunds.start()
        self.answer(handle, "echo-1", "approve", always=True)
        self.suspended(handle, "signal.go-1")
        self.assertEqual([it["tool"] for it in self.client.standing_approvals(handle.id)], ["echo"])
        self.assertEqual(self.client.revoke_standing_approval(handle.id, "echo"), [])
        handle.signal("go")
        self.answer(handle, "echo-3", "approve")
        self.assertEqual(self.finish(handle), [1, 2, 3])

        other = refunds.options(lease={"standing": ["search"]}).start()
        with self.assertRaisesRegex(sf.ApiError, "standing"):
            self.answer(other, "echo-1", "approve", always=True)
        other.cancel()
