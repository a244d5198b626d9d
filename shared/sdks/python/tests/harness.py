"""A real server, workers and a fault-injecting proxy for the tests.

STANDFAST_TEST_BINARY names the server program. The default is `standfast` on the PATH.
"""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import time
import unittest
from collections.abc import Callable
from typing import Any, TypeVar
from urllib.parse import urlsplit

from standfast import Client, TaskBlocked, TaskHandle, Worker
from standfast.testing import LocalServer

PROGRAM = os.environ.get("STANDFAST_TEST_BINARY", "standfast")
SLOWDOWN = 5
"""These tests share the machine with stress tests, which can stall a process for seconds."""

PATIENCE_SECONDS = 60.0 * SLOWDOWN
SHORT_CLAIM = f"{3 * SLOWDOWN}s"
"""A claim length for tests that wait for the attempt of a killed worker to expire."""

T = TypeVar("T")

os.environ["no_proxy"] = "127.0.0.1"


def until(what: str, poll: Callable[[], T | None], seconds: float = PATIENCE_SECONDS) -> T:
    """Polls for something that another process does."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if found := poll():
            return found
        time.sleep(0.02)
    raise AssertionError(f"timed out waiting for {what}")


class Server(LocalServer):
    """The binary under test."""

    def __init__(self) -> None:
        super().__init__(binary=PROGRAM)
        self.folder, self.state = self._folder, self.data

    def start(self, listen: str = "127.0.0.1:0") -> None:
        self._env = dict(os.environ)  # Tests configure it by patching the environment.
        super().start(listen)


def run_worker(
    test: unittest.TestCase, worker: Worker, client: Client | None, *handlers: Callable[..., Any]
) -> Worker:
    """Runs a worker until the test ends. With a client, waits until the worker is online."""

    def online() -> set[str]:
        return (
            {w["worker"] for w in client.workers() if w["worker"].startswith("py-")}
            if client
            else set()
        )

    def stop() -> None:
        worker.stop()
        thread.join(PATIENCE_SECONDS)
        test.assertFalse(thread.is_alive(), "the worker did not stop")

    for handler in handlers:
        worker.handler(handler)
    before = online()
    thread = threading.Thread(target=worker.run, daemon=True)
    thread.start()
    test.addCleanup(stop)
    if client:
        until("the worker", lambda: online() - before)
    return worker


class ServerTest(unittest.TestCase):
    """The tests of a class share one server. Each has its own handlers."""

    server: Server
    client: Client

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = Server()
        cls.addClassCleanup(cls.server.close)
        cls.server.start()
        cls.client = cls.server.client

    def work(
        self, *handlers: Callable[..., Any], via: Proxy | None = None, **options: Any
    ) -> Worker:
        worker = Worker((via or self.server).url, self.server.token, grace=5, **options)
        return run_worker(self, worker, self.client, *handlers)

    def blocked(self, handle: TaskHandle[Any]) -> TaskBlocked:
        with self.assertRaises(TaskBlocked) as caught:
            handle.result(PATIENCE_SECONDS)
        return caught.exception


def html(status: int, header: str = "Content-Type: text/html") -> bytes:
    """Returns the kind of response that a proxy generates itself."""
    head = f"HTTP/1.1 {status} X\r\n{header}\r\nConnection: close\r\nContent-Length: 6"
    return f"{head}\r\n\r\n<html>".encode()


class Proxy:
    """Forwards TCP connections to the server at a URL until the test ends."""

    def __init__(self, test: unittest.TestCase, url: str) -> None:
        #: Returns the proxy's own response to a client's bytes, or `None` to forward them.
        self.intercept: Callable[[bytes], bytes | None] = lambda _: None
        #: Breaks the connection, once, instead of forwarding these bytes from the server.
        self.break_at: bytes | None = None
        self.clients: set[socket.socket] = set()
        self._seen: list[bytes] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        address = urlsplit(url)
        self._upstream = (address.hostname, address.port or 5672)
        login = "".join(address.netloc.rpartition("@")[:2])
        self.url = address._replace(
            netloc=f"{login}127.0.0.1:{self._listener.getsockname()[1]}"
        ).geturl()
        threading.Thread(target=self._accept, daemon=True).start()
        test.addCleanup(self.disconnect)
        test.addCleanup(_shut, self._listener)

    def count(self, text: bytes) -> int:
        """Counts occurrences in the traffic of both directions."""
        return b"".join(self._seen).count(text)

    def disconnect(self) -> None:
        for client in list(self.clients):
            _shut(client)

    def _accept(self) -> None:
        with self._listener, contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self.clients.add(client)
                server = socket.create_connection(self._upstream)
                for ends in ((client, server), (server, client)):
                    threading.Thread(target=self._forward, args=ends, daemon=True).start()

    def _forward(self, source: socket.socket, target: socket.socket) -> None:
        with source, contextlib.suppress(OSError):
            while data := source.recv(65536):
                self._seen.append(data)
                if source in self.clients:
                    if (response := self.intercept(data)) is not None:
                        source.sendall(response)
                        continue
                elif self.break_at and self.break_at in data:
                    self.break_at = None
                    break
                target.sendall(data)
        self.clients.discard(source)
        _shut(target)


def _shut(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
