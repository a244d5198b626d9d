"""A worker survives its handlers."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import sys
import threading
from collections.abc import Callable
from datetime import date
from pathlib import Path
from typing import Any
from unittest import mock

from harness import PATIENCE_SECONDS, ServerTest, until
from standfast import AsyncAttempt, AsyncClient, Attempt, RateLimited, Worker


class Unprintable(Exception):
    def __str__(self) -> str:
        raise ValueError


class Workers(ServerTest):
    def test_any_exception_fails_only_its_attempt(self) -> None:
        errors = [
            SystemExit(2),
            KeyboardInterrupt(),
            GeneratorExit(),
            StopIteration(),
            asyncio.CancelledError(),
            Unprintable(),
            ValueError("\ud83d\0" * 100_000),
        ]

        def throw(index: int) -> None:
            raise errors[index].with_traceback(None)

        async def throw_async(index: int) -> None:
            throw(index)

        async def throw_in_subtask(index: int) -> None:
            await asyncio.gather(throw_async(index))

        def throw_in_effect(index: int, attempt: Attempt) -> None:
            attempt.effect("send", "idempotent", {}, lambda _: throw(index))

        async def throw_in_async_effect(index: int, attempt: AsyncAttempt) -> None:
            await attempt.effect("send", "idempotent", {}, lambda _: throw_async(index))

        handlers: list[Callable[..., Any]] = [
            throw,
            throw_async,
            throw_in_subtask,
            throw_in_effect,
            throw_in_async_effect,
        ]
        self.work(*handlers, concurrency=1)
        for handler in handlers:
            for index, error in enumerate(errors):
                with self.subTest(handler=handler.__name__, error=type(error)):
                    failure = self.blocked(self.client.start(handler, index, retry=1))
                    self.assertIn(type(error).__name__, failure.message)

    def test_an_unusable_output_fails_once(self) -> None:
        outputs = {
            "output.a[0]": {"a": [object()]},
            "generator": (n for n in [1]),
            "rejected": "x" * (40 << 20),
        }
        runs = []

        def produce(name: str) -> object:
            runs.append(name)
            return outputs[name]

        self.work(produce, concurrency=1)
        for name in outputs:
            self.assertIn(name, self.blocked(self.client.start(produce, name)).message)
        self.assertEqual(runs, list(outputs))

    @mock.patch("standfast._running.SOCKET_BYTES_MAX", 1_500_000)
    def test_large_outputs_arrive_over_http_and_the_socket(self) -> None:
        def large(size: int) -> str:
            return "x" * size

        self.work(large, concurrency=1)
        for size in (1_800_000, 1_200_000):
            self.assertEqual(len(self.client.start(large, size).result(PATIENCE_SECONDS)), size)

    def test_diagnostics_never_change_an_outcome(self) -> None:
        def chatter(delay: Any, attempt: Attempt) -> str:
            attempt.log("\ud83d")
            attempt.progress("a\ud83d" * 100_000)
            attempt.effect("note", "idempotent", {}, str, says="\ud83d\n" * 1000)
            if attempt.number == 1:
                raise RateLimited(retry_after=delay)
            return f"{attempt.number} {attempt.last_progress}"[:4]

        self.work(chatter)
        for handle in self.client.start_many("chatter", ["0", -1, "soon"], retry={"backoff": "0s"}):
            self.assertEqual(handle.result(PATIENCE_SECONDS), "2 a?")

    def test_receipts_use_the_codec(self) -> None:
        sent = []

        def book(key: str) -> date:
            sent.append(key)
            return date(2026, 1, 2)

        def pay(_: Any, attempt: Attempt) -> Any:
            day = attempt.effect("book", "irreversible", {"on": date.min}, book)
            return day.year, attempt.effect(
                "pay", "irreversible", {}, lambda _: {"id": 7, "raw": object()}
            )

        self.work(pay)
        handle = self.client.start(pay)
        self.assertIn("receipt.raw", self.blocked(handle).message)
        self.client.answer(handle.id, "retry", "main")
        self.assertEqual(handle.result(PATIENCE_SECONDS), [2026, {"id": 7, "raw": None}])
        self.assertEqual(len(sent), 1)

    def test_a_handler_may_stop_waiting_for_its_effect(self) -> None:
        async def impatient(_: Any, attempt: AsyncAttempt) -> str:
            async def send(key: str) -> None:
                waiting.cancel()

            waiting = asyncio.create_task(attempt.effect("send", "idempotent", {}, send))
            await asyncio.wait([waiting])
            return "done"

        self.work(impatient)
        self.assertEqual(self.client.start(impatient).result(PATIENCE_SECONDS), "done")

    def test_a_handler_that_outlives_its_timeout_keeps_its_slot(self) -> None:
        release = threading.Event()

        def stuck(blocks: bool) -> bool:
            return release.wait(PATIENCE_SECONDS if blocks else 0)

        self.work(stuck, concurrency=1)
        with self.assertLogs("standfast") as logs:
            first = self.client.start(stuck, True, timeout=1, retry=1)
            until("the start", lambda: self.client.step(first.id, "main")["state"] != "ready")
            second = self.client.start(stuck, False)
            self.blocked(first)
            until("the warning", lambda: "keeps its slot" in str(logs.output))
        self.assertRaises(TimeoutError, second.result, 0.3)
        release.set()
        self.assertTrue(second.result(PATIENCE_SECONDS))

    def test_cancelling_serve_hands_attempts_back(self) -> None:
        async def main() -> str:
            worker, started = Worker.local(self.server.state, grace=0), asyncio.Event()

            @worker.handler
            async def forever() -> None:
                started.set()
                await asyncio.Event().wait()

            serving = asyncio.create_task(worker.serve())
            handle = await AsyncClient.local(self.server.state).start(
                forever, wait_for_handlers=True
            )
            await asyncio.wait_for(started.wait(), PATIENCE_SECONDS)
            serving.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await serving
            return handle.id

        step = self.client.step(asyncio.run(main()), "main")
        self.assertEqual((step["state"], step["charged"]), ("ready", 0))

    def test_handlers_may_start_processes(self) -> None:
        program = Path(__file__).with_name("forking_worker.py")
        process = subprocess.Popen([sys.executable, program, self.server.state])
        self.addCleanup(process.kill)
        for handler, value, expected in [
            ("terminate", None, -15),
            ("pool", "fork", ["pool"]),
            ("pool", "spawn", ["pool"]),
            ("fork", None, 3),
        ]:
            handle = self.client.start(handler, value, wait_for_handlers=True, retry=1)
            self.assertEqual(handle.result(PATIENCE_SECONDS), expected)
        process.terminate()
        self.assertEqual(process.wait(PATIENCE_SECONDS), 0)
