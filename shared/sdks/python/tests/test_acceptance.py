"""A task's result needs a check or a reviewer, against a real server and in the test kit."""

from __future__ import annotations

import contextlib
import unittest
from dataclasses import dataclass
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from standfast import sync
from standfast.testing import Modify, Reject, crash_test, replay, run_task


def revising(app: sf.App, **acceptance: Any) -> sf.Task[..., Any]:
    """Defines a task whose drafts show their feedback. Only a draft with feedback passes."""

    @app.step
    async def work(feedback: str | None) -> str:
        return f"draft after {feedback}"

    @app.step
    def lint(draft: str) -> str | None:
        return "add tests" if "None" in draft else None

    options: Any = {"check": lint, **acceptance}

    @app.task(acceptance=options, lease={"limits": {"usd": 1}})
    async def write() -> str:
        draft = await work(None)
        while feedback := await sf.propose(draft):
            draft = await work(feedback.message)
        return draft

    return write


class Functions(FunctionTest):
    def test_feedback_reaches_the_code_across_replays(self) -> None:
        write = revising(self.app, review=True)
        self.serve(cache_size=0)
        handle = write.start()
        self.answer(handle, "accept-1", "reject", note="${{ shorter }}")
        self.suspended(handle, "accept-2")
        (item,) = (item for item in self.client.inbox() if item["task"] == handle.id)
        self.assertEqual(
            item["question"]["asked"]["input"], {"result": "draft after ${{ shorter }}"}
        )
        self.answer(handle, "accept-2", "approve")
        self.assertEqual(self.finish(handle), "draft after ${{ shorter }}")
        calls = "work-1 lint-1 work-2 lint-2 accept-1 work-3 lint-3 accept-2"
        self.assertEqual(list(self.statuses(handle)), calls.split())
        replay(write, handle.id)

    def test_an_edit_is_feedback_and_a_rewind_asks_again(self) -> None:
        write = revising(self.app, review={"says": "Publish?"})
        self.serve()
        handle = write.start()
        self.answer(handle, "accept-1", "modify", input={"result": "mine"})
        self.answer(handle, "accept-2", "approve")
        self.assertIn('instead: "mine"', self.finish(handle))
        self.rewind(handle, "accept-1")
        self.answer(handle, "accept-1", "approve")
        self.assertEqual(self.finish(handle), "draft after add tests")

    def test_used_up_rounds_block_until_an_operator_rewinds_or_allows_more(self) -> None:
        write = revising(self.app, review=True, rounds=2)
        worker = self.serve()
        rewound, extended, settled = handles = [write.start() for _ in range(3)]
        for handle in handles:
            self.answer(handle, "accept-1", "reject", note="too long")
            error = self.blocked(handle)
            self.assertEqual(error.type, "NotAccepted")
            self.assertRegex(error.message, "not accepted in 2 rounds.*accept-1: too long")
        self.rewind(rewound, "work-2")
        self.answer(rewound, "accept-1", "approve")
        self.assertEqual(self.finish(rewound), "draft after add tests")
        self.client.answer(settled.id, "respond", "main", input="by hand")
        self.assertEqual(self.finish(settled), "by hand")

        self.retire(worker)
        self.app = sf.App(self.server.url, self.server.token, queue=self.queue)
        revising(self.app, review=True, rounds=3)
        self.serve()
        self.answer(extended, "main", "retry")
        self.answer(extended, "accept-2", "approve")
        self.assertEqual(self.finish(extended), "draft after too long")

    def test_a_fork_with_another_input_does_not_inherit_the_verdict(self) -> None:
        @self.app.step
        def is_small(number: int) -> bool:
            return number < 10

        @self.app.task(acceptance={"check": is_small})
        async def same(number: int) -> int:
            return number

        self.serve()
        handle = same.start(1)
        self.assertEqual(self.finish(handle), 1)
        fork = self.client.task(self.client.fork(handle.id, "is_small-1", input={"number": 11}))
        self.assertIn("The check is_small failed.", self.blocked(fork).message)


class Plans(FunctionTest):
    def test_redo_passes_the_feedback_of_a_check_and_a_reviewer_to_the_handler(self) -> None:
        def draft(_: Any, attempt: sf.Attempt) -> str:
            return attempt.failure["message"] if attempt.failure else "first"

        def check(input: Any) -> None:
            if input["text"] == "first":
                raise sf.Permanent("add tests")

        self.work(draft, check)
        text, redo = "${{ steps.draft.output }}", {"on_failure": {"redo": "draft", "max": 2}}
        review = {"says": "Accept?", "input": {"text": text}}
        steps = [
            {"id": "draft", "uses": "draft"},
            {"id": "check", "uses": "check", "needs": ["draft"], "with": {"text": text}, **redo},
            {"id": "review", "uses": "approval", "needs": ["check"], "with": review, **redo},
        ]
        handle = self.client.start_plan({"kind": "write", "steps": steps, "output": text})
        self.answer(handle, "review", "reject", note="shorter")
        self.answer(handle, "review", "approve")
        self.assertRegex(self.finish(handle), r"^rejected by \S+: shorter$")


@dataclass
class Patch:
    lines: int


class Kit(unittest.TestCase):
    def setUp(self) -> None:
        self.app = sf.App()

        @self.app.step
        def small(patch: Patch) -> str | bool:
            return patch.lines < 10 or f"{patch.lines} lines"

        self.small = small

    def test_the_loop_survives_a_crash_at_every_boundary(self) -> None:
        answers = [Reject("shorter"), Modify({"result": "mine"}), True]
        run = crash_test(revising(self.app, review=True, rounds=4), approvals={"accept": answers})
        self.assertIn('instead: "mine"', run.output)

    def test_only_the_accepted_value_can_be_returned(self) -> None:
        @self.app.task(acceptance={"check": self.small, "rounds": 2})
        def tries(proposed: list[int], returned: int) -> Patch:
            patch = Patch(0)
            for patch.lines in proposed:
                with contextlib.suppress(Exception):
                    sync.propose(patch)
            patch.lines = returned
            return patch

        for proposed, returned, checks, error in [
            ([], 1, 1, None),
            ([1], 1, 1, None),
            ([1], 2, 2, None),
            ([], 11, 1, "returned a result that was not accepted.*small-1: 11 lines"),
            ([1], 11, 2, "returned a result that was not accepted.*small-2: 11 lines"),
            ([11, 12, 1], 1, 2, "not accepted in 2 rounds.*small-2: 12 lines"),
        ]:
            with self.subTest(proposed=proposed, returned=returned):
                run = run_task(tries, {"proposed": proposed, "returned": returned}, check=False)
                self.assertEqual(len(run.steps), checks)
                if error:
                    self.assertIsInstance(run.error, sf.NotAccepted)
                    self.assertRegex(str(run.error), error)
                else:
                    self.assertEqual(run.output, Patch(returned))

    def test_mistakes_name_the_fix(self) -> None:
        two = self.app.step(name="two")(lambda a, b: None)
        options: Any
        for options, message in [
            ({}, "needs a `check`, a `review` or both"),
            ({"check": len}, "@app.step"),
            ({"check": two}, "must take one argument"),
            ({"review": "ana"}, "must be True or options"),
            ({"review": True, "rounds": 0}, "at least 1"),
            ({"reviewer": True}, "unknown option 'reviewer'"),
        ]:
            with self.assertRaisesRegex((TypeError, ValueError), message):
                self.app.task(name="bad", acceptance=options)(lambda: None)
        plain = self.app.task(name="plain")(lambda: sync.propose(1))
        with self.assertRaisesRegex(sf.UsageError, "needs a task with"):
            run_task(plain)

        @self.app.task(acceptance={"check": self.small})
        def checked() -> Patch:
            return Patch(1)

        with self.assertRaisesRegex(sf.UsageError, "small-1 returned {'ok': False}"):
            run_task(checked, fakes={"small": [{"ok": False}]})

    def test_a_rejection_names_its_status_once(self) -> None:
        entry = {"step": "pay-1", "status": "rejected", "message": "rejected by user:ana: no"}
        self.assertEqual(str(sf.Rejected(entry)), "step pay-1 rejected by user:ana: no")
