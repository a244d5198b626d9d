"""A step with `once` sends its effect at most once for a key, across tasks."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS
from standfast.testing import run_task


class Once(FunctionTest):
    def test_tasks_that_race_share_one_refund_and_another_amount_is_held(self) -> None:
        sent: list[str] = []

        @self.app.step(once="refund:${{ args.order }}")
        async def refund(order: str, cents: int) -> str:
            sent.append(order)
            return f"receipt {len(sent)}"

        @self.app.task
        async def ticket(cents: int) -> str:
            return await refund("A-17", cents)

        self.serve()
        handles = [ticket.start(10) for _ in range(5)]
        self.assertEqual({self.finish(it) for it in handles}, {"receipt 1"})
        changed = ticket.start(20)
        with self.assertRaisesRegex(sf.TaskBlocked, "different request"):
            changed.result(PATIENCE_SECONDS)
        self.answer(changed, "refund-1", "keep")
        self.assertEqual(self.finish(changed), "receipt 1")
        self.assertEqual(sent, ["A-17"])

    def test_the_kit_shares_a_key_between_calls_until_its_period_ends(self) -> None:
        sent: list[str] = []

        @self.app.step(once={"key": "mail:${{ args.to }}", "for": timedelta(days=1)})
        async def mail(to: str) -> int:
            sent.append(to)
            return len(sent)

        @self.app.task
        async def remind() -> list[int]:
            both = await asyncio.gather(mail("ana"), mail("ana"))
            await sf.sleep("25h")
            return [*both, await mail("ana")]

        self.assertEqual(run_task(remind).output, [1, 1, 2])

    def test_a_refusal_frees_the_key_and_a_failed_idempotent_call_is_resent(self) -> None:
        keys: list[str | None] = []

        class Declined(sf.NotSent, sf.Permanent): ...

        @self.app.step(effect="idempotent", once="charge:${{ args.order }}")
        async def charge(order: str, card: str) -> str:
            if card == "expired":
                raise Declined
            keys.append(sf.current_attempt().effect_key)
            if len(keys) == 1:
                raise sf.Permanent("no response")
            return card

        @self.app.task
        async def checkout() -> str:
            for card in "expired", "valid":
                try:
                    await charge("A-17", card)
                except sf.Permanent:
                    pass
            return await charge("A-17", "valid")

        self.assertEqual(run_task(checkout).output, "valid")
        self.assertEqual(keys, [keys[0]] * 2)

    def test_a_call_cannot_change_the_key(self) -> None:
        @self.app.step(once="refund:${{ args.order }}")
        async def refund(order: str) -> None: ...

        with self.assertRaisesRegex(sf.UsageError, "`once`"):
            refund.options(once="other")
        with self.assertRaisesRegex(sf.UsageError, "`effect`"):
            refund.options(effect="idempotent")

    def test_an_undo_has_as_many_attempts_as_any_step(self) -> None:
        attempts: list[int] = []

        @self.app.step(retry={"max_attempts": 5, "backoff": "0s"})
        async def release(result: str) -> None:
            attempts.append(sf.current_attempt().number)
            if len(attempts) < 5:
                raise ConnectionError

        @self.app.step(once="room", undo=release)
        async def book() -> str:
            return "room 12"

        @self.app.task
        async def trip() -> None:
            await book()
            await sf.wait_for_signal("go")

        self.serve()
        handle = trip.start()
        self.suspended(handle, "signal.go-1")
        handle.cancel(mode="undo")
        with self.assertRaises(sf.TaskCancelled):
            handle.result(PATIENCE_SECONDS)
        self.assertEqual(attempts, [1, 2, 3, 4, 5])
