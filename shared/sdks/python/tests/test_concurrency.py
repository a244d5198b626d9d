"""`concurrency="auto"` follows the load."""

from __future__ import annotations

import asyncio
import tempfile
import unittest
from pathlib import Path
from typing import Any

from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast import Worker
from standfast._worker.load import memory_limit
from standfast._worker.slots import CREDIT_MAX, Load, Slots, next_limit


def settled(limit: int, load: Load) -> int:
    for _ in range(100):
        limit = next_limit(limit, load)
    return limit


class Limits(unittest.TestCase):
    def test_full_slots_grow_up_to_the_maximum(self) -> None:
        limits = [32]
        for _ in range(100):
            limits.append(next_limit(limits[-1], Load(peak=limits[-1])))
        self.assertEqual((limits[:6], limits[-1]), ([32, 64, 128, 256, 384, 512], 10_000))

    def test_the_limit_decays_with_use(self) -> None:
        limits = [settled(1000, Load(peak)) for peak in (600, 100, 0)]
        self.assertEqual(limits, [728, 200, 32])

    def test_lag_and_memory_stop_growth_and_then_shrink(self) -> None:
        for load in (Load(100, lag_seconds=0.15), Load(100, memory=0.8)):
            self.assertEqual(settled(100, load), 100)
        for load in (Load(100, lag_seconds=1), Load(100, memory=0.9)):
            self.assertEqual((next_limit(200, load), settled(200, load)), (90, 8))
        self.assertEqual(next_limit(8, Load(0)), 32)

    def test_threads_limit_only_the_work_that_needs_them(self) -> None:
        for count in (32, 50, 64, 200):
            self.assertEqual(next_limit(count, Load(count, threads=count)), 64)
        self.assertEqual(next_limit(1000, Load(1000, threads=10)), 1128)
        self.assertEqual(next_limit(32, Load(32, threads=512)), 8)

    def test_slots_above_the_limit_return_no_credit(self) -> None:
        slots = Slots("auto")
        for _ in range(slots.grant()):
            slots.take()
        slots.limit, granted = 30, []
        for _ in range(4):
            slots.used -= 1
            granted.append(slots.grant(1))
        self.assertEqual(granted, [0, 0, 1, 1])

    def test_only_automatic_credit_is_capped(self) -> None:
        self.assertEqual(Slots(5000).grant(), 5000)
        slots = Slots("auto")
        slots.limit = 5000
        self.assertEqual((slots.grant(), slots.grant()), (CREDIT_MAX, 0))
        slots.take()
        self.assertEqual(slots.grant(), 1)

    def test_the_memory_limit_of_a_parent_cgroup_applies(self) -> None:
        versions = {"0::/a/b": "a/memory.max", "4:memory:/a/b": "memory/memory.limit_in_bytes"}
        for group, limit in versions.items():
            files = {
                "proc/self/cgroup": group,
                "sys/fs/cgroup/a/b/memory.max": "max",
                f"sys/fs/cgroup/{limit}": "4096",
            }
            with tempfile.TemporaryDirectory() as root:
                for name, text in files.items():
                    Path(root, name).parent.mkdir(parents=True, exist_ok=True)
                    Path(root, name).write_text(f"{text}\n")
                self.assertEqual(memory_limit(Path(root)), 4096)

    def test_other_values_are_rejected(self) -> None:
        values: list[Any] = [0, -1, 1.5, "8", "Auto", None]
        for value in values:
            with self.assertRaisesRegex(ValueError, 'an integer of at least 1 or "auto", not'):
                Worker(concurrency=value)


class AutomaticWorkers(FunctionTest):
    def test_waiting_tasks_are_all_admitted(self) -> None:
        count, arrived, everyone = CREDIT_MAX + 20, set[int](), asyncio.Event()

        @self.app.step
        async def meet(number: int) -> int:
            arrived.add(number)
            if len(arrived) == count:
                everyone.set()
            await everyone.wait()
            return number

        @self.app.task
        async def agent(number: int) -> int:
            return await meet(number)

        def limits() -> list[int | None]:
            return [
                w.get("concurrency") for w in self.client.workers() if w["worker"].startswith("py-")
            ]

        self.serve(concurrency="auto")
        handles = [agent.start(number) for number in range(count)]
        self.assertEqual([it.result(PATIENCE_SECONDS) for it in handles], list(range(count)))
        until("the idle limit", lambda: limits() == [32])
