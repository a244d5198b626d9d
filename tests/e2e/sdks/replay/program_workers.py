"""Builds the programs, and keeps replacing the workers that run them."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import TypeVar

from commands import SDKS, python_worker, typescript_worker
from grammar import Program
from oracle import Row
from python_source import python_source
from server import Api
from typescript_source import typescript_source

#: A lost worker costs an attempt, and must not exhaust the retries.
RETRY = {"max_attempts": 100, "backoff": "10ms", "factor": 1}
CLAIM_SECONDS = 3
#: After this much silence, a worker is killed even if few programs wait for that.
QUIET_SECONDS = 2

T = TypeVar("T")


def source(program: Program) -> str:
    return (typescript_source if program.dialect == "typescript" else python_source)(program)


def build(language: str, programs: Sequence[Program], folder: Path) -> list[str]:
    """Writes the programs to the folder, and returns the command of their worker."""
    for program in programs:
        suffix = "py" if language == "python" else "ts"
        (folder / f"program_{program.seed}.{suffix}").write_text(source(program), "utf-8")
    if language == "python":
        return python_worker("python_steps", SDKS)
    seeds = [program.seed for program in programs]
    lines = [f'import {{ main as p{seed} }} from "./program_{seed}.ts";' for seed in seeds]
    table = ", ".join(f"{seed}: p{seed}" for seed in seeds)
    lines += ['import { serve } from "steps";', f"await serve({{ {table} }});"]
    (folder / "worker.ts").write_text("\n".join(lines), "utf-8")
    return typescript_worker(folder / "worker.ts", SDKS, folder)


class Ledger:
    """The file to which all workers append, a line for each observation and each run of a step."""

    def __init__(self, folder: Path) -> None:
        (folder / "ledger").touch()
        self._path, self._offset = folder / "ledger", 0
        self.rows: dict[str, list[Row]] = defaultdict(list)
        self._grown: dict[str, asyncio.Event] = defaultdict(asyncio.Event)
        self.grown_at = time.monotonic()

    def read(self) -> None:
        with self._path.open("rb") as file:
            file.seek(self._offset)
            lines = file.read().split(b"\n")[:-1]
        for line in lines:
            self._offset += len(line) + 1
            row = json.loads(line)
            self.rows[row["run"]].append(row)
            self._grown.pop(row["run"], asyncio.Event()).set()
            self.grown_at = time.monotonic()

    async def until(self, run: str, condition: Callable[[list[Row]], T]) -> T:
        while not (found := condition(self.rows[run])):
            await self._grown[run].wait()
        return found


class Workers:
    """Each process has its own hash seed and cache size, and ends itself at a random boundary."""

    def __init__(self, command: list[str], folder: Path, api: Api, without: list[str]) -> None:
        self.ledger = Ledger(folder)
        #: The tasks of the programs that are running.
        self.tasks: set[str] = set()
        self._api = api
        self.restarts = 0
        self._ended: dict[int, asyncio.Event] = {}
        self._awaited: list[int] = []
        self._command, self._folder, self._without = command, folder, without
        self._environment = {**os.environ, **api.environment}
        # Workers start often, so they share compiled modules.
        self._environment["PYTHONPYCACHEPREFIX"] = str(folder / "compiled")
        self._environment.pop("PYTHONDONTWRITEBYTECODE", None)

    async def keep_running(self, random: Random, width: int) -> None:
        """`width` is the number of programs that run at once."""
        while True:
            settings = {
                "boundary": random.randint(1, 20 + 4 * width),
                "delay_ms": random.choice([0, random.randint(1, 40)]),
                "signal": random.choice([signal.SIGKILL] * 4 + [signal.SIGTERM]),
                "cache": random.choice([0, 3, 1000, 1000]),
                "concurrency": 8 + 2 * width,
                "retry": RETRY,
                "without": self._without,
            }
            hash_seed = str(random.randrange(1, 1 << 32))
            environment = {"PROGRAM_SETTINGS": json.dumps(settings), "PYTHONHASHSEED": hash_seed}
            async with asyncio.TaskGroup() as group:
                group.create_task(self._run(environment))
                group.create_task(self._fail_lost_attempts())
            self.restarts += 1

    async def _fail_lost_attempts(self) -> None:
        """Saves waiting for claims to expire, which a busy server postpones for a long time."""
        running = [it for task in list(self.tasks) for it in await self._running_steps(task)]
        workers = (await self._api.request("/workers"))["workers"]
        pids = {pid for pid, ended in self._ended.items() if not ended.is_set()}
        alive = {it["worker"] for it in workers if it.get("pid") in pids}
        outcome = {"status": "failed", "class": "retryable", "message": "the worker was killed"}
        for task, step in running:
            if step["worker"] not in alive:
                path = f"/claims/{task}/{step['id']}/complete"
                body = {"worker": step["worker"], "attempt": step["attempt"], "outcome": outcome}
                for epoch in (1, 2):  # A cancellation raises it.
                    if await self._api.request(path, body | {"epoch": epoch}, tolerate=409):
                        break

    async def _running_steps(self, task: str) -> list[tuple[str, Row]]:
        found = []
        for step in await self._api.steps(task):
            if step["state"] == "running" and "worker" in step:
                found.append((task, step))
            elif step.get("children", {}).get("open"):
                page = await self._api.request(f"/tasks/{task}/steps/{step['id']}/children")
                for child in page["children"]:
                    found += await self._running_steps(child["id"])
        return found

    async def _run(self, environment: dict[str, str]) -> None:
        log = self._folder / "workers.log"
        with log.open("a") as output:
            process = subprocess.Popen(
                self._command,
                cwd=self._folder,
                env=self._environment | environment,
                stdout=output,
                stderr=output,
            )
        self._ended[process.pid] = asyncio.Event()
        try:
            while process.poll() is None and not self._is_due(process.pid):
                await asyncio.sleep(0.03)
        finally:
            process.kill()
            process.wait()
            self._ended[process.pid].set()
        if process.returncode not in (0, -signal.SIGKILL):
            tail = log.read_text("utf-8")[-4000:]
            raise RuntimeError(f"a worker exited with {process.returncode}:\n{tail}")

    def _is_due(self, pid: int) -> bool:
        """Killing a worker whenever one program waits for that would starve the others."""
        self.ledger.read()
        is_quiet = time.monotonic() - self.ledger.grown_at > QUIET_SECONDS
        return pid in self._awaited and (is_quiet or 2 * len(self._awaited) >= len(self.tasks))

    async def outlive(self, pid: int) -> None:
        """Waits until a worker has ended."""
        self._awaited.append(pid)
        try:
            await self._ended[pid].wait()
        finally:
            self._awaited.remove(pid)
