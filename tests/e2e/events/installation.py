"""APIs, schedulers and workers on a private Redis and a RabbitMQ prefix of their own."""

import json
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from broker import SHARED_URL, Bus, reserve_port

from harness import PATIENCE_SECONDS, until

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
BINARY = Path(os.environ.get("STANDFAST_TEST_BINARY", ROOT / "target/debug/standfast"))
QUEUES = ("intake", "mailbox", "overflow", "deferred", "rejected", "dead.steps", "steps.default")
EXCHANGES = ("dead", "control", "referrals", "results", "watchers", "updates", "events", "shop")


class Refused(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status} {text}")
        self.status = status


class Process:
    """A program that can be restarted on the same port."""

    def __init__(
        self, command: list[Any], environment: dict[str, str], log: Path, port: int
    ) -> None:
        self._command, self.environment, self.log, self.port = command, environment, log, port

    def start(self, **variables: str) -> None:
        self.crash_point = variables.get("STANDFAST_CRASH")
        with self.log.open("a") as log:
            self.child = subprocess.Popen(
                self._command,
                cwd=self.log.parent,
                env=self.environment | variables,
                stdout=log,
                stderr=log,
            )

    def stop(self, how: signal.Signals = signal.SIGKILL) -> int:
        self.child.send_signal(how)
        return self.child.wait(PATIENCE_SECONDS)

    def http(self, method: str, path: str, body: Any = None, headers: Any = None) -> str:
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_SECONDS)) as client:
            client.connect()
            # A server can respond to an oversized request without reading all of it.
            with suppress(BrokenPipeError, ConnectionResetError):
                client.request(method, path, body, headers or {})
            response = client.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise Refused(response.status, text)
        return text

    def is_ready(self) -> bool:
        with suppress(OSError, Refused):
            self.http("GET", "/readyz")
            return True
        return False

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.child.poll() is None, self.log.read_text()
            return self.is_ready()

        until(f"{self.log.stem} to be ready", is_ready)

    def metric(self, prefix: str) -> float:
        lines = self.http("GET", "/metrics").splitlines()
        return sum(float(it.split()[-1]) for it in lines if it.startswith(f"standfast_{prefix}"))


class Installation(ExitStack):
    """Ends its processes and deletes its queues on exit. Logs and data stay in `folder`."""

    def __init__(self, folder: Path, amqp: str = SHARED_URL, binary: Path = BINARY) -> None:
        super().__init__()
        self.folder, self.amqp, self.bus = folder, amqp, Bus(amqp)
        self._binary = binary.resolve()
        self.prefix = f"test-{uuid.uuid4().hex[:12]}"
        self.exchange = f"{self.prefix}.shop"
        #: The queues to delete at the end, without the prefix.
        self.queues = set(QUEUES)
        self.apis: list[Process] = []
        self.schedulers: list[Process] = []
        self.workers: list[Process] = []
        self._entries: list[Any] = []
        self.environment = {k: v for k, v in os.environ.items() if not k.startswith("STANDFAST_")}
        self.environment |= {
            "PYTHONPATH": str(ROOT / "shared/sdks/python/src"),
            "STANDFAST_AMQP": amqp,
            "STANDFAST_AMQP_PREFIX": self.prefix,
            "STANDFAST_BLOBS": (folder / "blobs").as_uri(),
            "STANDFAST_ACCEPT_RELAXED_DURABILITY": "true",  # Redis is never killed.
        }

    def start(self, *, apis: int = 1, schedulers: int = 2, app: Path = HERE / "worker.py") -> None:
        """Also starts one worker for each API."""
        self.prepare()
        self.environment["STANDFAST_REDIS"] = self._start_redis()
        self.create_admin()
        self.start_processes(apis=apis, schedulers=schedulers, app=app)

    def prepare(self) -> None:
        print(f"logs: {self.folder}")
        self.callback(self._remove_topology)
        self.bus.channel.exchange_declare(self.exchange, "topic", durable=True)
        self._ledger = self.enter_context((self.folder / "ledger").open("a+b"))

    def _start_redis(self) -> str:
        port = reserve_port()
        redis = self.spawn(
            "redis",
            ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--appendonly", "yes"],
        )
        until("Redis", lambda: "Ready to accept" in redis.log.read_text())
        return f"redis://127.0.0.1:{port}"

    def create_admin(self) -> None:
        self.token = self.environment["STANDFAST_TOKEN"] = self.create_token("user:ana")

    def start_processes(self, *, apis: int, schedulers: int, app: Path) -> None:
        self.apis = [self.spawn_server("api") for _ in range(apis)]
        self.schedulers = [self.spawn_server("scheduler") for _ in range(schedulers)]
        self.start_workers(app)

    def start_workers(self, app: Path) -> None:
        for server in self.apis + self.schedulers:
            server.wait_until_ready()
        for api in self.apis:
            self.environment["STANDFAST_URL"] = f"http://127.0.0.1:{api.port}"
            self.workers.append(self.spawn(f"worker-{api.port}", [sys.executable, app]))

        def are_online() -> bool:
            for worker in self.workers:
                assert worker.child.poll() is None, worker.log.read_text()
            return len(self.get("/workers")["workers"]) >= len(self.apis)

        until("the workers", are_online)

    def spawn(self, name: str, command: list[Any], port: int = 0, **variables: str) -> Process:
        process = Process(command, dict(self.environment), self.folder / f"{name}.log", port)
        process.start(**variables)
        self.callback(process.stop)
        return process

    def spawn_server(self, role: str, **variables: str) -> Process:
        port, option = reserve_port(), "--listen" if role == "api" else "--admin-addr"
        return self.spawn(
            f"{role}-{port}", [self._binary, role, option, f"127.0.0.1:{port}"], port, **variables
        )

    def run(self, *command: str | Path) -> str:
        return subprocess.check_output(
            command, cwd=self.folder, env=self.environment, text=True, timeout=PATIENCE_SECONDS
        ).strip()

    def cli(self, *arguments: str | Path) -> str:
        return self.run(self._binary, *arguments)

    def create_token(self, principal: str, role: str = "admin") -> str:
        return self.cli("token", "create", "--role", role, "--principal", principal)

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        token: str = "",
        api: Process | None = None,
    ) -> Any:
        headers = {
            "Authorization": f"Bearer {token or self.token}",
            "Content-Type": "application/json",
        }
        data = None if body is None else json.dumps(body).encode()
        return json.loads((api or self.apis[0]).http(method, f"/v1{path}", data, headers) or "null")

    def get(self, path: str, **query: Any) -> Any:
        return self.request("GET", f"{path}?{urlencode(query)}")

    def _pages(self, path: str, field: str, **query: Any) -> Iterator[Any]:
        while True:
            page = self.get(path, **query)
            yield from page[field]
            if not (cursor := page.get("next_cursor")):
                return
            query["cursor"] = cursor

    def tasks(self, **filters: str) -> list[Any]:
        return list(self._pages("/tasks", "tasks", **filters))

    def signals(self, status: str = "waiting") -> list[Any]:
        return list(self._pages("/signals", "messages", status=status))

    def started_by(self, trigger: str) -> list[Any]:
        return self.tasks(label=f"trigger={trigger}")

    def result(self, task: str) -> Any:
        def ended() -> Any:
            result = self.get(f"/tasks/{task}/result", wait_ms=1000)
            return result["status"] != "pending" and result

        result = until(f"the result of {task}", ended)
        assert result["status"] == "completed", result
        return result.get("output")

    def results(self, trigger: str, count: int = 1) -> list[Any]:
        """Waits for at least `count` tasks of a trigger. Returns all results, oldest first."""
        until(f"{count} tasks of {trigger}", lambda: len(self.started_by(trigger)) >= count)
        return [self.result(it["id"]) for it in reversed(self.started_by(trigger))]

    def history(self, key: str, count: int, **query: str) -> list[Any]:
        """Returns the state of a `chat` once it is idle after at least `count` messages."""

        def is_idle() -> bool:
            with suppress(Refused):
                view = self.get("/conversations/chat", key=key, **query)
                return view["status"] == "idle" and view["last_message"] >= count
            return False

        until(f"{count} turns of {key}", is_idle)
        return self.get("/conversations/chat/state", key=key, **query)["state"]

    def trigger(self, name: str, token: str = "", **fields: Any) -> Any:
        """Applies a trigger. By default, it receives the events that `publish(name, …)` sends."""
        if not {"queue", "webhook"} & fields.keys():
            fields = {"exchange": self.exchange, "routing_key": name, **fields}
            self.queues.add(f"trigger.{name}")
        return self.request("PUT", f"/triggers/{name}", fields, token=token)

    def declare_queue(self, name: str) -> str:
        """Declares another application's queue, and returns its full name."""
        queue = self.bus.channel.queue_declare(f"{self.prefix}-{name}", durable=True).method.queue
        self.callback(lambda: self.bus.channel.queue_delete(queue))
        return queue

    def publish(self, routing_key: str, body: Any, **properties: Any) -> None:
        self.bus.publish(self.exchange, routing_key, body, **properties)

    def signal(
        self, body: Any, *, token: str = "", bus: Bus | None = None, **properties: Any
    ) -> None:
        """Sends a signal over AMQP."""
        headers = {"standfast-token": token or self.token}
        (bus or self.bus).publish(self.prefix, "signal", body, headers=headers, **properties)

    def handled(self, outcome: str) -> float:
        """Counts the AMQP messages that the running schedulers have handled with an outcome."""
        metric = f'intake_messages_total{{outcome="{outcome}"'
        return sum(it.metric(metric) for it in self.schedulers)

    def rejection(self, text: str) -> str:
        """Waits for the line of `dead list` that contains a message's ID or reason."""

        def find() -> str | None:
            lines = self.cli("dead", "list").splitlines()
            return next((it for it in lines if text in it), None)

        return until(f"the rejection with {text}", find)

    def ledger(self, kind: str) -> list[Any]:
        """Returns the workers' records of one kind, in the order in which they were written."""
        *lines, partial = self._ledger.read().split(b"\n")
        self._ledger.seek(-len(partial), os.SEEK_CUR)
        self._entries += map(json.loads, lines)
        return [it for it in self._entries if it["kind"] == kind]

    def _remove_topology(self) -> None:
        with closing(self.bus):
            for queue in self.queues:
                self.bus.channel.queue_delete(f"{self.prefix}.{queue}")
            for exchange in (self.prefix, *(f"{self.prefix}.{it}" for it in EXCHANGES)):
                self.bus.channel.exchange_delete(exchange)
