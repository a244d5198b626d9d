"""When a worker restores and saves a workspace around a handler, and the test kit's version."""

from __future__ import annotations

import asyncio
import os
import tempfile
import threading
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, Proxy, html
from standfast import sync
from standfast._running import RunningAttempt
from standfast.testing import crash_test, run_handler

QUICK_RETRY = {"max_attempts": 2, "backoff": "1ms"}


def listing(_: Any, attempt: sf.Attempt) -> list[str]:
    return sorted(os.listdir(attempt.workspace))


def plan(*handlers: str) -> dict[str, Any]:
    """Returns a plan that runs the handlers in order. `push` has a declared effect."""
    steps: list[dict[str, Any]] = []
    for name in handlers:
        effect = {"effect": {"class": "irreversible"}} if name == "push" else {}
        needs = [step["id"] for step in steps]
        fields = {"workspace": True, "retry": QUICK_RETRY, "needs": needs, **effect}
        steps.append({"id": name, "uses": name, **fields})
    return {"kind": "files", "steps": steps}


class Attempts(FunctionTest):
    def test_parallel_closures_take_turns_and_a_reviewer_sees_their_diffs(self) -> None:
        def append() -> str:
            file = sync.current_attempt().workspace / "notes"
            with file.open("a") as notes:
                notes.write("line\n")
            return file.read_text()

        @self.app.task(acceptance={"review": {"evidence": "workspace"}})
        async def edit() -> int:
            calls = (sf.run_step("append", append, workspace=True) for _ in range(3))
            return max(await asyncio.gather(*calls), key=len).count("line")

        self.serve()
        handle = edit.start()
        self.suspended(handle, "accept-1")
        self.assertIn("+line", self.client.question(handle.id, "accept-1")["diffs"][0]["diff"])
        self.answer(handle, "accept-1", "approve")
        self.assertEqual(self.finish(handle), 3)

    def test_a_receipt_keeps_the_files_of_an_attempt_that_did_not_complete(self) -> None:
        def push(_: Any, attempt: sf.Attempt) -> None:
            (attempt.workspace / f"pushed{attempt.number}").touch()

        def lose_first(attempt: RunningAttempt, failure: Any) -> Any:
            if (attempt.claim["step"], attempt.claim["attempt"]) == ("push", 1):
                failure = {"class": "timeout", "cause": "deadline"}
            return completion(attempt, failure)

        completion = RunningAttempt._completion_body
        self.work(push, listing)
        with mock.patch.object(RunningAttempt, "_completion_body", lose_first):
            handle = self.client.start_plan(plan("push", "listing"))
            self.assertEqual(self.finish(handle), ["pushed1"])
        self.assertEqual(self.client.step(handle.id, "push")["attempt"], 2)

    def test_an_effect_is_recorded_although_its_files_cannot_be_saved(self) -> None:
        def push(_: Any, attempt: sf.Attempt) -> None:
            self.runs.append(attempt.number)
            with open(attempt.workspace / "sparse", "wb") as file:
                file.truncate(1 << 30)

        self.work(push, listing)
        handle = self.client.start_plan(plan("push", "listing"))
        self.assertRegex(self.blocked(handle).message, "effect happened.*not saved.*sparse")
        self.answer(handle, "push", "retry")
        self.assertEqual(self.finish(handle), [])
        self.assertEqual(self.runs, [1])

    def test_a_cancellation_during_the_restore_starts_no_handler_and_frees_the_slot(self) -> None:
        restoring = threading.Event()

        def refuse_download(request: bytes) -> bytes | None:
            if request.startswith(b"GET") and b"/workspace?" in request:
                restoring.set()
                return html(503)
            return None

        def seed(_: Any, attempt: sf.Attempt) -> None:
            (attempt.workspace / "seed").touch()

        def push(_: Any) -> None:
            self.runs.append("push")

        proxy = Proxy(self, self.server.url)
        proxy.intercept = refuse_download
        self.work(seed)
        self.work(push, via=proxy, concurrency=1, queues=self.queue)
        given = plan("seed", "push")
        given["steps"][1]["queue"] = self.queue
        handle = self.client.start_plan(given)
        self.assertTrue(restoring.wait(PATIENCE_SECONDS))
        handle.cancel()
        self.assertEqual(self.client.wait(handle.id)["state"], "cancelled")
        self.assertEqual((self.runs, list(self.client.effects(handle.id))), ([], []))
        self.finish(self.client.start(push, queue=self.queue, workspace=True))


class Kit(unittest.TestCase):
    def test_a_task_has_a_temporary_directory_without_the_files_of_failed_attempts(self) -> None:
        app = sf.App()

        @app.step(workspace=True)
        def write(name: str) -> list[str]:
            attempt = sync.current_attempt()
            (attempt.workspace / f"{name}{attempt.number}").touch()
            if attempt.number == 1:
                raise ConnectionError
            return listing(None, attempt)

        edit = app.task(name="edit")(lambda: [write("a"), write("b")])
        self.assertEqual(crash_test(edit).output, [["a2"], ["a2", "b2"]])

    def test_a_handler_gets_a_temporary_or_a_given_directory(self) -> None:
        temporary = run_handler(lambda _, attempt: attempt.workspace).output
        self.assertFalse(Path(temporary).exists())
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "given").touch()
            self.assertEqual(run_handler(listing, workspace=folder).output, ["given"])
        with self.assertRaisesRegex(sf.UsageError, "set `workspace=True`"):
            listing(None, sync.current_attempt())
