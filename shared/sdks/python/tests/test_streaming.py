"""Steps emit chunks and clients read them, against a real server."""

from __future__ import annotations

import asyncio
import itertools
import threading
import unittest
from collections.abc import Iterable
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, Proxy, html, run_worker, until
from standfast import sync
from standfast.testing import run_handler, run_task
from standfast.types import StreamEvent


def summary(events: Iterable[StreamEvent]) -> list[Any]:
    return [event["data"] if event["type"] == "chunk" else event["type"] for event in events]


class Streaming(FunctionTest):
    def setUp(self) -> None:
        super().setUp()
        # A stream has no timeout. Without a server, its reader fails instead of hanging.
        watchdog = threading.Timer(2 * PATIENCE_SECONDS, lambda: self.server.kill())
        watchdog.start()
        self.addCleanup(watchdog.cancel)

    def test_chunks_arrive_while_the_step_runs_and_a_reader_can_resume(self) -> None:
        release, values = threading.Event(), [{"text": "é\n\ndata: 😀\u2028"}, None, 2**63]

        def talk(_: Any, attempt: sf.Attempt) -> None:
            attempt.emit("first")
            release.wait(PATIENCE_SECONDS)
            for value in values:
                attempt.emit(value)

        self.work(talk)
        handle = self.client.start(talk)
        first = next(handle.stream())
        fields = {"type": "chunk", "step": "main", "attempt": 1, "data": "first"}
        self.assertEqual(first, {"id": first["id"], **fields})
        release.set()
        self.assertEqual(summary(handle.stream(after=first["id"])), [*values, "end"])
        *_, last, end = handle.stream()
        self.assertEqual(list(handle.stream(after=last["id"])), [end])
        self.assertNotIn("first", str(list(self.client.events(handle.id))))

    def test_a_retry_and_a_rewind_are_marked(self) -> None:
        runs = itertools.count(1)

        @self.app.step(retry={"max_attempts": 2, "backoff": "1ms"})
        async def model() -> None:
            sf.current_attempt().emit(run := next(runs))
            if run == 1:
                raise ConnectionError

        task = self.app.task(name="chat")(lambda: model.blocking())

        async def read(id: str) -> list[Any]:
            async with sf.AsyncClient.local(self.server.state) as client:
                return summary([event async for event in client.task(id).stream()])

        self.serve()
        handle = task.start()
        self.assertEqual(asyncio.run(read(handle.id)), [1, "retry", 2, "end"])
        self.rewind(handle, "model-1")
        self.finish(handle)
        self.assertEqual(summary(handle.stream())[-3:], ["retry", 3, "end"])

    def test_bursts_are_split_and_lost_responses_repeat_nothing(self) -> None:
        values = [*range(2500), "x" * ((255 << 10) - 2), "y" * 200_000]

        def burst(_: Any, attempt: sf.Attempt) -> None:
            for value in values:
                attempt.emit(value)

        proxy = Proxy(self, self.server.url)
        self.work(burst, via=proxy)
        proxy.break_at = b"next_offset"
        handle = self.client.start(burst)
        self.finish(handle)
        self.assertIsNone(proxy.break_at)
        proxy.break_at = b'"data":2000'
        with sf.Client(proxy.url, self.server.token) as client:
            self.assertEqual(summary(client.task(handle.id).stream()), [*values, "end"])

    def test_a_long_outage_leaves_a_gap_and_keeps_the_newest_chunks(self) -> None:
        emitted, refused = threading.Event(), threading.Event()

        def flood(_: Any, attempt: sf.Attempt) -> None:
            attempt.emit([0])
            refused.wait(PATIENCE_SECONDS)
            for number in range(1, 41):
                attempt.emit([number, "x" * 250_000])
            attempt.reserve()  # Returns once the worker has buffered them.
            emitted.set()

        def refuse(request: bytes) -> bytes | None:
            if b"/chunks" not in request or emitted.is_set():
                return None
            refused.set()
            return html(502)

        proxy = Proxy(self, self.server.url)
        proxy.intercept = refuse
        self.work(flood, via=proxy)
        handle = self.client.start(flood)
        self.finish(handle)
        gap, *chunks, _ = summary(handle.stream())
        self.assertEqual(gap, "gap")
        self.assertEqual([chunk[0] for chunk in chunks], list(range(41 - len(chunks), 41)))

    def test_a_stream_survives_a_killed_server_and_ends_with_a_cancellation(self) -> None:
        restarted = threading.Event()

        async def wait(_: Any, attempt: sf.AsyncAttempt) -> None:
            attempt.emit("before")
            await asyncio.to_thread(restarted.wait, PATIENCE_SECONDS)
            attempt.emit("after")
            await asyncio.Event().wait()

        run_worker(self, sf.Worker.local(self.server.state, grace=5), self.client, wait)
        handle = self.client.start(wait)
        events = handle.stream()
        self.assertEqual(summary([next(events)]), ["before"])
        self.server.kill()
        restarted.set()
        self.server.start(self.server.url.removeprefix("http://"))
        self.assertEqual(summary([next(events)]), ["after"])
        handle.cancel()
        self.assertEqual([event.get("state") for event in events], ["cancelled"])

    def test_a_handle_follows_continue_as_new(self) -> None:
        @self.app.task
        def count(number: int) -> None:
            sync.run_step("say", lambda: sync.current_attempt().emit(number))
            if number < 2:
                sync.continue_as_new(number + 1)

        self.serve()
        handle = count.start(1)
        events = list(handle.stream())
        self.assertEqual(summary(events), [1, 2, "end"])
        last = handle.status()["task"]
        self.assertEqual([event.get("task") for event in events], [None, last, last])

    def test_leaving_a_stream_closes_its_connection_and_errors_are_raised(self) -> None:
        def once(_: Any, attempt: sf.Attempt) -> None:
            attempt.emit(1)
            raise sf.Permanent("stays open")

        self.work(once)
        handle, proxy = self.client.start(once), Proxy(self, self.server.url)
        with sf.Client(proxy.url, self.server.token) as client:
            next(client.task(handle.id).stream())
            until("the connection to close", lambda: not proxy.clients)
        with self.assertRaises(sf.ApiError) as caught:
            next(self.client.task("t00-0000000000000").stream())
        self.assertEqual(caught.exception.type, "not_found")
        with self.assertRaisesRegex(TypeError, "`after` must be the integer"):
            next(handle.stream(after=-1))


class Kit(unittest.TestCase):
    def test_chunks_are_copied_and_validated(self) -> None:
        def emits(value: Any, attempt: sf.Attempt) -> None:
            attempt.emit(value)
            value.clear()

        self.assertEqual(run_handler(emits, [1]).chunks, [[1]])
        with self.assertRaisesRegex(sf.Permanent, "at most 255 KiB"):
            run_handler(emits, ["é" * 140_000])
        with self.assertRaisesRegex(sf.CodecError, r"chunk\.file"):
            run_handler(lambda _, attempt: attempt.emit({"file": object()}))

    def test_only_steps_can_emit(self) -> None:
        def say() -> None:
            sync.current_attempt().emit("hi")

        app = sf.App()
        in_step = app.task(name="in_step")(lambda: sync.run_step("say", say))
        self.assertEqual(run_task(in_step).chunks, ["hi"])
        with self.assertRaisesRegex(sf.UsageError, "call it in a step"):
            run_task(app.task(say))
