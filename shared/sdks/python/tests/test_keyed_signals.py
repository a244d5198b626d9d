"""Signals that wait for their receiver, or start it."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import standfast
from function_harness import FunctionTest
from harness import until
from standfast import ApiError


class KeyedSignalTest(FunctionTest):
    def collector(self) -> Any:
        @self.app.task(name=f"collect-{self.queue}")
        async def collect(count: int, key: str | None = None) -> list[Any]:
            return [await standfast.wait_for_signal("item", key=key) for _ in range(count)]

        return collect

    def stored(self, status: str) -> list[Any]:
        return [it["payload"] for it in self.client.signals(status) if it["key"] == self.queue]

    def test_early_signals_wait_in_order_and_the_rest_expires_visibly(self) -> None:
        collect, key = self.collector(), self.queue
        self.assertRaisesRegex(ApiError, "keep", self.client.signal, "item", key=key)
        for number in (1, 2, 1, 3):
            self.client.signal("item", key=key, payload=number, id=number, keep="1h")
        self.client.signal("other", key=key, payload=4, keep=0.1)
        self.serve()
        self.assertEqual(self.finish(collect.start(2, key)), [1, 2])
        self.assertEqual(until("the expiry", lambda: self.stored("expired")), [4])
        self.assertEqual(self.stored("waiting"), [3])

    def test_concurrent_senders_start_one_task(self) -> None:
        collect = self.collector()

        def send(number: int) -> Any:
            return collect.start_or_signal(self.queue, "item", number, input={"count": 20})

        self.serve()
        with ThreadPoolExecutor(20) as pool:
            handles = list(pool.map(send, range(20)))
        self.assertEqual(
            (len({it.id for it in handles}), sum(it.created for it in handles)), (1, 1)
        )
        self.assertEqual(sorted(self.finish(handles[0])), list(range(20)))

    def test_signals_that_a_task_ends_without_start_the_next(self) -> None:
        @self.app.task
        async def hasty() -> None:
            first = await standfast.wait_for_signal("item")
            unread = asyncio.ensure_future(standfast.wait_for_signal("item"))
            await self.echo(first)
            unread.cancel()

        for number in range(6):
            hasty.start_or_signal(self.queue, "item", number)
        self.serve()
        until("all signals", lambda: len(self.runs) == 6)
        self.assertEqual(self.runs, list(range(6)))

    def test_a_late_signal_does_not_restart_a_task_with_an_idempotency_key(self) -> None:
        once = self.collector().options(key="once")
        self.serve()
        first = once.start_or_signal(self.queue, "item", 1, input={"count": 1})
        self.assertEqual(self.finish(first), [1])
        late = once.start_or_signal(self.queue, "item", 2, input={"count": 1})
        self.assertEqual((late.id, late.created, self.stored("waiting")), (first.id, False, [2]))

    def test_signals_follow_continuations(self) -> None:
        @self.app.task
        async def looping(seen: list[int]) -> list[int]:
            seen.append(await standfast.wait_for_signal("item"))
            return seen if len(seen) == 5 else await standfast.continue_as_new(seen)

        self.serve()
        handles = [looping.start_or_signal("loop", "item", n, input={"seen": []}) for n in range(5)]
        self.assertEqual(self.finish(handles[0]), list(range(5)))
