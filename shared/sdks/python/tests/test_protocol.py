"""The exchange of protocol versions."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any
from unittest import mock

from harness import PATIENCE_SECONDS, Proxy, ServerTest, until
from standfast import Client, ConfigurationError, Worker
from standfast._transport import protocol

TASK = "t07-4k9v2mq8r5x1c"
SENT = b"Standfast-Protocol: 1\r\n"


def echo(value: Any) -> Any:
    return value


def older_server(request: bytes) -> bytes:
    if not request.startswith((b"GET", b"POST")):
        return b""  # A body that arrived apart from its head.
    kind = "text/event-stream" if b"/stream" in request else "application/json"
    return f"HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: 2\r\n\r\n{{}}".encode()


class Protocol(ServerTest):
    def assert_each_fails_once(self, proxy: Proxy, message: str) -> None:
        client, worker = Client(proxy.url, self.server.token), Worker(proxy.url, self.server.token)
        self.addCleanup(client.close)
        worker.handler(echo)
        calls: list[Callable[[], object]] = [
            client.queues,
            lambda: client.start(echo, 1),
            lambda: client.task(TASK).result(),
            lambda: list(client.stream(TASK)),
            worker.run,
        ]
        for call in calls:
            self.assertRaisesRegex(ConfigurationError, message, call)
        self.assertEqual(proxy.count(b" /v1/"), len(calls))

    def test_every_request_names_the_version(self) -> None:
        proxy = Proxy(self, self.server.url)
        self.work(echo, via=proxy)
        with Client(proxy.url, self.server.token) as client:
            self.assertEqual(client.start(echo, 1).result(PATIENCE_SECONDS), 1)
        self.assertEqual(proxy.count(b" /v1/workers/connect"), 1)
        self.assertEqual(proxy.count(SENT), proxy.count(b" /v1/"))

    def test_a_refusal_is_not_retried(self) -> None:
        with mock.patch.object(protocol, "VERSION", "2"):
            self.assert_each_fails_once(Proxy(self, self.server.url), "[Uu]pgrade")

    def test_an_older_server_is_named(self) -> None:
        proxy = Proxy(self, self.server.url)
        proxy.intercept = older_server
        self.assert_each_fails_once(proxy, "upgrade the server first")

    def test_a_running_worker_ends_without_failing_its_step(self) -> None:
        proxy, errors = Proxy(self, self.server.url), list[Exception]()
        entered, upgraded = threading.Event(), threading.Event()
        worker = Worker(proxy.url, self.server.token, grace=PATIENCE_SECONDS)

        @worker.handler
        def slow() -> None:
            entered.set()
            upgraded.wait(PATIENCE_SECONDS)

        def run() -> None:
            try:
                worker.run()
            except ConfigurationError as error:
                errors.append(error)

        threading.Thread(target=run, daemon=True).start()
        handle = self.client.start("slow", wait_for_handlers=True)
        self.assertTrue(entered.wait(PATIENCE_SECONDS))
        with mock.patch.object(protocol, "VERSION", "2"):
            proxy.disconnect()
            until("the refusal", lambda: proxy.count(b"protocol_mismatch"))
            upgraded.set()
            self.assertRegex(str(until("the worker's end", lambda: errors)), "[Uu]pgrade")
        self.assertLessEqual(proxy.count(b"/complete"), 1)
        self.assertNotEqual(self.client.step(handle.id, "main")["state"], "failed")
