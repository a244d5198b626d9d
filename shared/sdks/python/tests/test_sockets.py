"""Effects, reservations, submissions and waits share a WebSocket, and fall back to HTTP."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import time
from fractions import Fraction
from typing import Any
from unittest import mock

from harness import PATIENCE_SECONDS, Proxy, Server, ServerTest, html, run_worker, until
from standfast import (
    ApiError,
    AsyncClient,
    Attempt,
    Client,
    LimitReached,
    NotSent,
    ResultTimeout,
    StandfastError,
    Unreachable,
    Worker,
    acting_for,
)
from standfast._client import socket as client_socket
from standfast._transport.loops import background_loop
from standfast._transport.socket import Socket

WAITING = {"kind": "waiting", "steps": [{"id": "go", "uses": "signal", "with": {"name": "go"}}]}
UPGRADE = b"GET /v1/connect"


def echo(value: Any) -> Any:
    return value


class WorkerRequests(ServerTest):
    def setUp(self) -> None:
        self.proxy, self.sent = Proxy(self, self.server.url), list[str]()

    def pay(self, _: Any, attempt: Attempt) -> Any:
        def send(key: str) -> str:
            self.sent.append(key)
            return "paid"

        return attempt.effect("pay", "irreversible", {"cents": 1}, send)

    def test_effects_and_reservations_use_only_the_socket(self) -> None:
        def refuse(key: str) -> None:
            raise NotSent

        def spend(_: Any, attempt: Attempt) -> Any:
            attempt.reserve(usd="0.25")
            room = attempt._submit(attempt._state.headroom({"usd": Fraction(5)})).result()
            self.assertRaises(NotSent, attempt.effect, "mail", "irreversible", {}, refuse)
            return room.reserved["usd"], self.pay(None, attempt), self.pay(None, attempt)

        self.work(spend, via=self.proxy)
        handle = self.client.start(spend, lease={"limits": {"usd": 1}})
        self.assertEqual(handle.result(PATIENCE_SECONDS), [1_000_000, "paid", "paid"])
        self.assertEqual((len(self.sent), self.proxy.count(b"/v1/claims")), (1, 0))

    def test_a_refused_reservation_raises(self) -> None:
        raised: list[Exception] = []

        def overspend(_: Any, attempt: Attempt) -> None:
            try:
                attempt.reserve(usd=2)
            except LimitReached as error:
                raised.append(error)

        self.work(overspend, via=self.proxy)
        self.client.start(overspend, lease={"limits": {"usd": 1}})
        until("the refusal", lambda: raised)
        self.assertEqual(self.proxy.count(b"/reserve"), 0)

    def test_a_request_whose_response_is_lost_is_repeated_over_http(self) -> None:
        def lose(what: str, attempt: Attempt) -> Any:
            def lose_next(kind: str) -> None:
                self.proxy.break_at = b'"type":"response"' if kind == what else None

            def send(key: str) -> str:
                self.sent.append(key)
                lose_next("receipt")
                return "paid"

            lose_next("reserve")
            attempt.reserve(usd="0.25")
            lose_next("intent")
            return attempt.effect("pay", "irreversible", {}, send)

        self.work(lose, via=self.proxy)
        routes = {"reserve": b"/reserve ", "intent": b"/effects/pay ", "receipt": b"/pay/receipt "}
        for count, (what, route) in enumerate(routes.items(), 1):
            until("a connection", lambda: self.proxy.count(b'"welcome"') == count)  # noqa: B023
            before = self.proxy.count(route)
            self.assertEqual(self.client.start(lose, what).result(PATIENCE_SECONDS), "paid")
            self.assertEqual((len(self.sent), self.proxy.count(route)), (count, before + 1))


def socket_of(client: Any, loop: asyncio.AbstractEventLoop | None = None) -> Any:
    connections = getattr(client, "_operations", client)._connections
    return connections._by_loop[loop or background_loop()][0].session._socket


class ClientRequests(ServerTest):
    def setUp(self) -> None:
        self.proxy = Proxy(self, self.server.url)
        self.busy = Client(self.proxy.url, self.server.token)
        self.addCleanup(self.busy.close)
        self.configure(IDLE_SECONDS=PATIENCE_SECONDS)

    def configure(self, **constants: Any) -> None:
        patch = mock.patch.multiple(client_socket, **constants)
        patch.start()
        self.addCleanup(patch.stop)

    def connect(self, client: Client) -> Any:
        return until("the connection", lambda: client.start_plan(WAITING) and socket_of(client))

    def upgrades_after_request(self) -> int:
        self.busy.start_plan(WAITING)
        return self.proxy.count(UPGRADE)

    def posts(self) -> int:
        return self.proxy.count(b"POST /v1/tasks/batch") + self.proxy.count(b"POST /v1/results")

    def test_a_short_script_opens_no_connection(self) -> None:
        self.work(echo)
        self.assertEqual(self.busy.start(echo, 1).result(PATIENCE_SECONDS), 1)
        self.busy.close()
        self.assertEqual((self.posts(), self.proxy.count(UPGRADE)), (2, 0))

    def test_all_tenants_of_a_busy_client_share_one_connection(self) -> None:
        self.work(echo)
        self.connect(self.busy)
        before = self.posts()
        for tenant in ("a", "b", "a"):
            with acting_for(tenant=tenant):
                handle = self.busy.start(echo, tenant)
                self.assertEqual(handle.result(PATIENCE_SECONDS), tenant)
            self.assertEqual(self.client.get(handle.id)["tenant"], tenant)
        with acting_for(tenant="b"), self.assertRaises(ApiError) as caught:
            self.busy.task(handle.id).result(PATIENCE_SECONDS)
        self.assertEqual(caught.exception.status, 404)
        self.assertEqual(self.busy.task(handle.id).result(PATIENCE_SECONDS), "a")
        self.assertEqual((self.posts(), self.proxy.count(UPGRADE)), (before, 1))

    def test_a_rejection_is_the_same_as_over_http(self) -> None:
        def rejections() -> list[Any]:
            found = []
            for tenant, plan in (("a", {}), ("a" * 1000, WAITING)):
                with acting_for(tenant=tenant), self.assertRaises(ApiError) as caught:
                    self.busy.start_plan(plan)
                found.append((caught.exception.status, str(caught.exception)))
            return found

        expected = rejections()
        self.connect(self.busy)
        before = self.posts()
        self.assertEqual((rejections(), self.posts()), (expected, before))

    def test_a_large_input_uses_http(self) -> None:
        self.work(echo)
        self.connect(self.busy)
        before, text = self.posts(), "x" * (1 << 19)
        self.assertEqual(self.busy.start(echo, text).result(PATIENCE_SECONDS), text)
        self.assertEqual(self.posts(), before + 1)

    def test_an_abandoned_wait_is_cancelled(self) -> None:
        socket = self.connect(self.busy)
        with mock.patch.object(Socket, "send", autospec=True, side_effect=Socket.send) as spy:
            self.assertRaises(ResultTimeout, self.busy.start_plan(WAITING).result, 0.05)
            until("the cancellation", lambda: spy.call_args)
        self.assertEqual((spy.call_args.args[1]["type"], socket._requests), ("cancel", {}))

    def test_lost_responses_are_retried(self) -> None:
        self.work(echo)
        for lost in (b'"submitted"', b'"output"'):
            with Client(self.proxy.url, self.server.token) as client:
                self.connect(client)
                before, self.proxy.break_at = self.posts(), lost
                handle = client.start(echo, 1, goal=f"lost{len(lost)}")
                self.assertEqual(handle.result(PATIENCE_SECONDS), 1)
                self.assertGreater(self.posts(), before)
            found = self.client.search(f"lost{len(lost)}")
            self.assertEqual([task["id"] for task in found], [handle.id])

    def test_without_patience_a_lost_connection_is_unreachable(self) -> None:
        with Client(self.proxy.url, self.server.token, patience=0) as client:
            self.connect(client)
            self.proxy.break_at = b'"submitted"'
            self.assertRaisesRegex(Unreachable, "cannot reach", client.start_plan, WAITING)

    def test_http_goes_on_silently_if_a_proxy_refuses_the_upgrade(self) -> None:
        self.configure(REOPEN_SECONDS=(PATIENCE_SECONDS, PATIENCE_SECONDS))
        self.proxy.intercept = lambda data: html(403) if UPGRADE in data else None
        with self.assertNoLogs():
            until("the upgrade", self.upgrades_after_request)
            for _ in range(3 * client_socket.BUSY_REQUESTS):
                self.busy.start_plan(WAITING)
        self.assertEqual(self.proxy.count(UPGRADE), 1)

    def test_an_unanswered_upgrade_times_out_and_an_open_connection_does_not(self) -> None:
        self.configure(REOPEN_SECONDS=(0, 0))
        self.proxy.intercept = lambda data: b"" if UPGRADE in data else None
        with mock.patch("standfast._transport.session.UPGRADE_SECONDS", 0.5):
            until("a retry", lambda: self.upgrades_after_request() > 1)
        self.proxy.intercept = lambda _: None
        socket = self.connect(self.busy)
        self.assertRaises(ResultTimeout, self.busy.start_plan(WAITING).result, 0.75)
        self.assertIs(self.connect(self.busy), socket)

    def test_an_idle_connection_is_closed_and_opened_again(self) -> None:
        self.configure(REOPEN_SECONDS=(0, 0))
        self.connect(self.busy)
        with mock.patch.object(client_socket, "IDLE_SECONDS", 0):
            until("the end of the connection", lambda: not socket_of(self.busy))
        self.connect(self.busy)
        self.assertEqual(self.proxy.count(UPGRADE), 2)

    def test_a_silent_connection_takes_no_further_requests(self) -> None:
        self.work(echo)
        socket, handle = self.connect(self.busy), self.client.start(echo, 1)
        self.proxy.intercept = lambda data: b"" if data[0] == 0x81 else None  # A text frame.
        self.assertRaises(ResultTimeout, self.busy.task(handle.id).result, 0.05)
        socket._heard_at = time.monotonic() - PATIENCE_SECONDS
        self.assertEqual(self.busy.task(handle.id).result(20), 1)

    def test_closing_the_client_ends_its_waits(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.proxy.url, self.server.token) as client:
                handle = await client.start_plan(WAITING)
                while not (socket := socket_of(client, asyncio.get_running_loop())):
                    await client.start_plan(WAITING)
                wait = asyncio.create_task(handle.result())
                while not socket._requests:
                    await handle.status()
            with self.assertRaisesRegex(StandfastError, "closed"):
                await wait
            self.assertEqual(len(asyncio.all_tasks()), 1)

        asyncio.run(main())

    def test_a_local_client_follows_a_restart(self) -> None:
        server = Server()
        self.addCleanup(server.close)
        server.start()
        run_worker(self, Worker.local(server.state), server.client, echo)
        self.connect(server.client)
        server.kill()
        server.start()
        self.assertEqual(server.client.start(echo, 1).result(PATIENCE_SECONDS), 1)

    def test_a_local_client_reads_the_endpoint_again_after_a_401(self) -> None:
        folder = self.server.state.with_name("other")
        folder.mkdir()

        def write_endpoint(url: str) -> None:
            (folder / "endpoint").write_text(json.dumps({"url": url, "token": self.server.token}))

        write_endpoint(self.server.url)
        with Client.local(folder) as client:
            socket = self.connect(client)
            write_endpoint(self.proxy.url)
            # A local server cannot revoke a token while it runs.
            with mock.patch.object(socket, "exchange", side_effect=ApiError(401, {})) as exchange:
                client.start_plan(WAITING)
        self.assertEqual((exchange.call_count, self.posts()), (1, 1))

    def test_a_connection_ends_quietly_with_its_loop_and_is_not_shared_with_a_fork(self) -> None:
        program = f"""
import asyncio, os, sys, standfast as s
from standfast._client import socket
from standfast._transport.loops import background_loop

socket.IDLE_SECONDS, plan = 3600, {WAITING!r}

def socket_of(client, loop):
    return getattr(client, '_operations', client)._connections._by_loop[loop][0].session._socket

async def connect():
    while await other.start_plan(plan) and not socket_of(other, asyncio.get_running_loop()):
        pass

client, other = s.Client(patience=0), s.AsyncClient(patience=0)
asyncio.run(connect())
asyncio.run(connect())
while client.start_plan(plan) and not (opened := socket_of(client, background_loop())):
    pass
if not (child := os.fork()):
    client.start_plan(plan)
    sys.exit(socket_of(client, background_loop()))
assert os.waitpid(child, 0)[1] == 0
sent = opened._last_id
client.start_plan(plan)
assert opened._last_id == sent + 1
"""
        env = os.environ | {"STANDFAST_URL": self.server.url, "STANDFAST_TOKEN": self.server.token}
        options = ["-W", "error::ResourceWarning", "-W", "ignore::DeprecationWarning"]
        command = [sys.executable, *options, "-c", program]
        ran = subprocess.run(command, env=env, capture_output=True, timeout=PATIENCE_SECONDS)
        self.assertEqual((ran.returncode, ran.stderr.decode()), (0, ""))
