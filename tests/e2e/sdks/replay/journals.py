"""Checks that open tasks which a released SDK recorded finish under this one, repeating nothing.

A fixture has the requests of the released worker. They are sent again through the worker protocol,
so that the real server holds the same open task, and then a current worker continues it.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from commands import HERE, SDKS, python_worker, typescript_worker
from server import Api, server

FIXTURES = HERE.parents[2] / "fixtures/journals"
PATIENCE_SECONDS = 600
WORKER = "released"

Case = dict[str, Any]


@contextlib.contextmanager
def worker(language: str, sdks: Path, folder: Path, environment: dict[str, str]) -> Iterator[None]:
    if language == "python":
        command = python_worker("python_cases", sdks)
    else:
        command = typescript_worker(HERE / "typescript_cases.ts", sdks, folder)
    environment = {**os.environ, **environment, "PYTHONDONTWRITEBYTECODE": "1"}
    with subprocess.Popen(command, cwd=folder, env=environment) as process:
        try:
            yield
        finally:
            process.kill()


def as_if_recent(call: Case) -> Case:
    """Restarts a native timeout, whose hint has its start. It would have expired since."""
    if call["step"].get("uses") != "timer" or "hint" not in call:
        return call
    return call | {"hint": re.sub(r"\b\d{13}\b", str(time.time_ns() // 10**6), call["hint"])}


class Restoration:
    """Acts as the released worker of one task. It makes each call just before that settles."""

    def __init__(self, api: Api, name: str, case: Case) -> None:
        self.api, self.name, self.case = api, name, case
        self.calls = {call["step"]["id"]: as_if_recent(call) for call in case["calls"]}
        self.length = 0

    async def restore(self) -> str:
        await self.api.request("/tasks", {"function": self.name, "input": {}})
        self.function = await self.claim(self.name)
        task: str = self.function["task"]
        for entry in self.case["entries"]:
            await self.settle(self.calls.pop(entry["step"]), entry)
            while len(settled := await self.api.journal(task)) == self.length:
                await asyncio.sleep(0.02)
            self.length += 1
            for field in ("step", "status", "fingerprint"):
                assert settled[-1][field] == entry[field], (self.name, settled[-1], entry)
        await self.sync(calls=list(self.calls.values()))
        await self.post(self.function, "hand-back")
        return task

    async def settle(self, call: Case, entry: Case) -> None:
        id, step = entry["step"], call["step"]
        completion = self.case["completions"].get(id)
        is_local = completion and step["uses"] != "task"
        response = await self.sync(calls=[call], start=[id] if is_local else [])
        if entry["status"] == "cancelled":
            await self.sync(cancel=[id])
        elif completion:
            claims = response["claims"] if is_local else [await self.claim("child")]
            await self.post(claims[0], "complete", **completion)
        elif step.get("uses") == "signal" and entry["status"] == "succeeded":
            signal = {"name": step["with"]["name"], "payload": entry["output"]}
            await self.api.request(f"/tasks/{self.function['task']}/signals", signal)

    async def claim(self, handler: str) -> Any:
        body = {"worker": WORKER, "queue": "default", "handlers": [handler], "wait_ms": 30_000}
        return await self.api.request("/claims", body)

    async def sync(self, **request: Any) -> Any:
        request |= {"from": self.length, "runtime": self.case.get("runtime", 1)}
        return await self.post(self.function, "sync", **request)

    async def post(self, claim: Case, action: str, **fields: Any) -> Any:
        body = {"worker": WORKER, "attempt": claim["attempt"], "epoch": claim["epoch"], **fields}
        return await self.api.request(f"/claims/{claim['task']}/{claim['step']}/{action}", body)


async def finish(language: str, sdks: Path, cases: dict[str, Case]) -> dict[str, Case]:
    """Restores the tasks, lets a worker finish them, and returns what happened to each."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "ledger").touch()
        async with asyncio.timeout(PATIENCE_SECONDS), server(folder, "--claim-length", "5m") as api:
            steps = {call["step"].get("uses") for it in cases.values() for call in it["calls"]}
            names = {*cases, "child", *steps} - {None, "signal", "task", "timer"}
            announcement = {"worker": WORKER, "queues": ["default"]}
            await api.request(
                "/workers",
                announcement
                | {"handlers": [{"name": it} for it in names]}
                | {"functions": {it: {} for it in [*cases, "child"]}},
            )
            tasks = {name: await Restoration(api, name, cases[name]).restore() for name in cases}
            with worker(language, sdks, folder, api.environment):
                return {name: await outcome(api, task, folder) for name, task in tasks.items()}


async def outcome(api: Api, task: str, folder: Path) -> Case:
    await api.request(f"/tasks/{task}/signals", {"name": "resume", "payload": "resumed"})
    while (result := await api.request(f"/tasks/{task}/result?wait_ms=30000"))[
        "status"
    ] == "pending":
        pass
    report = await api.request(f"/tasks/{task}/verify")
    assert report["ok"], report
    lines = [line.split() for line in (folder / "ledger").read_text("utf-8").splitlines()]
    return {
        "result": {field: result.get(field) for field in ("status", "output", "error")},
        "ran": sorted(step for owner, step in lines if owner == task),
        "calls": sorted(entry["step"] for entry in await api.journal(task)),
    }


def count_failures(language: str, fixture: Path) -> int:
    cases = json.loads(fixture.read_text("utf-8"))
    outcomes = asyncio.run(finish(language, SDKS, cases))
    failed = [name for name, case in cases.items() if outcomes[name] != case["outcome"]]
    for name in failed:
        print(f"{name}:\n  expected {cases[name]['outcome']}\n  got      {outcomes[name]}")
    print(f"{fixture.name}: {len(failed)} of {len(cases)} journals failed")
    return len(failed)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("language", choices=["python", "typescript"])
    language = parser.parse_args().language
    fixtures = sorted(FIXTURES.glob(f"{language}-*.json"))
    assert fixtures, f"{FIXTURES} has no journals for {language}"
    raise SystemExit(bool(sum(count_failures(language, it) for it in fixtures)))


if __name__ == "__main__":
    main()
