"""The publisher against real services: an API and a scheduler with a private Redis, and
private queues in the RabbitMQ that STANDFAST_TEST_AMQP names."""

from __future__ import annotations

import importlib
import os
import socket
import subprocess
import sys
import tempfile
import unittest
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from typing import Any
from unittest import mock
from urllib.parse import urlsplit

import pika

from harness import PATIENCE_SECONDS, PROGRAM, Proxy, run_worker, until
from standfast import (
    ApiError,
    App,
    Client,
    Permanent,
    ResultTimeout,
    StandfastError,
    TaskBlocked,
    TaskCancelled,
    Unreachable,
    Worker,
    acting_for,
    continue_as_new,
    wait_for_signal,
)
from standfast.amqp import AmqpPublisher

AMQP = os.environ.get("STANDFAST_TEST_AMQP", "amqp://guest:guest@127.0.0.1:5672/%2f")
DURABLE = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


class Services:
    """An installation, until it is closed."""

    def __init__(self) -> None:
        self.folder = tempfile.TemporaryDirectory()
        self.prefix = f"test-{uuid.uuid4().hex[:12]}"
        self.processes: list[subprocess.Popen[str]] = []
        redis, api = free_port(), free_port()
        self.url = f"http://127.0.0.1:{api}"
        self.environment = {
            "PATH": os.environ["PATH"],
            "STANDFAST_REDIS": f"redis://127.0.0.1:{redis}",
            "STANDFAST_REDIS_PREFIX": self.prefix,
            "STANDFAST_AMQP": AMQP,
            "STANDFAST_AMQP_PREFIX": self.prefix,
            "STANDFAST_BLOBS": f"{self.folder.name}/blobs",
            "STANDFAST_LISTEN": f"127.0.0.1:{api}",
        }
        self.start("redis-server", "--port", str(redis), "--bind", "127.0.0.1", *DURABLE)
        self.token = until("a first token", lambda: self.make_token("admin", "operator"))
        self.start(PROGRAM, "api")
        self.start(PROGRAM, "scheduler")
        until("the api to be ready", self.is_ready)

    def start(self, *command: str) -> None:
        with open(f"{self.folder.name}/log", "a") as log:
            options: dict[str, Any] = {"cwd": self.folder.name, "env": self.environment}
            process = subprocess.Popen(command, stdout=log, stderr=log, text=True, **options)
        self.processes.append(process)

    def make_token(self, role: str, name: str) -> str | None:
        """Returns a token, or `None` while the store is unavailable."""
        command = [PROGRAM, "token", "create", "--role", role, "--principal", name]
        made = subprocess.run(command, env=self.environment, capture_output=True, text=True)
        return made.stdout.strip() or None

    def is_ready(self) -> bool | None:
        try:
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with direct.open(f"{self.url}/readyz"):
                return True
        except OSError:
            return None

    def close(self) -> None:
        for process in reversed(self.processes):
            process.terminate()
            process.wait(30)
        with pika.BlockingConnection(pika.URLParameters(AMQP)) as connection:
            channel = connection.channel()
            for queue in (
                "intake",
                "mailbox",
                "overflow",
                "rejected",
                "dead.steps",
                "steps.default",
            ):
                channel.queue_delete(f"{self.prefix}.{queue}")
            for exchange in ("", ".dead", ".control", ".events", ".referrals", ".results"):
                channel.exchange_delete(f"{self.prefix}{exchange}")
        self.folder.cleanup()


def waiting(kind: str) -> dict[str, Any]:
    """A task that waits for a signal."""
    return {"kind": kind, "steps": [{"id": "paid", "uses": "signal", "with": {"name": "paid"}}]}


class Amqp(unittest.TestCase):
    services: Services
    client: Client
    publisher: AmqpPublisher

    @classmethod
    def setUpClass(cls) -> None:
        cls.services = Services()
        cls.addClassCleanup(cls.services.close)
        cls.client = Client(cls.services.url, cls.services.token)
        cls.addClassCleanup(cls.client.close)
        cls.publisher = cls.connect()
        cls.addClassCleanup(cls.publisher.close)
        until("a scheduler to take messages", cls.submit_first)

    @classmethod
    def submit_first(cls) -> dict[str, Any] | None:
        try:
            return cls.publisher.submit(waiting("first"))
        except StandfastError:
            return None

    @classmethod
    def connect(cls, url: str = AMQP, **more: Any) -> AmqpPublisher:
        return AmqpPublisher(url, exchange=cls.services.prefix, **more)

    def test_a_task_is_submitted_signaled_and_stopped(self) -> None:
        task = self.publisher.submit(waiting("order"), key="order-1")
        self.assertTrue(task["created"])
        again = self.publisher.submit(waiting("order"), key="order-1")
        self.assertEqual((again["id"], again["created"]), (task["id"], False))
        taken = self.publisher.signal("paid", task["id"], payload={"cents": 5})
        self.assertEqual(taken["tasks"], [task["id"]])
        self.assertEqual(self.client.wait(task["id"])["state"], "completed")
        self.assertEqual(self.client.step(task["id"], "paid")["output"], {"cents": 5})

        task = self.publisher.submit(waiting("order"))
        self.publisher.stop(task["id"], reason="enough")
        self.assertEqual(self.client.wait(task["id"])["state"], "cancelled")

    def test_a_retried_step_keeps_and_starts_once(self) -> None:
        app = App(self.services.url, self.services.token)
        self.addCleanup(app.client.close)
        replies: list[Any] = []

        @app.task
        async def basket() -> list[str]:
            return [await wait_for_signal("item") for _ in range(3)]

        @app.step(retry={"backoff": "1ms"})
        def fill() -> None:
            self.publisher.signal("item", key="7", payload="tea", keep=60)
            replies.append(self.publisher.signal("item", key="7", payload="milk", start="basket"))
            if len(replies) == 1:
                raise OSError

        shop = app.task(name="shop")(lambda: fill())
        run_worker(self, app.worker(), self.client)
        shop.start().result(PATIENCE_SECONDS)
        self.publisher.signal("item", key="7", payload="jam", keep="1m", wait=False)
        items = self.client.task(replies[0]["tasks"][0]).result(PATIENCE_SECONDS)
        self.assertEqual(items, ["tea", "milk", "jam"])

    def test_rejections_are_raised(self) -> None:
        with self.assertRaises(ApiError) as refused:
            self.publisher.submit({"kind": "bad", "steps": [{"id": "n"}]})
        self.assertEqual(refused.exception.type, "invalid_plan")
        self.assertEqual(refused.exception.errors[0]["pointer"], "/steps/0/uses")
        with self.connect(token="sf_unknown") as stranger:
            with self.assertRaises(ApiError) as refused:
                stranger.submit(waiting("bad"))
        self.assertEqual(refused.exception.type, "unauthorized")
        self.assertIn("STANDFAST_TOKEN", str(refused.exception))

    def test_an_unroutable_message_is_an_error(self) -> None:
        for name, why in (("dead", "no scheduler"), ("none", "no exchange")):
            with AmqpPublisher(AMQP, exchange=f"{self.services.prefix}.{name}") as publisher:
                with self.assertRaisesRegex(StandfastError, why):
                    publisher.submit(waiting("bad"))
        with socket.socket() as silent:
            silent.bind(("127.0.0.1", 0))
            url = f"amqp://127.0.0.1:{silent.getsockname()[1]}"
            with self.connect(url, patience=0) as publisher, self.assertRaises(Unreachable):
                publisher.submit(waiting("bad"))

    def test_a_token_identifies_the_submitter(self) -> None:
        token = self.services.make_token("publisher", "ana")
        with self.connect(token=token) as ana:
            task = ana.submit(waiting("token"))
        self.assertEqual(self.client.get(task["id"])["owner"], "user:ana")

    def test_a_handle_keeps_its_tenant(self) -> None:
        with self.connect(token=self.services.token) as shop:
            with acting_for(tenant="acme", user=17):
                handle = shop.start_plan(waiting("tenant"))
            with acting_for(tenant="globex"):
                self.assertRaises(ApiError, shop.stop, handle.id)
                handle.signal("paid")
            handle.result(PATIENCE_SECONDS)
        self.assertEqual(self.client.get(handle.id)["tenant"], "acme")

    def test_a_token_without_reveal_gets_errors_instead_of_masks(self) -> None:
        app = App(self.services.url, self.services.token)

        @app.task(sensitive=True)
        async def keep(card: str, again: bool = True) -> str:
            return await continue_as_new(card, False) if again else card

        run_worker(self, app.worker(), self.client)
        with Client(self.services.url, self.services.make_token("publisher", "plain")) as plain:
            handle = plain.start_function("keep", {"card": "4242-9999"})
            last = plain.wait(handle.id)["id"]
            self.assertRaisesRegex(ApiError, "reveal", handle.result, PATIENCE_SECONDS)
            self.assertRaisesRegex(ApiError, "reveal", plain.journal, last)
            self.assertEqual((handle.holds(), handle.effects()), ([], []))
            self.assertEqual([it.get("task") for it in handle.stream()], [last])

    def test_a_call_that_does_not_wait_returns_with_the_confirm(self) -> None:
        sent = self.publisher.submit(waiting("quick"), wait=False)
        listed = until("the task", lambda: next(self.client.list(kind="quick"), None))
        again = self.publisher.submit(waiting("quick"), key=sent["message_id"])
        self.assertEqual((again["id"], again["created"]), (listed["id"], False))

    def test_a_data_source_is_announced(self) -> None:
        announced = self.publisher.announce_source("prices", "v2")
        self.assertEqual((announced["name"], announced["version"]), ("prices", "v2"))

    def test_threads_share_a_publisher(self) -> None:
        with ThreadPoolExecutor(8) as pool:
            tasks = list(pool.map(self.publisher.submit, [waiting("many")] * 40))
        self.assertEqual(len({task["id"] for task in tasks}), 40)

    def test_a_reply_that_is_lost_with_its_connection_is_asked_for_again(self) -> None:
        proxy = Proxy(self, AMQP)
        proxy.break_at = b'"submitted"'
        with self.connect(proxy.url) as publisher:
            task = publisher.submit(waiting("lost"))
            self.assertFalse(task["created"])
        self.assertEqual([found["id"] for found in self.client.list(kind="lost")], [task["id"]])

    def test_the_result_of_a_chain_is_that_of_its_last_generation(self) -> None:
        app = App(self.services.url, self.services.token)
        self.addCleanup(app.client.close)

        @app.task
        async def count(number: int) -> int:
            if number < 4:
                await continue_as_new(number + 1)
            return number

        run_worker(self, app.worker(), self.client)
        handle = self.publisher.start_function("count", {"number": 1}, result_type=int)
        self.assertEqual(handle.result(PATIENCE_SECONDS), 4)

    def test_a_handle_follows_a_task_that_is_unblocked(self) -> None:
        def second(_: Any, attempt: Any) -> str:
            if attempt.number == 1:
                raise Permanent("not yet")
            return "done"

        run_worker(self, Worker(self.services.url, self.services.token), self.client, second)
        handle = self.publisher.start(second)
        self.assertRaises(TaskBlocked, handle.result, PATIENCE_SECONDS)
        self.client.task(handle.id).pause("to keep it pending")
        self.client.answer(handle.id, "retry", "main")
        self.assertRaises(ResultTimeout, handle.result, 0)
        self.assertIn("paused", [hold["reason"] for hold in self.client.get(handle.id)["holds"]])
        self.client.task(handle.id).resume()
        self.assertEqual([handle.result(PATIENCE_SECONDS), handle.result(0)], ["done", "done"])

    def test_results_and_errors_arrive_through_the_broker(self) -> None:
        def halve(amount: Decimal) -> Decimal:
            if not amount:
                raise Permanent("nothing to halve")
            return amount / 2

        def pad(size: int) -> str:
            return "x" * size

        run_worker(self, Worker(self.services.url, self.services.token), self.client, halve, pad)
        for created in (True, False):
            handle = self.publisher.start(halve, Decimal("2.20"), key="müller-1")
            self.assertEqual(handle.created, created)
            self.assertEqual(handle.result(PATIENCE_SECONDS), Decimal("1.10"))
        with self.assertRaisesRegex(TaskBlocked, "nothing to halve"):
            self.publisher.start(halve, 0).result(PATIENCE_SECONDS)
        with self.assertRaises(ApiError) as large:
            self.publisher.start(pad, 300_000).result(PATIENCE_SECONDS)
        self.assertEqual(large.exception.type, "too_large")
        handle = self.publisher.start_plan(waiting("cancelled"))
        self.assertRaises(ResultTimeout, handle.result, 0)
        handle.cancel()
        self.assertRaises(TaskCancelled, handle.result, PATIENCE_SECONDS)

    def test_a_result_survives_a_lost_connection(self) -> None:
        proxy = Proxy(self, AMQP)
        with self.connect(proxy.url) as publisher:
            handle = publisher.start_plan(waiting("redelivered"))
            proxy.break_at = b'"result":'
            handle.signal("paid", Decimal("1.10"))
            self.assertEqual(handle.result(PATIENCE_SECONDS), "1.10")
        self.assertIsNone(proxy.break_at)

    def test_a_silent_broker_is_retried(self) -> None:
        proxy = Proxy(self, AMQP)
        silences = [b""]
        proxy.intercept = lambda _: silences.pop() if silences else None
        with self.connect(f"{proxy.url}?stack_timeout=1") as publisher:
            self.assertTrue(publisher.submit(waiting("silent"))["created"])

    def test_an_unknown_vhost_is_not_retried(self) -> None:
        proxy = Proxy(self, AMQP)
        url = urlsplit(proxy.url)._replace(path=f"/{self.services.prefix}").geturl()
        with self.connect(url, patience=10) as publisher:
            with self.assertRaisesRegex(StandfastError, "vhost"):
                publisher.submit(waiting("bad"))
        self.assertEqual(proxy.count(b"AMQP\0"), 1)

    def test_without_pika_the_error_says_what_to_install(self) -> None:
        with mock.patch.dict(sys.modules, {"pika": None}):
            del sys.modules["standfast.amqp"]
            with self.assertRaisesRegex(ImportError, 'pip install "pika'):
                importlib.import_module("standfast.amqp")


if __name__ == "__main__":
    unittest.main()
