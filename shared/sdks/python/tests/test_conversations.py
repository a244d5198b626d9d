"""Conversations on a real server."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import json
import threading
import unittest
from decimal import Decimal
from pathlib import Path
from typing import Any

import standfast
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast import ApiError, Client, QueueFull, ResultTimeout, TaskCancelled, TaskFailed, Turn
from standfast._functions.patches import patch


@dataclasses.dataclass
class Cart:
    prices: list[Decimal] = dataclasses.field(default_factory=list)


class ConversationTest(FunctionTest):
    def setUp(self) -> None:
        super().setUp()
        self.paid: list[str] = []

    def define(self, **options: Any) -> Any:
        """Messages are commands: `wait`, `pay`, `ask`, `fail`, or anything else."""

        @self.app.step(effect="irreversible")
        async def pay(what: str) -> None:
            self.paid.append(what)

        @self.app.step(cost={"usd": 1})
        async def think(history: list[str]) -> int:
            standfast.current_attempt().emit(history[-1])
            return len(history)

        @self.app.conversation(name=f"chat-{self.queue}", **options)
        async def chat(history: list[str], text: str) -> int:
            history.append(text)
            if "pay" in text:
                await pay.options(approval="ask" in text)("refund")
            if "wait" in text:
                await standfast.wait_for_signal("go")
            if "fail" in text:
                raise standfast.Permanent("no")
            history += await standfast.new_messages()
            return await think(history)

        return chat

    def reply(self, turn: Turn[Any]) -> Any:
        turn.result(PATIENCE_SECONDS)
        return self.finish(turn.task())

    def waiting(self, turn: Turn[Any]) -> Any:
        self.suspended(task := turn.task(PATIENCE_SECONDS), "signal.go-1")
        return task

    def test_messages_sent_before_any_worker_run_in_order_and_once(self) -> None:
        chat = self.define()
        self.assertEqual((chat.state("a/1"), chat.info("a/1"), chat.stop("a/1")), ([], None, False))
        turns = [chat.send("a/1", text * 300, id=text) for text in "abac"]
        self.assertEqual([it.duplicate for it in turns], [False, False, True, False])
        with self.assertRaises(ResultTimeout):
            turns[-1].result(0.05)
        self.serve(cache_size=0)
        self.assertEqual([self.reply(it) for it in turns], [1, 2, 1, 3])
        history = [text * 300 for text in "abc"]
        self.assertEqual(chat.state("a/1"), history)
        self.assertEqual(
            self.client.step(turns[-1].task().id, "think-1")["input"], {"history": history}
        )
        self.assertEqual(self.reply(self.client.conversation(chat.name).send(2, "other")), 1)

    def test_a_synchronous_function_keeps_the_types_of_its_state(self) -> None:
        @self.app.conversation(state=Cart)
        def shop(cart: Cart, price: Decimal) -> str:
            cart.prices += [price, *standfast.sync.new_messages()]
            return f"{standfast.conversation_key()}: {sum(cart.prices)}"

        async def use() -> Any:
            await shop.send_async(7, Decimal("1.10"))
            turn = await shop.send_async(7, Decimal("2.20"))
            return await turn.result(PATIENCE_SECONDS), await shop.state_async(7)

        self.serve()
        self.assertEqual(asyncio.run(use()), ("7: 3.30", Cart([Decimal("1.10"), Decimal("2.20")])))

    def test_a_turn_that_an_operator_completes_keeps_its_state(self) -> None:
        chat = self.define()
        self.serve()
        first = chat.send("k", "pay and fail")
        self.answer(first.task(PATIENCE_SECONDS), "main", "respond", input=0)
        self.assertEqual([self.reply(first), self.reply(chat.send("k", "next"))], [0, 2])
        self.assertEqual(chat.state("k"), ["pay and fail", "next"])

    def test_a_turn_that_paid_before_it_was_stopped_passes_on_its_receipt(self) -> None:
        chat = self.define()
        self.serve()
        self.waiting(chat.send("k", "pay and wait"))
        chat.stop("k")
        again = chat.send("k", "pay")
        self.assertEqual((self.reply(again), self.paid), (2, ["refund"]))

    def test_a_state_that_would_be_lost_is_an_error(self) -> None:
        counter = self.app.conversation(name="counter", state=int)(lambda count, message: count)
        self.serve()
        self.assertIn("changed in place", str(self.blocked(counter.send("k", "").task())))

    def test_a_message_of_the_wrong_type_and_a_plain_start_are_refused(self) -> None:
        chat = self.define()
        self.serve()
        with self.assertRaisesRegex(ApiError, "string"):
            self.client.conversation(chat.name).send("k", {"text": "hi"})
        with self.assertRaisesRegex(ApiError, "conversation"):
            self.client.start_function(chat.name, {"message": "hi"})

    def test_steering_messages_join_the_running_turn(self) -> None:
        chat = self.define(busy="steer")
        self.serve(cache_size=0)
        first = self.waiting(chat.send("k", "wait"))
        later = [chat.send("k", text) for text in "ab"]
        self.assertIn("2 later messages", json.dumps(self.client.explain(first.id)))
        first.signal("go")
        self.assertEqual([(self.reply(it), it.task().id) for it in later], [(3, first.id)] * 2)
        self.assertRaisesRegex(standfast.UsageError, "steered", later[0].edit, "A")
        self.rewind(first, "turn.messages-1")
        self.assertEqual(self.reply(chat.send("k", "c")), 4)
        self.assertEqual(chat.state("k"), ["wait", "a", "b", "c"])

    def test_interrupted_turns_keep_their_messages(self) -> None:
        chat = self.define(busy="interrupt")
        early = [chat.send("k", text) for text in ("pay", "b", "wait")]
        self.serve()
        self.waiting(early[-1])
        self.assertEqual(self.reply(chat.send("k", "d")), 4)
        for turn in early:
            self.assertRaisesRegex(TaskCancelled, "interrupted", turn.result, PATIENCE_SECONDS)
        self.assertEqual(self.paid, [])

    def test_a_busy_conversation_can_reject_messages(self) -> None:
        chat = self.define(busy="reject")
        first = chat.send("k", "a", id="a")
        self.assertRaisesRegex(ApiError, "busy", chat.send, "k", "b")
        self.assertTrue(chat.send("k", "a", id="a").duplicate)
        self.serve()
        self.assertEqual([self.reply(first), self.reply(chat.send("k", "b"))], [1, 2])

    def test_a_late_stop_does_not_end_the_next_turn(self) -> None:
        chat = self.define()
        self.serve()
        first, second = chat.send("k", "wait"), chat.send("k", "wait")
        self.waiting(first)
        self.assertTrue(chat.stop("k"))
        task = self.waiting(second)
        self.assertFalse(first.stop())
        task.signal("go")
        self.assertEqual(self.reply(second), 2)

    def test_a_stop_ends_a_model_call_but_lets_an_effect_finish(self) -> None:
        started, release = threading.Semaphore(0), threading.Event()

        @self.app.step
        async def slow() -> str:
            started.release()
            await asyncio.to_thread(release.wait)
            return "done"

        @self.app.conversation
        async def stoppable(log: list[str], effect: str) -> None:
            log.append(effect)
            log.append(await slow.options(effect=effect)())
            await self.echo("never")

        self.serve()
        self.addCleanup(release.set)
        for effect in ("none", "irreversible"):
            turn = stoppable.send("k", effect)
            self.assertTrue(started.acquire(timeout=PATIENCE_SECONDS))
            turn.stop()
        release.set()
        self.assertRaises(TaskCancelled, turn.result, PATIENCE_SECONDS)
        self.assertEqual((stoppable.state("k"), self.runs), (["none", "irreversible", "done"], []))

    def test_a_blocked_turn_keeps_later_messages_until_it_is_stopped(self) -> None:
        chat = self.define()
        self.serve()
        failed = chat.options(on_failure="fail").send("k", "fail")
        blocked, last = chat.send("k", "fail"), chat.send("k", "c")
        self.assertRaises(TaskFailed, failed.result, PATIENCE_SECONDS)
        self.blocked(blocked.task())
        self.assertEqual(chat.info("k")["waiting"], 1)
        blocked.stop()
        self.assertEqual(self.reply(last), 2)

    def test_a_failed_turn_keeps_the_record_of_its_side_effect(self) -> None:
        chat = self.define(on_failure="fail")
        self.serve()
        self.reply([chat.send("k", text) for text in ("fail", "pay, then fail", "c")][-1])
        self.assertEqual(chat.state("k"), ["pay, then fail", "c"])

    def test_a_preview_is_outdated_by_a_later_turn(self) -> None:
        chat = self.define()
        self.serve()
        self.reply(first := chat.send("k", "a"))
        digest = self.client.rewind_plan(task := first.task().id, "main")["digest"]
        self.reply(chat.send("k", "pay"))
        self.assertRaisesRegex(ApiError, "preview", self.client.rewind, task, digest, "main")

    def test_editing_a_message_reruns_later_turns_without_their_effects(self) -> None:
        chat = self.define()
        self.serve()
        turns = [chat.send("k", text) for text in ("a", "b", "ask pay", "pay")]
        self.answer(turns[2].task(), "pay-1", "approve")
        self.assertEqual((self.reply(turns[3]), len(self.paid)), (4, 2))
        seen = next(it for it in chat.stream("k") if it["type"] == "end" and it["turn"] == 4)
        preview = turns[1].edit("B")
        self.assertEqual([(it["turns"], it["effects"]) for it in preview["tasks"]], [(2, 2)])
        again = turns[2].task(PATIENCE_SECONDS)
        self.assertTrue(until("the approval", again.holds)[0]["question"]["confirmed_effects"])
        self.answer(again, "pay-1", "approve")
        self.assertEqual((self.reply(turns[3]), len(self.paid)), (4, 2))
        self.assertEqual(chat.state("k"), ["a", "B", "ask pay", "pay"])
        rewound, edited = itertools.islice(chat.stream("k", seen["id"]), 2)
        self.assertEqual(
            (rewound["type"], rewound["turn"], edited["message"]["payload"]), ("rewind", 2, "B")
        )
        self.assertEqual((self.reply(chat.send("k", "pay")), len(self.paid)), (5, 3))

    def test_a_second_edit_counts_the_effects_that_the_first_has_not_reused(self) -> None:
        chat = self.define()
        self.serve()
        turns = [chat.send("k", text) for text in ("a", "b", "ask pay")]
        self.answer(turns[2].task(), "pay-1", "approve")
        self.reply(turns[2])
        for index, text in ((1, "B"), (1, "BB"), (0, "A")):
            self.assertEqual([it["effects"] for it in turns[index].edit(text)["tasks"]], [1])
            until("the approval", turns[2].task(PATIENCE_SECONDS).holds)
        self.answer(turns[2].task(), "pay-1", "approve")
        self.assertEqual((self.reply(turns[2]), len(self.paid)), (3, 1))

    def test_all_turns_share_a_budget(self) -> None:
        chat = self.define(budget={"usd": 2}, lease={"limits": {"usd": 1}})
        self.serve()
        last = [chat.send("k", text) for text in "abc"][-1].task(PATIENCE_SECONDS)
        hold = until("the limit", last.holds)[0]
        self.assertEqual(chat.info("k")["limits"][0]["spent_micros"], 2_000_000)
        self.assertIn("conversation", json.dumps(hold))
        last.answer(hold, "grant", input={"usd": 3})
        self.assertEqual(self.finish(last), 3)
        chat.close("k")
        self.assertEqual(self.reply(chat.send("k", "new")), 1)

    def test_one_stream_has_all_turns_until_the_close(self) -> None:
        chat = self.define()
        self.serve()
        turns = [chat.send("k", text) for text in ("a", "wait", "c")]
        self.waiting(turns[1])
        self.assertTrue(chat.close("k"))
        events = list(chat.stream("k", from_turn=1))
        kinds = " ".join(f"{it['type']}{it['turn']}" for it in events)
        self.assertEqual(kinds, "message1 chunk1 end1 message2 end2 message3 closed3")
        for index, event in enumerate(events[:-1]):
            self.assertEqual(next(chat.stream("k", event["id"]))["id"], events[index + 1]["id"])
        self.assertRaisesRegex(TaskCancelled, "closed", turns[2].result, PATIENCE_SECONDS)
        self.assertEqual((chat.state("k"), chat.close("k")), ([], False))

    def test_an_idle_conversation_expires(self) -> None:
        chat = self.define(expires=0.2)
        self.serve()
        self.reply(chat.send("k", "a"))
        until("the expiry", lambda: chat.info("k")["status"] == "closed")
        self.assertEqual(self.reply(chat.send("k", "b")), 1)

    def test_a_full_mailbox_pushes_back(self) -> None:
        chat = self.define()
        self.serve()
        self.waiting(chat.send("k", "wait"))
        for _ in range(250):
            chat.send("k", "more")
        with Client(self.server.url, self.server.token, patience=0) as hasty:
            self.assertRaises(QueueFull, hasty.conversation(chat.name).send, "k", "more")

    def test_a_retried_step_sends_its_messages_once(self) -> None:
        chat = self.define()

        @self.app.step(retry={"backoff": "1ms"})
        def notify() -> list[int]:
            self.runs.append(numbers := [chat.send("k", "same").number for _ in range(2)])
            if len(self.runs) == 1:
                raise OSError
            return numbers

        caller = self.app.task(name="caller")(lambda: notify())
        direct = self.app.task(name="direct")(lambda: chat.send("k", "x"))
        self.serve()
        self.assertEqual(self.finish(caller.start()), [1, 2])
        self.assertIn("@app.step", str(self.blocked(direct.start())))


class PatchTest(unittest.TestCase):
    def test_the_shared_vectors(self) -> None:
        for case in json.loads((Path(__file__).parents[2] / "vectors/patches.json").read_bytes()):
            with self.subTest(case["name"]):
                self.assertEqual(patch(case["base"], case["value"]), case["patch"])
