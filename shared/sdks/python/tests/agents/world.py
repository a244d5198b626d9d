"""One test's app, workers and tasks on the shared server."""

from __future__ import annotations

import contextlib
import itertools
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any

from harness import PATIENCE_SECONDS, PROGRAM, Server, until
from scripted_model import ScriptedModel
from standfast import App, Client, Task, TaskHandle, Worker

_numbers = itertools.count()


class World:
    def __init__(self, server: Server, client: Client, model: ScriptedModel) -> None:
        self.server, self.client, self.model = server, client, model
        self.queue = f"q{next(_numbers)}"
        self.app = App(server.url, server.token, queue=self.queue)
        self._workers: list[tuple[Worker, threading.Thread]] = []

    def task(self, run: Any, **options: Any) -> Task[[str], Any]:
        async def main(prompt: str) -> Any:
            return await run(prompt)

        return self.app.task(name=f"main{next(_numbers)}", **options)(main)

    def serve(self, **options: Any) -> None:
        worker = self.app.worker(grace=1, **options)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        self._workers.append((worker, thread))

    def stop_workers(self) -> None:
        while self._workers:
            worker, thread = self._workers.pop()
            worker.stop()
            thread.join(PATIENCE_SECONDS)
            assert not thread.is_alive(), "the worker did not stop"

    def start(self, run: Any, prompt: str, **options: Any) -> TaskHandle[Any]:
        """Starts a task and a worker that replays the task after each wait."""
        handle: TaskHandle[Any] = self.task(run, **options).start(prompt)
        self.serve(cache_size=0)
        return handle

    @contextlib.contextmanager
    def python(self, *arguments: Any, **variables: str) -> Iterator[subprocess.Popen[str]]:
        """Runs a program that connects to the server, and kills it afterwards."""
        variables |= {"STANDFAST_URL": self.server.url, "STANDFAST_TOKEN": self.server.token}
        command = [sys.executable, "-B", *arguments]
        with subprocess.Popen(
            command, env=os.environ | variables, stdout=subprocess.PIPE, text=True
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def finish(self, handle: TaskHandle[Any], seconds: float = PATIENCE_SECONDS) -> Any:
        result = handle.result(seconds)
        report = self.client.verify(handle.id)
        assert report["ok"], report
        return result

    def steps(self, handle: TaskHandle[Any]) -> dict[str, str]:
        return {e["step"]: e["status"] for e in self.client.journal(handle.id)["entries"]}

    def hold(self, handle: TaskHandle[Any], reason: str) -> Any:
        def find() -> Any:
            items = (item for item in self.client.inbox() if item["task"] == handle.id)
            return next((item for item in items if item["hold"]["reason"] == reason), None)

        return until(f"a hold for {reason}", find)

    def answer(self, handle: TaskHandle[Any], reason: str, answer: str, **fields: Any) -> Any:
        item = self.hold(handle, reason)
        digest = item.get("question", {}).get("digest")
        self.client.answer(handle.id, answer, item["hold"].get("step"), digest=digest, **fields)
        return item

    def suspended(self, handle: TaskHandle[Any]) -> None:
        until(
            "the suspension",
            lambda: self.client.step(handle.id, "main")["state"] not in ("ready", "running"),
        )

    def rewind(self, handle: TaskHandle[Any], to: str, **fields: Any) -> None:
        preview = self.client.rewind_plan(handle.id, to, **fields)
        self.client.rewind(handle.id, preview["digest"], to, **fields)

    def spent(self, handle: TaskHandle[Any]) -> dict[str, Any]:
        micros = self.client.lease(handle.id)["spent_micros"]
        return {meter: amount / 1_000_000 for meter, amount in micros.items()}

    def retry(self, handle: TaskHandle[Any]) -> None:
        command = [PROGRAM, "retry", handle.id]
        subprocess.run(command, cwd=self.server.folder.name, check=True, capture_output=True)
