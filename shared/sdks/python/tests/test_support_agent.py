"""Runs examples/support-agent, and kills its worker at every boundary.

To use an existing installation instead of `standfast dev`, set STANDFAST_TEST_URL, an admin's
STANDFAST_TEST_TOKEN, and STANDFAST_TEST_WORKER_TOKEN, since a step never runs as its approver.
Redis needs `appendfsync always`. The tests leave their tasks and the queues `kill-N` behind.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import unittest
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

from harness import PATIENCE_SECONDS, SHORT_CLAIM, Server, until
from standfast import Client

EXAMPLE = Path(__file__).resolve().parents[4] / "examples" / "support-agent"


class SupportAgent(unittest.TestCase):
    def setUp(self) -> None:
        url, token = os.getenv("STANDFAST_TEST_URL"), os.getenv("STANDFAST_TEST_TOKEN", "")
        if url:
            worker_token = os.environ["STANDFAST_TEST_WORKER_TOKEN"]
        else:
            server = Server()
            self.addCleanup(server.close)
            with mock.patch.dict(os.environ, STANDFAST_CLAIM_LENGTH=SHORT_CLAIM):
                server.start()
            url, token, worker_token = server.url, server.token, server.token
        self.client, self.token = Client(url, token), token
        self.addCleanup(self.client.close)
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.refunds, self.steps = Path(directory.name, "refunds"), Path(directory.name, "steps")
        self.refunds.touch()
        self.steps.touch()
        self.environment = os.environ | {
            "STANDFAST_URL": url,
            "STANDFAST_TOKEN": worker_token,
            "REFUND_LEDGER": str(self.refunds),
            "STEP_LEDGER": str(self.steps),
        }
        #: The tasks with an uncertain refund that is in the ledger, and with one that is not.
        self.confirmed: set[str] = set()
        self.unsent: set[str] = set()

    def python(self, *arguments: str | Path, **variables: str) -> Any:
        process = subprocess.Popen(
            [sys.executable, "-B", *arguments],
            env=self.environment | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            start_new_session=True,
        )

        def stop() -> None:
            with process:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)

        self.addCleanup(stop)
        return process

    def receipts(self, prefix: str) -> list[Any]:
        receipts = map(json.loads, self.refunds.read_text().splitlines())
        return [receipt for receipt in receipts if receipt["reference"].startswith(f"{prefix}/")]

    def operate(self, task: str) -> bool:
        """Approves refunds and looks up uncertain ones. Returns whether the task is done."""
        for item in self.client.inbox():
            if item["task"] != task:
                continue
            step, reason = item["hold"].get("step"), item["hold"]["reason"]
            if reason == "uncertain_effect":
                # `not_happened` is accepted only after the step's timeout of 30 minutes.
                if receipts := self.receipts(f"{task}/{step}"):
                    self.client.answer(task, "happened", step, receipt=receipts[0])
                    self.confirmed.add(task)
                else:
                    self.unsent.add(task)
            else:
                self.assertEqual(reason, "approval", item)
                self.client.answer(task, "approve", step, digest=item["question"]["digest"])
        if task in self.unsent:
            return len(self.client.journal(task)["open"]) == 1
        return self.client.status(task)["status"] == "completed"

    def test_the_example_runs_as_written(self) -> None:
        self.python(EXAMPLE / "agent.py")
        ticket = self.python(EXAMPLE / "ticket.py", STANDFAST_TOKEN=self.token)
        task = ticket.stdout.readline().decode().partition("/")[0].split()[-1]
        until("the task", partial(self.operate, task))
        self.assertEqual(ticket.stdout.read().decode(), f"{task} Refunded $19.99 for order 17.\n")
        self.assertEqual(len(self.receipts(task)), 1)
        tests = self.python("-m", "unittest", "discover", "--start-directory", EXAMPLE)
        self.assertEqual(tests.wait(PATIENCE_SECONDS), 0)

    def test_a_kill_at_any_boundary_repeats_no_completed_step_and_no_refund(self) -> None:
        workers = self.python(Path(__file__).with_name("crashing_worker.py"), EXAMPLE)
        completed: dict[str, list[str]] = {}

        def is_over(task: str) -> bool:
            return bool(select.select([workers.stdout], [], [], 0)[0]) or self.operate(task)

        # Each task has its own queue, so that all the lost claims can expire together.
        for boundary in itertools.count(1):
            workers.stdin.write(f"{boundary} kill-{boundary}\n".encode())
            pid = int(workers.stdout.readline())
            task = self.client.start_function(
                "support",
                {"ticket": f"Orders {boundary}17 and {boundary}18 arrived broken"},
                queue=f"kill-{boundary}",
                lease={"limits": {"usd": 2}},
                wait_for_handlers=True,
            ).id
            until(f"boundary {boundary}", partial(is_over, task))
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
            code = int(workers.stdout.readline())
            completed[task] = [entry["step"] for entry in self.client.journal(task)["entries"]]
            if code == 0:
                break
            self.assertEqual(code, -signal.SIGKILL)
        runs_before = len(self.steps.read_text().split())

        queues = " ".join(f"kill-{n + 1}" for n in range(len(completed)))
        workers.stdin.write(f"0 {queues}\n".encode())
        for task in completed:
            until(f"the recovery of {task}", partial(self.operate, task))

        reruns = set(self.steps.read_text().split()[runs_before:])
        for boundary, (task, steps) in enumerate(completed.items(), 1):
            expected = [f"{boundary}17", f"{boundary}18"]
            reply = " ".join(f"Refunded $19.99 for order {order}." for order in expected)
            with self.subTest(boundary=boundary):
                self.assertFalse(reruns & {f"{task}/{step}" for step in steps})
                orders = [receipt["order"] for receipt in self.receipts(task)]
                if task in self.unsent:
                    [uncertain] = self.client.journal(task)["open"]
                    orders.append(self.client.step(task, uncertain)["input"]["order"])
                else:
                    self.assertEqual(self.client.task(task).result(0), reply)
                self.assertEqual(sorted(orders), expected)
                self.assertTrue(self.client.verify(task)["ok"])
        self.assertGreater(len(completed), 24)
        self.assertTrue(self.confirmed and self.unsent)
