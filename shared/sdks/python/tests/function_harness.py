"""An app on a real server. Every task that a test finishes is verified."""

from __future__ import annotations

import itertools
from typing import Any, TypeVar

from harness import PATIENCE_SECONDS, ServerTest, run_worker, until
from standfast import App, TaskHandle, Worker

T = TypeVar("T")
_queues = (f"q{number}" for number in itertools.count())


class FunctionTest(ServerTest):
    def setUp(self) -> None:
        self.queue = next(_queues)
        self.app = App(self.server.url, self.server.token, queue=self.queue)
        self.addCleanup(self.app.client.close)
        #: The arguments of each run of `echo`.
        self.runs: list[Any] = []

        @self.app.step
        async def echo(value: Any) -> Any:
            self.runs.append(value)
            return value

        self.echo = echo

    def serve(self, **options: Any) -> Worker:
        return run_worker(self, self.app.worker(**options), self.client)

    def retire(self, worker: Worker) -> None:
        worker.stop()
        until("the worker to stop", lambda: not worker._is_running)

    def finish(self, handle: TaskHandle[T]) -> T:
        result = handle.result(PATIENCE_SECONDS)
        report = self.client.verify(handle.id)
        self.assertTrue(report["ok"], report)
        return result

    def suspended(self, handle: TaskHandle[Any], call: str) -> None:
        until(call, lambda: call in self.client.journal(handle.id)["open"])
        until(
            "the suspension",
            lambda: self.client.step(handle.id, "main")["state"] not in ("ready", "running"),
        )

    def statuses(self, handle: TaskHandle[Any]) -> dict[str, str]:
        return {e["step"]: e["status"] for e in self.client.journal(handle.id)["entries"]}

    def answer(self, handle: TaskHandle[Any], step: str, answer: str, **fields: Any) -> None:
        def find() -> Any:
            items = (i for i in self.client.inbox() if i["task"] == handle.id)
            return next((i for i in items if i["hold"].get("step") == step), None)

        digest = until(f"a hold on {step}", find).get("question", {}).get("digest")
        self.client.answer(handle.id, answer, step, digest=digest, **fields)

    def rewind(self, handle: TaskHandle[Any], to: str | None = None, **fields: Any) -> Any:
        preview = self.client.rewind_plan(handle.id, to, **fields)
        self.client.rewind(handle.id, preview["digest"], to, **fields)
        return preview
