#!/usr/bin/env python3
"""Measures how the server's CPU time grows with the number of steps in a task.

Runs on Linux and needs the Python SDK. docs/PERFORMANCE.md describes the method.
"""

import argparse
import json
import multiprocessing
import os
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from peers.servers import STARTUP_SECONDS, free_port

from standfast import Attempt, Worker

# An operation is repeated until it has used this much, since the kernel counts in steps of 10 ms.
SAMPLE_SECONDS = 0.5
RATIO_MAX = 15


def run_worker(url: str, token: str, finished: Any) -> None:
    worker = Worker(url, token)

    @worker.handler
    async def turn(left: int, attempt: Attempt) -> None:
        if left > 0:
            attempt.add_step({"id": f"turn-{left}", "uses": "turn", "args": left - 1})

    @worker.handler
    async def finish(_input: Any) -> None:
        finished.release()

    worker.run()


def plan(shape: str, size: int) -> dict[str, Any]:
    """Returns a chain that ends by waiting for a signal, so that the task stays open."""
    turns = size - 2
    added = turns - 1 if shape == "added" else 0
    steps: list[dict[str, Any]] = [{"id": "s0", "uses": "turn", "args": added}]
    for n in range(1, turns - added):
        steps.append({"id": f"s{n}", "uses": "turn", "needs": [f"s{n - 1}"], "args": 0})
    steps.append({"id": "finish", "uses": "finish", "needs": [steps[-1]["id"]]})
    steps.append({"id": "wait", "uses": "signal", "needs": ["finish"], "with": {"name": "never"}})
    return {"kind": shape, "wait_for_handlers": True, "steps": steps}


class Server(ExitStack):
    """`standfast dev` in a temporary folder, with one Python worker."""

    def __init__(self, binary: Path, work: Callable[[str, str, Any], None] = run_worker) -> None:
        super().__init__()
        folder = self.enter_context(tempfile.TemporaryDirectory())
        env = {k: v for k, v in os.environ.items() if not k.startswith("STANDFAST_")}
        create = [binary, "token", "create", "--role=admin", "--principal=user:bench"]
        self._token = subprocess.check_output(create, cwd=folder, env=env, text=True).strip()
        address = f"127.0.0.1:{free_port()}"
        self._url = f"http://{address}"
        dev = [binary, "dev", "--listen", address]
        self._process = self.enter_context(
            subprocess.Popen(dev, cwd=folder, env=env, stdout=subprocess.DEVNULL)
        )
        self.callback(self._process.kill)
        for _ in range(STARTUP_SECONDS * 10):
            with suppress(OSError):
                self.request("")
                break
            time.sleep(0.1)
        self._finished = multiprocessing.Semaphore(0)
        arguments = (self._url, self._token, self._finished)
        worker = multiprocessing.Process(target=work, args=arguments)
        worker.start()
        self.callback(worker.kill)

    def request(self, path: str, body: Any = None) -> Any:
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self._url}/v1/tasks{path}", data, headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return json.load(response)

    def run(self, path: str, body: Any) -> str:
        """Creates a task and waits until its chain has run."""
        task: str = self.request(path, body)["id"]
        self.wait()
        return task

    def wait(self) -> None:
        """Waits until the worker releases its semaphore."""
        self._finished.acquire()

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def cost(self, operation: Callable[[], object]) -> float:
        start, calls = self.cpu_seconds(), 0
        while (spent := self.cpu_seconds() - start) < SAMPLE_SECONDS:
            operation()
            calls += 1
        return spent / calls


def measure(binary: Path, shape: str, size: int) -> dict[str, float]:
    with Server(binary) as server:
        tasks: list[str] = []
        run = server.cost(lambda: tasks.append(server.run("", plan(shape, size))))
        task = f"/{tasks[0]}"
        last = "turn-1" if shape == "added" else f"s{size - 3}"
        if not server.request(f"{task}/verify")["ok"]:
            raise SystemExit(f"the {shape} task of {size} steps does not verify")
        return {
            "run": run,
            "preview": server.cost(lambda: server.request(f"{task}/rewind?to=s0")),
            "explain": server.cost(lambda: server.request(f"{task}/explain")),
            "verify": server.cost(lambda: server.request(f"{task}/verify")),
            "fork": server.cost(lambda: server.run(f"{task}/forks", {"from": last})),
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=Path("target/release/standfast"))
    parser.add_argument("--steps", type=int, default=10_000, help="size of the larger task")
    options = parser.parse_args()
    ratios = []
    for shape in ["added", "planned"]:
        sizes = [options.steps // 10, options.steps]
        small, large = (measure(options.binary.resolve(), shape, size) for size in sizes)
        for name, seconds in large.items():
            ratio = seconds / small[name]
            print(f"{shape:8} {name:8} {small[name]:7.3f} s {seconds:7.3f} s {ratio:5.1f}x")
            ratios.append(ratio)
    if max(ratios) > RATIO_MAX:
        raise SystemExit(f"ten times the steps cost more than {RATIO_MAX} times as much")


if __name__ == "__main__":
    main()
