"""The requests of a polling worker, against a scripted API that fails at chosen moments."""

from __future__ import annotations

import json
import os
import threading
import time
import unittest
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from unittest import mock

from standfast import (
    ApiError,
    AsyncAttempt,
    Attempt,
    AttemptEnded,
    LimitReached,
    StandfastError,
    Worker,
)

CLAIM = {
    **{"task": "t", "step": "s", "attempt": 1, "epoch": 1, "round": 1, "handler": "work"},
    **{"input": {}, "heartbeat_ms": 10_000, "expires_ms": 30_000, "inputs": []},
}
Answer = tuple[int, dict[str, Any]]


class Ends(unittest.TestCase):
    """Each test scripts the API's responses by the last segment of the path."""

    def api(self, answer: Callable[[str], Answer], told: Callable[..., object] = bool) -> str:
        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                request = self.rfile.read(int(self.headers.get("Content-Length", "0")))
                end = self.path.partition("?")[0].rpartition("/")[2]
                if end == "connect":
                    return self.send_error(404)
                told((end, json.loads(request or "{}")))
                status, body = answer(end)
                text = json.dumps(body).encode()
                self.send_response(status)
                self.send_header("Standfast-Protocol", "1")
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text)

            do_GET = do_POST

            def log_message(self, *_: object) -> None:
                """Keeps the output to the tests."""

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def test_a_rejected_worker_reports_its_attempts_and_raises(self) -> None:
        told: list[str] = []
        refused = threading.Event()

        def answer(end: str) -> Answer:
            if end == "workers":
                return 200, {"again_ms": 60_000}
            if end == "control":
                return 403, {}
            told.append(end)
            if told == ["claims"]:
                return 200, CLAIM
            if end == "claims":
                refused.set()
                return 401, {"type": "x/unauthorized", "detail": "the token holds no more"}
            return 200, {"state": "succeeded"}

        worker = Worker(self.api(answer), "")

        @worker.handler
        def work(given: dict[str, Any]) -> None:
            refused.wait(10)

        with self.assertRaises(ApiError):
            worker.run()
        self.assertEqual(told, ["claims", "claims", "complete"])

    def test_heartbeats_report_the_cost(self) -> None:
        told: list[tuple[str, Any]] = []

        def answer(end: str) -> Answer:
            if end == "workers":
                return 200, {"again_ms": 60_000}
            if end == "control":
                return 403, {}
            if end == "claims":
                return 200, {**CLAIM, "heartbeat_ms": 10}
            if end == "heartbeat":
                return 200, {"stop": "cost" in told[-1][1], "expires_ms": 30_000}
            worker.stop()
            return 200, {"state": "retrying"}

        worker = Worker(self.api(answer, told.append), "", concurrency=1)

        @worker.handler
        def work(given: dict[str, Any], attempt: Attempt) -> None:
            attempt.cost(usd=0.1, tokens=800)
            while not attempt.cancelled:
                time.sleep(0.01)

        worker.run()
        cost = next(body["cost"] for end, body in told if end == "heartbeat" and "cost" in body)
        self.assertEqual(cost, {"usd": 0.1, "tokens": 800})
        ended = next(body for end, body in told if end == "complete")
        self.assertEqual(ended["cost"], {"tokens": 800})
        self.assertEqual(ended["outcome"]["cost_usd_micros"], 100_000)

    def test_budget_is_reserved_before_a_call(self) -> None:
        told: list[tuple[str, Any]] = []
        answers: list[Answer] = [
            (200, {}),
            (503, {}),
            (200, {}),
            (409, {"type": "x/limit_reached", "detail": "$0.10 is left"}),
            (200, {"stop": True}),
            (409, {"type": "x/fenced"}),
            (409, {"type": "x/limit_reached", "detail": "nothing is left"}),
        ]

        def answer(end: str) -> Answer:
            if end == "workers":
                return 200, {"again_ms": 60_000}
            if end == "control":
                return 403, {}
            if end == "claims":
                return 200, CLAIM
            if end == "reserve":
                return answers.pop(0)
            worker.stop()
            return 200, {"state": "failed"}

        worker = Worker(self.api(answer, told.append), "", concurrency=1)

        @worker.handler
        async def work(given: dict[str, Any], attempt: AsyncAttempt) -> None:
            await attempt.reserve(usd=0.4)
            attempt.cost(usd=0.3, tokens=5)
            await attempt.reserve(usd_micros=400_000, tokens=800)
            with self.assertRaisesRegex(LimitReached, "is left"):
                await attempt.reserve(usd=1)
            for _ in range(2):
                with self.assertRaises(AttemptEnded):
                    await attempt.reserve(usd=1)
            await attempt.reserve(usd=2)

        worker.run()
        costs = [body["cost"] for end, body in told if end == "reserve"]
        self.assertEqual(costs[0], {"usd": 0.4})
        self.assertEqual(costs[1:3], [{"usd": 0.7, "tokens": 805}] * 2, "the api was away once")
        outcome = next(body["outcome"] for end, body in told if end == "complete")
        self.assertEqual((outcome["class"], outcome["message"]), ("retryable", "nothing is left"))
        self.assertEqual(outcome["cost_usd_micros"], 300_000)

    def run_and_see_requests(self, listen_after: float, waits_for: str = "") -> list[str]:
        """Runs one step until the API receives `waits_for`, and returns the requests."""
        told: list[str] = []
        was_asked = threading.Event()

        def answer(end: str) -> Answer:
            if end == "workers":
                return 200, {"again_ms": 60_000}
            told.append(end)
            if end == waits_for:
                was_asked.set()
            if end == "claims":
                return 200, CLAIM
            if end == "control":
                return 403, {}
            worker.stop()
            return 200, {"state": "succeeded"}

        worker = Worker(self.api(answer), "", concurrency=1)

        @worker.handler
        def work(given: dict[str, Any]) -> None:
            if waits_for:
                self.assertTrue(was_asked.wait(10))

        with mock.patch("standfast._running.LISTEN_AFTER_SECONDS", listen_after):
            worker.run()
        return told

    def test_only_an_attempt_that_lasts_listens_for_its_end(self) -> None:
        told = self.run_and_see_requests(listen_after=60)
        self.assertEqual(told, ["claims", "complete"])
        told = self.run_and_see_requests(listen_after=0.01, waits_for="control")
        self.assertEqual(told, ["claims", "control", "complete"])

    def test_a_worker_takes_the_proxy_of_its_environment(self) -> None:
        reached: list[str] = []

        def answer_as(name: str) -> Callable[[str], Answer]:
            def answer(end: str) -> Answer:
                reached.append(name)
                return 401, {}

            return answer

        api, proxy = self.api(answer_as("api")), self.api(answer_as("proxy"))
        for no_proxy in ("", "127.0.0.1"):
            with mock.patch.dict(os.environ, {"http_proxy": proxy, "no_proxy": no_proxy}):
                worker = Worker(api, "")
                worker.handler("work")(lambda given: None)
                with self.assertRaises(ApiError):
                    worker.run()
        self.assertEqual(reached, ["proxy", "api"])

        socks = {"http_proxy": "socks5://127.0.0.1:1080", "no_proxy": ""}
        with mock.patch.dict(os.environ, socks):
            with self.assertRaisesRegex(StandfastError, "http:// or https://"):
                worker.run()

    def test_a_step_that_comes_after_the_grace_period_does_not_delay_shutdown(self) -> None:
        def answer(end: str) -> Answer:
            if end == "workers":
                return 200, {"again_ms": 60_000}
            if end == "claims":
                worker.stop()
                return 200, CLAIM
            return 503, {}  # The API is unavailable from now on.

        worker = Worker(self.api(answer), "", grace=0.0)
        worker.handler("work")(lambda given: None)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        thread.join(10)
        self.assertFalse(thread.is_alive(), "it waits for an api that is away")


if __name__ == "__main__":
    unittest.main()
