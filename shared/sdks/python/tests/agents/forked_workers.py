"""Forks workers from a process that has imported the frameworks, and kills them between steps."""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import gc
import json
import multiprocessing
import os
import signal
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any
from unittest import mock

from standfast import App
from standfast._functions.driver import Driver
from standfast._functions.events import own_kind
from standfast._functions.execution import Execution
from standfast._functions.waits import Wait
from standfast._running import RunningAttempt
from standfast._worker.runner import Runner
from standfast.testing import LocalServer

SLOTS = 200
"""A paused task keeps its slot, so there must be one for each case and each child task."""

POLL_SECONDS = 0.02


@contextlib.contextmanager
def forked(work: Callable[[], object]) -> Iterator[BaseProcess]:
    def child() -> None:
        gc.freeze()  # A collection would copy every page of the parent.
        faulthandler.register(signal.SIGUSR2, file=2)
        work()

    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    try:
        yield process
    finally:
        process.kill()
        process.join()


def print_stacks(process: BaseProcess) -> None:
    """Tells a deadlock from a slow machine."""
    if process.pid and process.is_alive():
        os.kill(process.pid, signal.SIGUSR2)


async def _finish_nodes(code: Execution) -> None:
    """Delays a value until parallel nodes reach a boundary too, because a kill would follow it."""
    await code.idle()
    while any(it.kind == "value" for it in code.unsent.values()) and any(
        type(it).__name__ == "Recording" for it in code.waits.of(Wait.WORK)
    ):
        code.changed.clear()
        await code.changed.wait()
        await code.idle()


class DoomedWorker:
    """Pauses each task when an attempt ends, or before its code receives a new journal entry.

    Once all are paused, it gets SIGKILL. Steps that run in parallel finish first, because an
    interrupted step may run twice.
    """

    def __init__(self, app: App, report: Path) -> None:
        self._app, self._report = app, report
        self._steps: list[tuple[str, str, int]] = []
        #: By task, the entries that its journal had at the last kill.
        self.passed: dict[str, list[str]] = {}
        self._paused: set[object] = set()
        self._runner: Runner
        self._watcher: asyncio.Task[None] | None = None

    def run(self) -> None:
        """Runs in the forked process."""
        begin, advance = Runner._begin, Driver._advance

        def beginning(runner: Runner, attempt: RunningAttempt, is_too_late: bool) -> None:
            self._runner, claim = runner, attempt.claim
            self._watcher = self._watcher or asyncio.create_task(self._watch())
            if not hasattr(attempt, "driver"):
                self._steps.append((claim["task"], claim["step"], claim["attempt"]))
            begin(runner, attempt, is_too_late)

        async def advancing(driver: Driver) -> Any:
            task = driver._attempt.claim["task"]
            ended = (key for key in self._steps if key not in self._runner._attempts)
            ids = {it["step"] for it in driver.code.entries if not own_kind(it["step"])}
            is_new = not driver.code.cleanup and not ids.issubset(self.passed.get(task, ()))
            if is_new or any(key[0] == task for key in ended):
                self._paused.add(driver._attempt)
                await asyncio.Event().wait()
            await _finish_nodes(driver.code)
            return await advance(driver)

        with (
            mock.patch.object(Runner, "_begin", beginning),
            mock.patch.object(Driver, "_advance", advancing),
        ):
            asyncio.run(self._serve())

    async def _serve(self) -> None:
        # A paused task also keeps its thread, if it has one.
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(SLOTS))
        await self._app.serve(concurrency=SLOTS)

    async def _watch(self) -> None:
        await self._all_paused()
        await self._runner._leave()  # A claim that is still on its way would have to expire.
        await self._all_paused()
        claims = [
            (attempt.claim["task"], attempt._path("hand-back"), attempt._holder)
            for attempt in self._runner._attempts.values()
        ]
        self._report.write_text(json.dumps(claims))
        os.kill(os.getpid(), signal.SIGKILL)

    async def _all_paused(self) -> None:
        while not (self._paused and self._paused.issuperset(self._runner._attempts.values())):
            await asyncio.sleep(POLL_SECONDS)

    def release_claims(self, server: LocalServer) -> list[str]:
        """Saves waiting for the dead worker's claims to expire. Returns their tasks."""
        claims = json.loads(self._report.read_text())
        self._report.unlink()
        headers = {"Authorization": f"Bearer {server.token}", "Content-Type": "application/json"}
        headers["Standfast-Protocol"] = "1"
        for task, path, holder in claims:
            self.passed[task] = [it["step"] for it in server.client.journal(task)["entries"]]
            body = json.dumps({**holder, "reason": "killed"}).encode()
            request = urllib.request.Request(server.url + path, body, headers)
            try:
                urllib.request.urlopen(request).close()
            except urllib.error.HTTPError as error:
                if error.code not in (409, 410):  # The claim has ended already.
                    raise
        return [task for task, _, _ in claims]
