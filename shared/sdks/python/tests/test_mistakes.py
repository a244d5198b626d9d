"""Common mistakes fail with an error that names the remedy."""

from __future__ import annotations

import asyncio
import unittest
from dataclasses import dataclass
from typing import Any

from standfast import AsyncAttempt, Attempt, CodecError, Permanent
from standfast.testing import run_handler


@dataclass
class Order:
    cents: int


def pay(effects: list[Any], attempt: Attempt) -> None:
    for name, request in effects:
        attempt.effect(name, "irreversible", request, str)


class Mistakes(unittest.TestCase):
    def test_an_effect_must_be_awaited(self) -> None:
        async def forgets(_: Any, attempt: AsyncAttempt) -> None:
            call = attempt.effect("pay", "irreversible", 1, lambda _: asyncio.sleep(0))
            self.addCleanup(call.close)

        self.assertRaisesRegex(Permanent, "effect pay was not awaited", run_handler, forgets)

    def test_an_effect_has_one_request(self) -> None:
        first = run_handler(pay, [("pay", 1), ("pay", 1)])
        with self.assertRaisesRegex(Permanent, "different request"):
            run_handler(pay, [("pay", 1), ("pay", 2)])
        with self.assertRaisesRegex(Permanent, "different request"):
            run_handler(pay, [("pay", 2)], receipts=first.receipts, requests=first.effects)

    def test_names_follow_the_rule_of_the_server(self) -> None:
        for name in ("", "pay ana", "-a", "é", "a\n", "a" * 65):
            with self.assertRaisesRegex(Permanent, "invalid effect name"):
                run_handler(pay, [(name, 1)])
            with self.assertRaisesRegex(Permanent, "invalid checkpoint name"):
                run_handler(lambda name, attempt: attempt.checkpoint(name), name)

    def test_unknown_and_missing_fields_are_named(self) -> None:
        def total(order: Order) -> int:
            return order.cents

        with self.assertRaisesRegex(CodecError, r"input\.note: unknown field; Order has cents"):
            run_handler(total, {"cents": 1, "note": ""})
        self.assertRaisesRegex(CodecError, "missing field `cents`", run_handler, total, {})
