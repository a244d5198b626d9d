"""The commands around a deployment: `check`, `workers`, the bulk remedies and `dev`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import standfast as sf
from harness import PATIENCE_SECONDS, PROGRAM, until

APP = """
import os, standfast as sf
app = sf.App({url})

@app.step(editable={editable})
async def draft(prompt: str) -> str:
    if os.path.exists("outage"):
        raise sf.Permanent("the model is down")
    return prompt

@app.step
async def check(order: int) -> None:
    open("ran", "a").write("check ")

@app.step(effect="irreversible", approval=True)
async def refund(order: int) -> None:
    open("ran", "a").write("refund ")

@app.task(cron={cron})
async def {name}(order: int = 0) -> None:
    {first}
    await draft({prompt})
    {inserted}
    await refund(order)

@app.task
async def {parent}() -> None:
    await {name}(9)

@app.conversation(busy="steer")
async def chat(orders: list[int], order: int) -> None:
    orders += [order, *await sf.new_messages()]
    if len(orders) > 1:
        await refund(orders[{index}])

app.run()
"""


class DevProject(unittest.TestCase):
    """`standfast dev` with the app, and two tasks that wait for approval. One is a child task."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.env = {k: v for k, v in os.environ.items() if not k.startswith("STANDFAST_")}
        self.env["PYTHONPATH"] = str(Path(sf.__file__).parents[1])
        self.save()
        with (self.folder / "log").open("w") as log:
            command = [PROGRAM, "dev", "--listen", "127.0.0.1:0", "--", sys.executable, "app.py"]
            dev = subprocess.Popen(command, cwd=self.folder, env=self.env, stdout=log, stderr=log)
        self.addCleanup(dev.wait)
        self.addCleanup(dev.kill)
        until("the server", (self.folder / ".standfast/endpoint").exists)
        self.client = sf.Client.local(self.folder / ".standfast")
        self.addCleanup(self.client.close)
        until("the worker", lambda: any("build" in it for it in self.client.workers()))
        self.tasks = [self.client.start_function(name, {}) for name in ("support", "batch")]
        self.holds("approval", 2)

    def save(self, file: str = "app.py", **changes: str) -> None:
        fields = {"url": "", "cron": "None", "name": "support", "inserted": "", "parent": "batch"}
        fields |= {"prompt": "'Be kind'", "index": "0", "first": "", "editable": "[]", **changes}
        (self.folder / file).write_text(APP.format(**fields))

    def holds(self, reason: str, count: int) -> None:
        def found() -> int:
            return sum(it["hold"]["reason"] == reason for it in self.client.inbox())

        until(f"{count} holds for {reason}", lambda: found() == count)

    def cli(self, *arguments: str, code: int = 0) -> str:
        done = subprocess.run(
            [PROGRAM, *arguments], cwd=self.folder, env=self.env, capture_output=True, text=True
        )
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done.stdout if "--json" in arguments else done.stdout + done.stderr

    def check(self, *options: str, code: int, **changes: str) -> str:
        self.save("next.txt", **changes)
        return self.cli("check", *options, "--", sys.executable, "next.txt", code=code)

    def logged(self, text: str) -> None:
        until(text, lambda: text in (self.folder / "log").read_text())

    def test_the_check_replays_a_turn_and_takes_no_messages(self) -> None:
        chat = self.client.conversation("chat")
        chat.send("k", 1).result(PATIENCE_SECONDS)
        chat.send("k", 2)
        self.holds("approval", 3)
        chat.send("k", 3)
        before = chat.info("k")
        self.assertIn("4 open tasks checked: this code can replay all", self.check(code=0))
        self.assertIn("1 task of `chat`", self.check(code=2, index="1"))
        self.assertEqual((chat.info("k"), chat.state("k")), (before, [1]))

    def test_a_call_that_precedes_a_finished_one_is_named_and_needs_a_rewind(self) -> None:
        task, first = self.tasks[0].id, "await check(order)"
        self.assertIn("on replay; it made `check-1`", self.check(code=2, first=first))
        self.save(first=first)
        until("the hold", lambda: "replay_mismatch" in self.cli("explain", task))
        self.assertNotIn("main keep", self.cli("explain", task))
        self.cli("rewind", f"{task}/draft-1", "--yes")
        until("the new request", lambda: "? refund-1" in self.cli("steps", task))
        names = [line.split()[2] for line in self.cli("steps", task).splitlines()]
        self.assertEqual(names, ["main", "check-1", "draft-1", "refund-1"])

    def test_waiting_for_a_worker_is_not_logged_as_a_rejection(self) -> None:
        self.assertIn("no worker has", self.cli("start", "later", "--worker-timeout=0s", code=1))
        self.cli("start", "support", "order=x", code=64)
        self.logged("request rejected")
        self.assertNotIn("unknown handler", (self.folder / "log").read_text())

    def test_the_check_groups_differences_and_sends_nothing(self) -> None:
        def events() -> list[str]:
            return [self.cli("events", it.id, "--json") for it in self.tasks]

        self.assertIn("3 open tasks checked: this code can replay all", self.check(code=0))
        before = events()
        endpoint = json.loads((self.folder / ".standfast/endpoint").read_text())
        url = f"{endpoint['url']!r}, {endpoint['token']!r}"
        report = self.check(code=2, url=url, cron="'0 0 * * *'", inserted="await check(order)")
        self.assertIn("2 tasks of `support`\n  call `refund-1` is open, but", report)
        self.assertEqual(events(), before)
        self.assertFalse((self.folder / "ran").exists())
        self.assertNotIn("support", self.cli("schedule", "list"))

        self.assertIn("in the step's `editable`", self.check(code=2, prompt="''"))
        report = self.check(code=0, prompt="''", editable="['prompt']")
        self.assertIn("arguments of `draft`; old results: 2 calls", report)
        self.assertIn("neither workers nor open tasks", self.check("--build=typo", code=1))
        self.assertIn("add --ignore support", self.check(code=2, name="assist", parent="many"))
        self.check("--ignore=support", "--ignore=batch", code=0, name="assist")
        self.assertIn("SyntaxError", self.check(code=1, inserted="("))

    def test_a_saved_change_is_reported_and_a_bulk_rewind_moves_the_tasks(self) -> None:
        self.save(inserted="await check(order)")
        self.logged("of `support` could not follow the change")
        self.holds("replay_mismatch", 2)
        builds = json.loads(self.cli("workers", "--json"))["builds"]
        self.assertEqual([it["status"] for it in builds], ["current", "offline"])
        self.assertIn("call `refund-1`", self.cli("workers", "--build", builds[1]["build"]))

        blocked = "--waiting=replay_mismatch"
        self.assertIn("add --to refund-1", self.cli("rewind", blocked, "--yes", code=1))
        self.assertIn("does not accept `keep`", self.cli("answer", "keep", blocked, code=1))
        preview = self.cli("rewind", blocked, "--to=refund-1", "--preview")
        self.assertIn("2 tasks would be rewound", preview)
        self.assertIn("add --yes", self.cli("rewind", blocked, "--to=refund-1", code=64))
        self.assertIn("2 tasks rewound", self.cli("rewind", blocked, "--to=refund-1", "--yes"))
        self.logged("no task is blocked by a change any more")
        self.holds("approval", 2)
        approved = self.cli("answer", "approve", "--waiting=approval", "--yes")
        self.assertIn('"order": 9', approved.replace('":9', '": 9'))
        for task in self.tasks:
            task.result(PATIENCE_SECONDS)
        self.assertEqual((self.folder / "ran").read_text(), "check check refund refund ")

    def test_the_bulk_remedy_of_a_changed_argument_keeps_the_results(self) -> None:
        self.save(prompt="'Be brief'")
        self.holds("replay_mismatch", 2)
        remedy = "answer keep --waiting replay_mismatch --step draft-1"
        self.logged(f"`standfast {remedy}`")
        self.cli(*remedy.split(), "--yes")
        self.holds("replay_mismatch", 0)
        self.cli("answer", "approve", "--waiting=approval", "--yes")
        for task in self.tasks:
            task.result(PATIENCE_SECONDS)
        self.assertEqual((self.folder / "ran").read_text(), "refund refund ")

    def test_a_bulk_retry_leaves_other_tasks_and_says_why(self) -> None:
        (self.folder / "outage").touch()
        failed = [self.client.start_function("support", {"order": n}) for n in (1, 2)]
        for task in failed:
            with self.assertRaises(sf.StandfastError):
                task.result(PATIENCE_SECONDS)
        (self.folder / "outage").unlink()
        done = json.loads(self.cli("retry", "--kind=support", "--yes", "--json"))
        self.assertCountEqual([it["task"] for it in done["changes"]], [it.id for it in failed])
        why = "its hold `approval` does not accept `retry`"
        self.assertEqual(done["refused"], [{"id": self.tasks[0].id, "why": why}])
        self.holds("approval", 4)
        self.assertIn("none matches the filters", self.cli("retry", "--kind=other"))
        self.assertIn("specify a task ID, or filters", self.cli("retry", code=64))
