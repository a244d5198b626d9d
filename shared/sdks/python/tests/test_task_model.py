"""People, completion conditions, checkpoints and operators' commands, for functions."""

from __future__ import annotations

import asyncio
from typing import Any

from typing_extensions import assert_type

import standfast as sf
from function_harness import FunctionTest
from standfast import types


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

    def test_returning_with_an_unread_signal_warns(self) -> None:
        @self.app.task
        async def careless() -> None:
            late = asyncio.ensure_future(sf.wait_for_signal("note"))
            await asyncio.wait([late, asyncio.ensure_future(sf.sleep("1ms"))], timeout=0)
            await sf.wait_for_signal("go")

        self.serve()
        self.suspended(handle := careless.start(), "signal.go-1")
        with self.assertLogs("standfast", "WARNING") as logs:
            handle.signal("note")
            handle.signal("go")
            self.finish(handle)
        self.assertIn("without receiving the signal of signal.note-1", logs.output[0])
