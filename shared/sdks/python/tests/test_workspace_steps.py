"""Workspaces on a real server: retries, other workers, rewinds, forks, limits and storage."""

from __future__ import annotations

import asyncio
import os
import random
import tempfile
import threading
from pathlib import Path
from typing import Any
from unittest import mock

from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, Proxy, until
from standfast import App, StepFailed, checkpoint, current_attempt, wait_for_signal

FILES = 10_000 if os.environ.get("STANDFAST_TEST_LONG") == "1" else 500


def root() -> Path:
    return current_attempt().workspace


class WorkspaceSteps(FunctionTest):
    def setUp(self) -> None:
        super().setUp()
        parent = tempfile.TemporaryDirectory()
        self.addCleanup(parent.cleanup)
        self.parent = Path(parent.name).resolve()
        environment = mock.patch.dict(os.environ, STANDFAST_WORKSPACE_DIR=parent.name)
        environment.start()
        self.addCleanup(environment.stop)
        self.proxy = Proxy(self, self.server.url)
        self.app = App(self.proxy.url, self.server.token, queue=self.queue)
        self.addCleanup(self.app.client.close)

        @self.app.step(workspace=True)
        async def append(text: str) -> str:
            with (root() / "log").open("a") as log:
                log.write(text)
            return (root() / "log").read_text()

        self.append = append

    def transfers(self, task: str) -> tuple[int, int]:
        """Counts the task's downloads and uploads."""
        return self.proxy.count(b"&snapshot="), self.proxy.count(f"PUT /v1/claims/{task}".encode())

    def test_a_warm_worker_downloads_nothing_and_a_reader_uploads_nothing(self) -> None:
        @self.app.task
        async def run() -> list[str]:
            return [await self.append(text) for text in ("a", "b", "")]

        worker = self.serve()
        handle = run.start()
        self.assertEqual(self.finish(handle), ["a", "ab", "ab"])
        self.assertEqual(self.transfers(handle.id), (0, 2))
        self.retire(worker)
        self.assertEqual(os.listdir(self.parent), [])

    def test_a_retry_starts_from_the_last_snapshot_despite_a_leftover_thread(self) -> None:
        paths: list[Path] = []
        retried, written = threading.Event(), threading.Event()

        def linger(path: Path) -> None:
            retried.wait(PATIENCE_SECONDS)
            path.mkdir(exist_ok=True)
            (path / "late").touch()
            written.set()

        @self.app.step(workspace=True, retry={"max_attempts": 2, "backoff": "10ms"})
        def flaky() -> Any:
            paths.append(root())
            if len(paths) == 1:
                (root() / "log").write_text("b")
                (root() / "junk").touch()
                threading.Thread(target=linger, args=[root()]).start()
                raise RuntimeError("the first attempt fails")
            until("the deletion", lambda: not paths[0].exists())
            retried.set()
            written.wait(PATIENCE_SECONDS)
            return {path.name: path.read_text() for path in root().iterdir()}

        @self.app.task
        async def run() -> Any:
            await self.append("a")
            return await flaky.aio()

        self.serve()
        self.assertEqual(self.finish(run.start()), {"log": "a"})

    def test_rewind_and_fork_restore_the_files(self) -> None:
        @self.app.task
        async def run() -> str:
            await self.append("a")
            await checkpoint("half")
            await self.append("b")
            return await self.append("c")

        self.serve()
        handle = run.start()
        self.assertEqual(self.finish(handle), "abc")
        for call in ("append-3", "append-2", "append-1"):
            self.rewind(handle, call)
            self.assertEqual(self.finish(handle), "abc")
        self.assertEqual(self.proxy.count(b"&from="), 2)
        fork = self.client.task(self.client.fork(handle.id, "half"))
        self.assertEqual(self.finish(fork), "abc")

    def test_another_worker_continues_although_responses_are_lost(self) -> None:
        data = random.Random(1).randbytes(5 << 20)

        @self.app.step(workspace=True)
        async def large(write: bool) -> bool:
            if write:
                (root() / "large").write_bytes(data)
            return (root() / "large").read_bytes() == data

        @self.app.task
        async def run() -> bool:
            await large(True)
            await wait_for_signal("go")
            return await large(False)

        worker = self.serve()
        self.proxy.break_at = b'"files":'
        handle = run.start()
        self.suspended(handle, "signal.go-1")
        self.retire(worker)
        self.proxy.break_at = b'{"type":"start"'
        self.serve()
        handle.signal("go")
        self.assertTrue(self.finish(handle))
        self.assertEqual(self.transfers(handle.id), (2, 2))

    def test_an_exceeded_limit_fails_the_step_once_and_changes_nothing(self) -> None:
        @self.app.step(workspace=True)
        async def exceed(limit: str) -> None:
            self.runs.append(limit)
            if limit == "depth":  # Only the server checks this, before it has read the rest.
                root().joinpath(*"d" * 65).mkdir(parents=True)
            with (root() / "sparse").open("wb") as file:
                file.truncate(8 << 20 if limit == "depth" else 1 << 30)

        @self.app.task
        async def run() -> list[str]:
            results = [await self.append("a")]
            for limit in ("size", "depth"):
                try:
                    await exceed(limit)
                except StepFailed as error:
                    results.append(error.message)
            return [*results, await self.append("b")]

        self.serve()
        _, size, depth, log = self.finish(run.start())
        self.assertIn("'sparse' has 1073741824 bytes, and the limit is 512 MiB; delete it", size)
        self.assertIn("has 65 levels, and the limit is 64", depth)
        self.assertEqual((log, self.runs), ("ab", ["size", "depth"]))

    def test_parallel_steps_take_turns(self) -> None:
        @self.app.task
        async def run() -> str:
            await asyncio.gather(*(self.append(text) for text in "abcd"))
            return await self.append("")

        self.serve()
        self.assertEqual(sorted(self.finish(run.start())), list("abcd"))

    def test_the_cache_holds_eight_tasks(self) -> None:
        @self.app.task
        async def run() -> str:
            return await self.append("a")

        self.serve()
        for handle in [run.start() for _ in range(10)]:
            self.assertEqual(handle.result(PATIENCE_SECONDS), "a")
        until("the eviction", lambda: len(list(self.parent.glob("*/*/log"))) == 8)

    def test_changing_one_file_among_many_stores_only_that_file_and_a_manifest_update(self) -> None:
        blobs: list[dict[str, int]] = []

        @self.app.step(workspace=True)
        async def write(count: int, text: str) -> None:
            stored = (self.server.state / "blobs" / current_attempt().task).rglob("*")
            blobs.append({blob.name: blob.stat().st_size for blob in stored if blob.is_file()})
            for number in range(count):
                (root() / f"file{number}").write_text(f"{text} {number}\n".ljust(1000))

        @self.app.task
        async def run() -> None:
            for count, text in ((FILES, "old"), (1, "new"), (0, "")):
                await write(count, text)

        self.serve()
        self.finish(run.start())
        _, before, after = blobs
        added = [size for name, size in after.items() if name not in before]
        print(f"{FILES} files: {len(before)} blobs, {sum(before.values())} bytes; then {added}")
        self.assertLess(len(before), 20)
        self.assertIn(1000, added)
        self.assertLess(sum(added), 16 << 10)
