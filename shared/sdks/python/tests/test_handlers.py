"""Calling conventions, and `standfast.testing`, which shares them with the worker."""

from __future__ import annotations

import asyncio
import functools
import unittest
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from standfast import AsyncAttempt, Attempt, LimitReached, Permanent, Worker
from standfast.testing import run_handler

Function = Callable[..., Any]


def double(amount: Decimal, attempt: Attempt, factor: int = 2) -> str:
    return attempt.effect("double", "idempotent", amount, lambda _: str(amount * factor))


async def double_async(amount: Decimal, attempt: AsyncAttempt, factor: int = 2) -> str:
    return await attempt.effect(
        "double", "idempotent", amount, lambda _: asyncio.sleep(0, str(amount * factor))
    )


def bare(function: Function) -> Function:
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


def wrapped(function: Function) -> Function:
    return functools.wraps(function)(bare(function))


@dataclass
class Doubler:
    async def __call__(self, amount: Decimal, *, attempt: AsyncAttempt) -> str:
        return await double_async(amount, attempt)

    @wrapped
    def method(self, amount: Decimal) -> str:
        return str(amount * 2)


class Handlers(unittest.TestCase):
    def test_any_callable_is_a_handler(self) -> None:
        def input_only(amount: Decimal) -> str:
            return str(amount * 2)

        @functools.wraps(double)
        async def in_thread(*args: Any) -> Any:
            return await asyncio.to_thread(double, *args)

        def unresolved(amount: Any) -> str:
            return str(Decimal(amount) * 2)

        unresolved.__annotations__["amount"] = "OnlyForTypeCheckers"
        handlers: list[Function] = [
            double,
            double_async,
            wrapped(double),
            wrapped(wrapped(double_async)),
            bare(bare(input_only)),
            functools.partial(double, factor=2),
            functools.partial(wrapped(double_async), factor=2),
            functools.cache(input_only),
            Doubler(),
            Doubler().method,
            in_thread,
            lambda amount, attempt: double_async(Decimal(amount), attempt),
            lambda amount, factor=2: str(Decimal(amount) * factor),
            lambda: "2.20",
        ]
        for index, handler in enumerate(handlers):
            with self.subTest(index):
                self.assertEqual(run_handler(handler, Decimal("1.10")).output, "2.20")
        self.assertRaisesRegex(ValueError, "outside `if TYPE_CHECKING`", run_handler, unresolved, 1)

    def test_several_data_parameters_get_a_clear_error(self) -> None:
        def add(x: int, y: int) -> int:
            return x + y

        usage = r"\(x, y\) must take \(input\) or \(input, attempt\)"
        self.assertRaisesRegex(TypeError, usage, Worker.local().handler, add)
        for value in ({"x": 1, "y": 2}, [1, 2], 1):
            self.assertRaisesRegex(Permanent, usage, run_handler, lambda x, y: x + y, value)
        self.assertEqual(run_handler(lambda x, y: y.number).output, 1)

    def test_a_run_records_what_the_handler_did(self) -> None:
        def busy(_: Any, attempt: Attempt) -> None:
            attempt.log("one")
            attempt.progress(f"after {attempt.last_progress}")
            attempt.cost(usd=0.75)
            self.assertRaises(LimitReached, attempt.reserve, usd=0.5)
            attempt.artifact("copy", attempt.input_artifact("draft", "notes"))
            attempt.add_step({"id": "next", "uses": double, "args": Decimal(1)})
            attempt.set_result({1})

        run = run_handler(
            busy, last_progress="7", limits={"usd": 1}, input_artifacts={("draft", "notes"): b"x"}
        )
        self.assertEqual((run.logs, run.progress, run.cost), (["one"], ["after 7"], {"usd": 0.75}))
        self.assertEqual((run.artifacts, run.result), ({"copy": b"x"}, [1]))
        self.assertEqual(run.steps, [{"id": "next", "uses": "double", "args": "1"}])

    def test_a_retry_reuses_the_receipts(self) -> None:
        def flaky(amount: Decimal, attempt: Attempt) -> str:
            return double(amount, attempt) * (1 // (attempt.number - 1))

        first = run_handler(flaky, 2, check=False)
        self.assertIsInstance(first.error, ZeroDivisionError)
        second = run_handler(flaky, 2, number=2, receipts=first.receipts)
        self.assertEqual((first.effects, second.effects, second.output), ({"double": "2"}, {}, "4"))
