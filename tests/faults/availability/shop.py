"""An installation that runs `shop_worker.py`, as its clients and its operator see it."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any

from broker import reserve_port
from installation import ROOT, Installation, Refused
from topologies import POLL_SECONDS, Topology, eventually

from harness import PATIENCE_SECONDS

IS_LONG = bool(os.environ.get("STANDFAST_TEST_LONG"))
WORKER = Path(__file__).resolve().with_name("shop_worker.py")
long_only = unittest.skipUnless(IS_LONG, "needs STANDFAST_TEST_LONG=1")


def runbook(heading: str) -> list[str]:
    """Returns the shell blocks of a section of the guide."""
    page = (ROOT / "docs/guides/runbooks.md").read_text()
    section = page.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def plan(function: str, order: str, **arguments: Any) -> dict[str, Any]:
    return {
        "function": function,
        "input": {"order": order, **arguments},
        "idempotency_key": order,
        "labels": {"order": order},
        "wait_for_handlers": True,
    }


class Shop(Installation):
    def open(self, redis: Topology) -> None:
        self.environment |= redis.variables
        self.create_admin()
        self.start_processes(apis=2 if IS_LONG else 1, schedulers=2 if IS_LONG else 1, app=WORKER)

    def open_embedded(self) -> Path:
        """Starts `standfast dev`, and returns its data directory."""
        data, port = self.folder / "data", reserve_port()
        for name in ("AMQP", "AMQP_PREFIX", "BLOBS"):
            del self.environment[f"STANDFAST_{name}"]
        self.environment["STANDFAST_DATA"] = str(data)
        self.create_admin()
        command = [self._binary, "dev", "--listen", f"127.0.0.1:{port}"]
        self.apis = [self.spawn("dev", command, port)]
        self.start_workers(WORKER)
        return data

    def create_admin(self) -> None:
        super().create_admin()
        # A step never runs as the principal that approved it.
        self._worker_token = self.create_token("worker:shop", "worker")

    def start_workers(self, app: Path) -> None:
        self.environment["STANDFAST_TOKEN"] = self._worker_token
        super().start_workers(app)
        self.environment["STANDFAST_TOKEN"] = self.token

    @contextmanager
    def stopped(self) -> Iterator[None]:
        servers = self.apis + self.schedulers
        for worker in self.workers:
            worker.stop()
        for server in servers:
            server.stop(signal.SIGTERM)
        yield
        for server in servers:
            server.start()
        for server in servers:
            server.wait_until_ready()
        for worker in self.workers:
            worker.start()

    def try_shell(self, script: str, **variables: str) -> subprocess.CompletedProcess[str]:
        alias = f'standfast() {{ {shlex.quote(str(self._binary))} "$@"; }}\n'
        return subprocess.run(
            ["timeout", str(2 * PATIENCE_SECONDS), "bash", "-euc", alias + script],
            cwd=self.folder,
            env=self.environment | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )

    def shell(self, script: str, **variables: str) -> str:
        result = self.try_shell(script, **variables)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout.strip()

    def failure(self, script: str) -> str:
        """Returns the output of a command that must exit with 1."""
        result = self.try_shell(script)
        assert result.returncode == 1, result
        return result.stdout + result.stderr

    def acknowledged(self, script: str, already_done: str = "") -> str:
        """Repeats a command until it succeeds, or a retry fails with `already_done`."""
        end = time.monotonic() + PATIENCE_SECONDS
        is_retry = False
        while (result := self.try_shell(script)).returncode:
            if is_retry and already_done and already_done in result.stderr:
                break
            is_retry = True
            assert time.monotonic() < end, result
            time.sleep(1)
        return result.stdout.strip()

    def request(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Repeats a request while the response is 503, and never after an acknowledgement."""
        end = time.monotonic() + PATIENCE_SECONDS
        while True:
            api = self.apis[time.monotonic_ns() // 1000 % len(self.apis)]
            try:
                return super().request(method, path, body, **{"api": api, **options})
            except Refused as refusal:
                if refusal.status != 503 or time.monotonic() > end:
                    raise
            time.sleep(POLL_SECONDS)

    def submit(self, function: str, order: str, **arguments: Any) -> str:
        return str(self.request("POST", "/tasks", plan(function, order, **arguments))["id"])

    def release(self, task: str, order: str) -> None:
        """Lets a `delivery` pay."""
        self.request("POST", f"/tasks/{task}/signals", {"name": "go", "key": order, "id": order})

    def cancel(self, task: str) -> None:
        self.request("POST", f"/tasks/{task}/stop", {"mode": "halt"})

    def managing_tokens(self) -> AbstractContextManager[None]:
        """`standfast token` cannot open a data directory that is in use."""
        return self.stopped() if "STANDFAST_DATA" in self.environment else nullcontext()

    def issue_token(self, name: str) -> str:
        return self.acknowledged(f"standfast token create --role publisher --principal user:{name}")

    def revoke_tokens(self, name: str) -> None:
        """A creation that was not acknowledged can have left a second token."""
        tokens = json.loads(self.acknowledged("standfast token list --json"))["tokens"]
        ids = [it["id"] for it in tokens if it["principal"] == f"user:{name}"]
        assert ids, f"the token of {name} is lost"
        for token in ids:
            self.acknowledged(f"standfast token revoke {token}", f"`{token}` not found")

    def rejects(self, token: str) -> bool:
        try:
            self.request("GET", "/session", token=token)
        except Refused as refusal:
            return refusal.status == 401
        return False

    def payments(self) -> dict[str, Any]:
        """Returns the ledger by order. Fails if any order was paid twice."""
        entries = self.ledger("payment")
        counts = Counter(it["order"] for it in entries)
        repeated = [it for it in entries if counts[it["order"]] > 1]
        assert not repeated, f"repeated payments: {repeated}"
        return {it["order"]: it for it in entries}

    def wait_for(self, task: str, *expected: str) -> str:
        """Waits for one of these states or hold reasons, and returns it."""

        def reached() -> str | None:
            view = self.get(f"/tasks/{task}")
            current = {view["state"], *(it["reason"] for it in view.get("holds", []))}
            return next((it for it in expected if it in current), None)

        try:
            return eventually(f"{task} to reach {expected}", reached)
        except AssertionError as error:
            self.payments()
            report = self.try_shell(f"standfast explain {task}; standfast events {task}")
            raise AssertionError(f"{error}\n{report.stdout}{report.stderr}") from None

    def resolve(self, task: str, order: str) -> None:
        """Answers for an uncertain payment, as an operator who reads the ledger would."""
        payment = self.payments().get(order)
        answer = {"answer": "not_happened"}
        if payment:
            answer = {"answer": "happened", "receipt": payment["receipt"]}
        holds = self.get(f"/tasks/{task}")["holds"]
        (step,) = (it["step"] for it in holds if it["reason"] == "uncertain_effect")

        def is_accepted() -> bool:
            try:
                self.request("POST", f"/tasks/{task}/steps/{step}/answers", answer)
            except Refused as refusal:
                assert "may still be in flight" in str(refusal), refusal
                return False
            return True

        eventually(f"the answer for {task}", is_accepted)

    def assert_paid(self, task: str, order: str) -> None:
        self.wait_for(task, "completed")
        assert self.result(task) == self.payments()[order]["receipt"], order

    def assert_cancelled(self, task: str, order: str) -> None:
        try:
            self.release(task, order)
        except Refused as refusal:
            assert refusal.status == 409, refusal
        assert self.wait_for(task, "cancelled", "completed") == "cancelled", f"{order} was revived"
        assert order not in self.payments(), f"{order} was cancelled and paid"

    def assert_intact(self) -> None:
        for task in self.tasks():
            report = self.get(f"/tasks/{task['id']}/verify")
            assert report["ok"], report
        for process in self.apis + self.schedulers + self.workers:
            assert process.child.poll() is None, process.log.read_text()
        self.payments()

    def assert_not_recovering(self) -> None:
        recovery = self.get("/recovery")
        assert not recovery["active"], str(recovery)[:1000]

    def wait_for_recovery_mode(self) -> None:
        eventually("recovery mode", lambda: self.get("/recovery")["active"])

    def wait_for_gauge(self, name: str, value: int) -> None:
        """Checks the schedulers, whose metrics need no token."""
        line = re.compile(rf"^standfast_{name} {value}(\.0)?$", re.MULTILINE)
        eventually(
            f"{name} to be {value}",
            lambda: all(line.search(it.http("GET", "/metrics")) for it in self.schedulers),
        )


@contextmanager
def new_shop() -> Iterator[Shop]:
    """Keeps the logs and the data only after a failure."""
    folder = Path(tempfile.mkdtemp(prefix="standfast-availability-"))
    with Shop(folder) as shop:
        del shop.environment["STANDFAST_ACCEPT_RELAXED_DURABILITY"]
        shop.environment["STANDFAST_CLAIM_LENGTH"] = "10s"
        shop.prepare()
        yield shop
    shutil.rmtree(folder)
