"""Finding the server, and working through proxies, disconnections and restarts."""

from __future__ import annotations

import asyncio
import os
import ssl
import subprocess
import sys
import threading
import traceback
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from unittest import mock

from harness import PATIENCE_SECONDS, Proxy, Server, ServerTest, html, run_worker, until
from standfast import ApiError, Attempt, Client, ConfigurationError, Unreachable, Worker

WELCOME = b'"welcome"'


def echo(value: Any) -> Any:
    return value


class Gate:
    """A handler that waits until it is opened."""

    def __init__(self) -> None:
        self.entered, self.opened = threading.Event(), threading.Event()

    def wait(self, _: Any, attempt: Attempt) -> int:
        self.entered.set()
        self.opened.wait(PATIENCE_SECONDS)
        return attempt.number


class Network(ServerTest):
    def serve_two_queues_and_cancel(self, proxy: Proxy) -> None:
        started = threading.Event()

        async def forever() -> None:
            started.set()
            await asyncio.Event().wait()

        self.work(echo, forever, via=proxy, queues=["idle", "busy"], concurrency=1)
        running = self.client.start(forever)
        self.assertTrue(started.wait(PATIENCE_SECONDS))
        handles = self.client.start_many(echo, range(10), queue="busy")
        running.cancel()
        self.assertEqual([handle.result(PATIENCE_SECONDS) for handle in handles], list(range(10)))

    def test_steps_and_cancellations_use_only_the_socket(self) -> None:
        proxy = Proxy(self, self.server.url)
        self.serve_two_queues_and_cancel(proxy)
        self.assertEqual((proxy.count(WELCOME), proxy.count(b"/v1/claims")), (1, 0))
        self.assertGreater(proxy.count(b'"type":"cancel"'), 0)

    def test_a_worker_polls_until_the_proxy_supports_websockets(self) -> None:
        proxy = Proxy(self, self.server.url)
        proxy.intercept = lambda data: html(403) if b"/v1/workers/connect" in data else None
        with self.assertLogs("standfast") as logs:
            self.serve_two_queues_and_cancel(proxy)
        self.assertEqual(str(logs.output).count("polls over HTTP"), 1)
        self.assertIn("allow WebSocket upgrades", str(logs.output))
        proxy.intercept = lambda _: None
        until(
            "the upgrade",
            lambda: self.client.start(echo, 1).result(PATIENCE_SECONDS) and proxy.count(WELCOME),
        )

    def test_a_reconnection_keeps_running_attempts_and_recovers_lost_claims(self) -> None:
        proxy, gate = Proxy(self, self.server.url), Gate()
        self.work(gate.wait, echo, via=proxy, concurrency=2)
        running = self.client.start(gate.wait)
        self.assertTrue(gate.entered.wait(PATIENCE_SECONDS))
        for lost in (b'"type":"claim"', b'"type":"response"'):
            proxy.break_at = lost
            self.assertEqual(self.client.start(echo, 5, retry=1).result(PATIENCE_SECONDS), 5)
        until("the reconnections", lambda: proxy.count(WELCOME) == 3)
        gate.opened.set()
        self.assertEqual(running.result(PATIENCE_SECONDS), 1)

    def test_a_silent_connection_is_replaced(self) -> None:
        proxy = Proxy(self, self.server.url)
        with mock.patch("standfast._worker.socket.SILENCE_SECONDS", 1):
            self.work(echo, via=proxy)
            until("a second connection", lambda: proxy.count(b"/v1/workers/connect") > 1)
        self.assertEqual(self.client.start(echo, 1).result(PATIENCE_SECONDS), 1)

    def test_a_result_is_kept_while_a_proxy_serves_its_own_pages(self) -> None:
        proxy, gate = Proxy(self, self.server.url), Gate()
        self.work(gate.wait, via=proxy)
        handle = self.client.start(gate.wait)
        self.assertTrue(gate.entered.wait(PATIENCE_SECONDS))
        statuses = [404, 200, 403, 302]

        def outage(data: bytes) -> bytes | None:
            if not statuses:
                return None
            return html(statuses.pop() if b"/complete" in data else 404)

        proxy.intercept = outage
        proxy.disconnect()
        gate.opened.set()
        self.assertEqual((handle.result(PATIENCE_SECONDS), statuses), (1, []))
        self.assertEqual(self.client.start(gate.wait).result(PATIENCE_SECONDS), 1)

    def test_local_connections_are_lazy_and_follow_restarts(self) -> None:
        server = Server()
        self.addCleanup(server.close)
        client = Client.local(server.state)
        run_worker(self, Worker.local(server.state), None, echo)
        with self.assertRaisesRegex(Unreachable, "standfast dev"):
            Client.local(server.state, patience=0).queues()
        server.start()
        for address in (server.url.removeprefix("http://"), "127.0.0.1:0", None):
            handle = client.start(echo, 1, wait_for_handlers=True)
            self.assertEqual(handle.result(PATIENCE_SECONDS), 1)
            if address:
                server.kill()
                server.start(address)

    def test_default_clients_find_the_dev_server_directly_and_exit_quietly(self) -> None:
        proxy = Proxy(self, self.server.url)
        program = (
            "import asyncio, standfast as s; a, b = s.Client(), s.AsyncClient(); a.queues();"
            "s.Client.local().queues(); asyncio.run(b.queues()); asyncio.run(b.queues())"
        )
        env = {k: v for k, v in os.environ.items() if not k.startswith("STANDFAST_")}
        env |= {"http_proxy": proxy.url, "no_proxy": ""}
        command = [sys.executable, "-W", "error::ResourceWarning", "-c", program]
        ran = subprocess.run(command, cwd=self.server.folder.name, env=env, capture_output=True)
        self.assertEqual((ran.returncode, ran.stderr, proxy.count(b"HTTP")), (0, b"", 0))

    def test_settings_work_as_typed_or_fail_without_leaking(self) -> None:
        address = self.server.url.removeprefix("http://")
        self.assertIsInstance(Client(f"{address}/", f"{self.server.token}\n").queues(), list)
        for url, token in [("sf_secret", ""), ("ftp://a:secret@b", ""), (address, "sf_\nsecret")]:
            with self.assertRaises(ConfigurationError) as caught:
                Client(url, token)
            self.assertNotIn("secret", "".join(traceback.format_exception(caught.exception)))
        worker = Worker(address, "sf_wrong")
        worker.handler(echo)
        self.assertRaisesRegex(ApiError, "token", worker.run)

    def test_a_redirect_is_reported_without_retries(self) -> None:
        proxy = Proxy(self, self.server.url)
        secure = proxy.url.replace("http:", "https:")
        proxy.intercept = lambda _: html(308, f"Location: {secure}")
        self.assertRaisesRegex(ApiError, f"redirects to {secure}", Client(proxy.url, "").queues)
        self.assertEqual(proxy.count(b"GET "), 1)

    def test_an_untrusted_certificate_is_reported_without_retries(self) -> None:
        certificate, key = (f"{self.server.folder.name}/{name}.pem" for name in ("cert", "key"))
        command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext".split()
        subprocess.run(
            [*command, "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key],
            check=True,
            capture_output=True,
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        server = HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        url = f"https://127.0.0.1:{server.server_port}"
        self.assertRaisesRegex(Unreachable, "SSL_CERT_FILE", Client(url, "").queues)
        self.assertEqual(context.session_stats()["accept"], 1)
        with mock.patch.dict(os.environ, SSL_CERT_FILE=certificate):
            self.assertRaisesRegex(ApiError, "status 501", Client(url, "", patience=0).queues)
