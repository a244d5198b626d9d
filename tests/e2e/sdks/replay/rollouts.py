"""Rolls changed code out, back and out again, while tasks wait, new ones arrive and workers die.

By default, all changes go into one release. With STANDFAST_TEST_LONG, each has its own run of 200
tasks.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from commands import HERE, SDKS, python_worker, typescript_worker
from server import BUILT, Api, server

CHANGES = ["patched", "field", "prompt", "inserted", "renamed"]
BREAKING = ["inserted", "renamed"]
PATIENCE_SECONDS = 180
#: Attempts count from a function's last result, and each of the 11 kills can cost a waiting one.
RETRY = {"max_attempts": 12, "factor": 1}
#: The points at which a task waits. The others are signals.
APPROVAL, END = 2, 4


@dataclass
class Task:
    id: str
    change: str
    order: int
    point: int = 0


async def until(what: str, poll: Callable[[], Awaitable[Any]], expected: Any = True) -> None:
    end = time.monotonic() + PATIENCE_SECONDS
    while (found := await poll()) != expected:
        if time.monotonic() > end:
            raise AssertionError(f"{what}: expected {expected}, found {found}")
        await asyncio.sleep(0.25)


class Build:
    def __init__(
        self, name: str, command: list[str], changes: list[str], folder: Path, api: Api
    ) -> None:
        self.name, self._command, self._folder, self._api = name, command, folder, api
        self._environment = {**os.environ, **api.environment, "STANDFAST_BUILD": name}
        self._environment["ROLLOUT_CHANGES"] = " ".join(changes)
        self._process: subprocess.Popen[bytes] | None = None

    async def start(self) -> None:
        with (self._folder / "workers.log").open("a") as log:
            process = self._process = subprocess.Popen(
                self._command, cwd=self._folder, env=self._environment, stdout=log, stderr=log
            )

        async def is_online() -> bool:
            assert process.poll() is None, (self._folder / "workers.log").read_text()[-3000:]
            workers = (await self._api.request("/workers"))["workers"]
            return any(it.get("pid") == process.pid for it in workers)

        await until(f"the start of {self.name}", is_online)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    async def check(self) -> set[str]:
        """Returns the tasks that `standfast check` predicts to stay behind."""
        binary = os.environ.get("STANDFAST_TEST_BINARY", str(BUILT))
        process = await asyncio.create_subprocess_exec(
            *(binary, "check", "--json", "--", *self._command),
            cwd=self._folder,
            env=self._environment,
            stdout=subprocess.PIPE,
        )
        report = json.loads((await process.communicate())[0])
        assert process.returncode == (2 if report["incompatible"] else 0), report
        assert not report["skipped"], report
        return {it["task"] for it in report["incompatible"]}


class Rollout:
    def __init__(self, api: Api, changes: list[str], folder: Path) -> None:
        self.api, self.changes, self.folder = api, changes, folder
        self.tasks: list[Task] = []
        self.random = Random(int(os.environ.get("STANDFAST_TEST_SEED", "1")))
        self._slots = asyncio.Semaphore(16)

    async def arrive(self) -> Task:
        order = len(self.tasks)
        task = Task("", self.changes[order % len(self.changes)], order)
        self.tasks.append(task)
        start = {"function": task.change, "input": {"order": order}, "retry": RETRY}
        task.id = (await self.api.request("/tasks", start))["id"]
        return task

    async def open_call(self, task: Task) -> str | None:
        """Returns the call of a task's point, once the task waits for it."""
        steps = await self.api.steps(task.id)
        stems = ("refund", "pay_back") if task.point == APPROVAL else (f"signal.p{task.point}",)
        held = (it["id"] for it in steps if "hold" in it and it["id"].startswith(stems))
        return next(held, None) if steps[0]["state"] not in ("ready", "running") else None

    async def wait_for(self, task: Task, condition: Callable[[], Awaitable[bool]]) -> None:
        try:
            await until(f"{task}", condition)
        except AssertionError as error:
            for part in ("explain", "steps", "events"):
                error.add_note(json.dumps(await self.api.request(f"/tasks/{task.id}/{part}")))
            error.add_note((self.folder / "workers.log").read_text()[-3000:])
            raise

    async def advance(self, task: Task, point: int) -> None:
        """Answers a task until it waits at `point`. No operator's command is ever sent."""
        path = f"/tasks/{task.id}"

        async def has_arrived() -> bool:
            if task.point == END:
                return bool((await self.api.request(path))["state"] == "completed")
            return bool(await self.open_call(task))

        async with self._slots:
            await self.wait_for(task, has_arrived)
            while task.point < min(point, END):
                if task.point == APPROVAL:
                    steps = await self.api.steps(task.id)
                    held = (it for it in steps if it.get("hold", {}).get("reason") == "approval")
                    step = f"{path}/steps/{next(held)['id']}"
                    digest = (await self.api.request(f"{step}/question"))["digest"]
                    answer = {"answer": "approve", "digest": digest}
                    await self.api.request(f"{step}/answers", answer)
                else:
                    await self.api.request(f"{path}/signals", {"name": f"p{task.point}"})
                task.point += 1
                await self.wait_for(task, has_arrived)

    async def advance_all(self, tasks: Iterable[Task], point: Callable[[Task], int]) -> None:
        await asyncio.gather(*(self.advance(task, point(task)) for task in tasks))

    async def functions(self) -> list[Any]:
        page = await self.api.request("/functions")
        assert "next_cursor" not in page
        return list(page["functions"])

    async def blocked(self) -> set[str]:
        page = await self.api.request("/tasks?waiting=replay_mismatch&limit=200")
        return {it["id"] for it in page["tasks"]}

    async def overlap(self, staying: Build, joining: Build) -> None:
        """Starts a build beside another. Each is killed once, while new tasks arrive."""
        count = max(len(self.tasks) // 40, 2)
        for build in (joining, staying, joining):
            await asyncio.gather(*(self.arrive() for _ in range(count)))
            build.kill()
            await build.start()
        await until("the tasks that are blocked beside a compatible build", self.blocked, set())
        await self.advance_all(self.tasks, lambda task: task.point)

    async def run(self, old: Build, new: Build, count: int) -> None:
        await old.start()
        waiting = [await self.arrive() for _ in range(count)]
        await self.advance_all(waiting, lambda task: task.order // len(self.changes) % END)
        behind = {it.id for it in waiting if it.change in BREAKING and it.point >= APPROVAL}
        assert await new.check() == behind

        async def on_old_build() -> set[str]:
            left = {it["task"] for it in await self.functions() if it["build"] == old.name}
            return left & {it.id for it in waiting}

        await self.overlap(old, new)
        await until("the tasks that stay on the old build", on_old_build, behind)
        await self.advance_all(self.tasks, lambda task: task.point + self.random.randint(0, 1))
        await self.stop(old, new)
        await self.overlap(new, old)
        await self.stop(new, old)
        await self.overlap(old, new)
        await self.advance_all(self.tasks, lambda _: END)
        builds = (await self.api.request("/builds"))["builds"]
        assert [it["status"] for it in builds] == ["current", "safe_to_stop"], builds

    async def stop(self, leaving: Build, staying: Build) -> None:
        """Exactly the predicted tasks block, and then nothing happens to them."""
        predicted = await staying.check()
        leaving.kill()
        await until(f"the blocked tasks without {leaving.name}", self.blocked, predicted)

        async def attempts() -> list[int]:
            return [(await self.api.steps(task))[0]["attempt"] for task in sorted(predicted)]

        before = await attempts()
        others = [it for it in self.tasks if it.id not in predicted]
        await self.advance_all(others, lambda task: task.point + self.random.randint(0, 1))
        assert await attempts() == before, "a blocked task is not replayed again"

    async def verify(self) -> None:
        rows = [json.loads(line) for line in (self.folder / "ledger").read_text().splitlines()]
        for task in self.tasks:
            own = [(step, is_new) for step, order, is_new in rows if order == task.order]
            refunds = [is_new for step, is_new in own if step == "refund"]
            assert len(refunds) == 1, (task, own)
            if task.change == "inserted" and refunds[0]:
                assert own[0] == ("check", True), (task, own)
            report = await self.api.request(f"/tasks/{task.id}/verify")
            assert report["ok"], report


def worker(language: str, folder: Path) -> list[str]:
    if language == "python":
        return python_worker("python_rollout", SDKS)
    folder.mkdir()
    typescript_worker(HERE / "typescript_rollout.ts", SDKS, folder)
    return ["node", str(folder / "worker.mjs")]


async def roll_out(language: str, changes: list[str], count: int, first: str) -> None:
    with tempfile.TemporaryDirectory() as path:
        folder, started = Path(path), time.monotonic()
        async with server(folder, "--claim-length", "3s") as api:
            old = Build(first, worker(language, folder / "old"), [], folder, api)
            new = Build("v2", worker(language, folder / "new"), changes, folder, api)
            rollout = Rollout(api, changes, folder)
            try:
                await rollout.run(old, new, count)
                await rollout.verify()
            finally:
                old.kill()
                new.kill()
        seconds = time.monotonic() - started
        print(f"{' '.join(changes)} from {first}: {len(rollout.tasks)} tasks, {seconds:.0f} s")


async def main(language: str, *only: str) -> None:
    if not os.environ.get("STANDFAST_TEST_LONG"):
        # One of the two default runs shares its old build with the built-in worker.
        first = "unversioned" if language == "python" else "v1"
        return await roll_out(language, CHANGES, 40, first)
    for change in only or CHANGES:
        await roll_out(language, [change], 200, "v1")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
