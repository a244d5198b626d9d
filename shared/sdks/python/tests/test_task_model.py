"""People, completion conditions, checkpoints and operators' commands, for functions."""

from __future__ import annotations

import asyncio
import unittest
from typing import Any

from typing_extensions import assert_type

import standfast as sf
from function_harness import FunctionTest
from harness import until
from standfast import sync, types
from standfast.testing import TaskStuck, crash_test, run_task

DRAFT = "checkpoint.drafted-1/draft.md"


class Commands(FunctionTest):
    def trip(self) -> sf.TaskHandle[Any]:
        @self.app.step
        async def release(booking: str) -> None:
            self.runs.append(f"released {booking}")

        @self.app.step(effect="idempotent", undo=release)
        async def book(city: str) -> str:
            return f"{city}-1"

        @self.app.task
        async def trip() -> None:
            while True:
                await book("rome")
                await sf.wait_for_signal("more")

        self.serve()
        self.suspended(handle := trip.start(), "signal.more-1")
        return handle

    def test_effects_are_listed_with_their_requests_and_receipts(self) -> None:
        handle = self.trip()
        (effect,) = assert_type(handle.effects(), list[types.Effect])
        self.assertEqual((effect["step"], effect["standing"]), ("book-1", "landed"))
        self.assertEqual(effect["request"], {"value": {"city": "rome"}})
        self.assertEqual(effect["receipt"], {"value": "rome-1"})
        self.assertEqual(list(self.client.effects(handle.id)), [effect])

    def test_effects_include_those_of_descendants_on_request(self) -> None:
        @self.app.step(effect="idempotent")
        async def notify(who: str) -> str:
            return who

        @self.app.task
        async def relay(depth: int) -> None:
            await notify(f"depth {depth}")
            if depth < 2:
                await relay(depth + 1)

        self.serve()
        self.finish(handle := relay.start(0))
        self.assertEqual(len(handle.effects()), 1)
        own, child, grandchild = effects = handle.effects(children=True)
        self.assertEqual(
            [it["receipt"]["value"] for it in effects], ["depth 0", "depth 1", "depth 2"]
        )
        self.assertNotIn("task", own)
        self.assertEqual(self.client.get(grandchild["task"])["parent"]["id"], child["task"])

    def test_an_approval_below_a_paused_child_is_shown_at_the_root(self) -> None:
        ids: dict[int, str] = {}

        @self.app.task
        async def relay(depth: int) -> None:
            ids[depth] = sf.current_attempt().task
            await (relay(depth + 1) if depth < 2 else self.echo.options(approval=True)(1))

        def approvals() -> list[Any]:
            holds = self.client.explain(handle.id)["why"]["holds"]
            return [it for it in holds if it["reason"] == "approval"]

        self.serve()
        handle = relay.start(0)
        until("the approval", approvals)
        self.client.pause(ids[1])
        self.assertEqual(len(approvals()), 1)

    def test_effects_of_children_are_read_from_every_page(self) -> None:
        @self.app.step(effect="idempotent")
        async def notify() -> None:
            pass

        self.serve()
        count = 51  # A page has 50 items.
        plan = {"kind": "one", "steps": [{"id": "send", "uses": "notify", "queue": self.queue}]}
        steps = [{"id": f"s{n}", "uses": "timer", "with": {"for": "1ms"}} for n in range(count)]
        fan = {"id": "fan", "uses": "task", "with": {"each": list(range(count)), "plan": plan}}
        self.finish(handle := self.client.start_plan({"kind": "all", "steps": [*steps, fan]}))
        self.assertEqual(len({it["task"] for it in handle.effects(children=True)}), count)

    def test_a_cancellation_happens_only_as_previewed(self) -> None:
        handle = self.trip()
        outdated = handle.preview_cancel(mode="undo")
        fates = [item["fate"] for item in outdated["items"] if item["kind"] == "effect"]
        self.assertEqual(fates, ["undone"])
        handle.signal("more")
        self.suspended(handle, "signal.more-2")
        with self.assertRaises(sf.ApiError) as caught:
            handle.cancel(preview=outdated)
        self.assertEqual(caught.exception.type, "plan_moved")
        preview = handle.preview_cancel(mode="undo")
        self.assertRaisesRegex(sf.UsageError, "mode", handle.cancel, mode="halt", preview=preview)
        self.assertEqual(handle.status()["status"], "pending")
        handle.cancel("plans changed", preview=preview)
        self.assertEqual(self.client.wait(handle.id)["state"], "cancelled")
        self.assertEqual(self.runs, ["released rome-1"] * 2)

    def test_an_async_handle_hands_over_escalates_and_takes(self) -> None:
        @self.app.task
        async def review() -> Any:
            await self.echo.options(approval=True)(1)
            return await self.echo.options(queue="unstaffed")(2)

        async def operate(id: str) -> None:
            async with sf.AsyncClient(self.server.url, self.server.token) as client:
                task = client.task(id)
                self.assertEqual((await task.hand_over("user:ben", "leave"))["owner"], "user:ben")
                self.assertTrue((await task.escalate("echo-1", "group:finance"))["changed"])
                self.assertIn("group:finance", (await client.question(id, "echo-1"))["by"])
                self.assertEqual(await task.effects(), [])
                self.assertEqual((await task.preview_cancel())["mode"], "halt")

        self.serve(queues=self.queue)
        self.suspended(handle := review.start(), "echo-1")
        asyncio.run(operate(handle.id))
        self.answer(handle, "echo-1", "approve")
        self.suspended(handle, "echo-2")
        self.assertEqual(handle.take("echo-2", "by hand")["step_state"], "held")
        self.client.answer(handle.id, "respond", "echo-2", input="manual")
        self.assertEqual((self.finish(handle), self.runs), ("manual", [1]))


class Policy(FunctionTest):
    def test_every_start_changes_only_the_named_lease_terms(self) -> None:
        @self.app.task(lease={"effects": ["idempotent"], "limits": {"usd": 2, "tokens": 9}})
        async def agent() -> str:
            return sf.current_attempt().task

        lease = {"for": "1h", "limits": {"usd": 1}}

        @self.app.task
        async def parent() -> list[str]:
            changed = agent.options(lease=lease)
            return [await changed(), (await changed.start_async()).id]

        early = [
            agent.options(lease=lease).start().id,
            self.client.start(agent, {}, lease=lease, wait_for_handlers=True).id,
        ]
        self.serve()
        for task in early + self.finish(parent.start()):
            found = self.client.lease(task)
            limits = {limit["meter"]: limit["limit_micros"] / 1e6 for limit in found["limits"]}
            self.assertEqual((found["effects"], limits), (["idempotent"], {"usd": 1, "tokens": 9}))
            self.assertIn("ends_at", found)

    def test_a_task_can_return_with_an_unread_signal(self) -> None:
        @self.app.task
        async def careless() -> None:
            late = asyncio.ensure_future(sf.wait_for_signal("note"))
            await asyncio.wait([late, asyncio.ensure_future(sf.sleep("1ms"))], timeout=0)
            await sf.wait_for_signal("go")

        self.serve()
        self.suspended(handle := careless.start(), "signal.go-1")
        with self.assertNoLogs("standfast", "WARNING"):
            handle.signal("note")
            handle.signal("go")
            self.finish(handle)


class Definitions(FunctionTest):
    def test_a_function_has_an_owner_and_operators(self) -> None:
        @self.app.task(owner="user:ana", operators="group:ops", viewers=["user:eve"])
        async def owned() -> None: ...

        self.serve()
        for handle in (owned.start(), self.client.start_function("owned")):
            task = self.client.get(handle.id)
            people = task["owner"], task["operators"], task["viewers"]
            self.assertEqual(people, ("user:ana", ["group:ops"], ["user:eve"]))

    def test_a_task_completes_only_if_its_conditions_hold(self) -> None:
        report = _report(self.app)
        self.serve()
        self.assertEqual(self.finish(report.start("text", 3)), {"pages": 3})
        self.assertIn("`complete_when` is false", self.blocked(report.start("text", 0)).message)
        self.assertIn(DRAFT, self.blocked(report.start(None, 3)).message)

    def test_a_checkpoint_has_an_artifact_and_a_next_action(self) -> None:
        @self.app.task(lease={"tools": ["echo"]})
        def write() -> None:
            sync.checkpoint("drafted", artifacts={"draft.md": "text"}, next_action="Ask legal")
            sync.wait_for_signal("go")
            sync.checkpoint("reviewed", next_action="Publish")
            sync.wait_for_signal("go")
            sync.checkpoint("published")

        self.serve(cache_size=0)
        self.suspended(handle := write.start(), "signal.go-1")
        self.assertEqual(self.client.artifact(handle.id, *DRAFT.split("/")), b"text")
        self.assertIn("next action: Ask legal", self.client.explain(handle.id)["stands"]["text"])
        handle.signal("go")
        until("the review", lambda: self.client.get(handle.id).get("next_action") == "Publish")
        handle.signal("go")
        self.finish(handle)
        self.assertNotIn("next_action", self.client.get(handle.id))
        named = [
            (it["name"], it.get("next_action"), [file["name"] for file in it["artifacts"]])
            for it in self.client.checkpoints(handle.id)["checkpoints"]
            if "name" in it
        ]
        expected = [("drafted", "Ask legal", ["draft.md"]), ("reviewed", "Publish", [])]
        self.assertEqual(named, [*expected, ("published", None, [])])


class InKit(unittest.TestCase):
    def test_checkpoints_and_conditions_apply_as_on_a_server(self) -> None:
        report = _report(sf.App())
        run = crash_test(report, {"text": "text", "pages": 3})
        self.assertEqual((run.checkpoints, run.next_action), (["drafted"], "Ask legal"))
        self.assertEqual((run.artifacts, run.steps), ({DRAFT: b"text"}, []))
        with self.assertRaisesRegex(TaskStuck, "`complete_when` is false"):
            run_task(report, {"text": "text", "pages": 0})
        with self.assertRaisesRegex(TaskStuck, "draft.md` does not exist"):
            run_task(report, {"text": None, "pages": 3})


def _report(app: sf.App) -> sf.Task[..., Any]:
    condition = f'steps.main.output.pages > 0 && artifacts["{DRAFT}"].bytes > 0'

    @app.task(artifacts=DRAFT, complete_when=condition, lease={"tools": []})
    async def report(text: str | None, pages: int) -> dict[str, int]:
        files = {"draft.md": text} if text else {}
        await sf.checkpoint("drafted", artifacts=files, next_action="Ask legal")
        return {"pages": pages}

    return report
