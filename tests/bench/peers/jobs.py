"""The Python workers and clients. Usage: jobs.py SYSTEM (worker | client | load TASKS)"""

import asyncio
import json
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

IN_FLIGHT = 32
CHAIN_STEPS = 10
CHILDREN = 500


class Standfast:
    callers = IN_FLIGHT

    def __init__(self) -> None:
        from standfast import AsyncClient

        self.client = AsyncClient()

    def work(self) -> None:
        from standfast import Worker

        worker = Worker(concurrency=IN_FLIGHT)

        @worker.handler
        async def increment(input: dict[str, int]) -> dict[str, int]:
            return {"n": input["n"] + 1}

        worker.run()

    def plan(self, length: int) -> dict[str, Any]:
        steps: list[dict[str, Any]] = [{"id": "s0", "uses": "increment", "args": {"n": 0}}]
        for n in range(1, length):
            previous = steps[-1]["id"]
            value = {"n": "${{ steps." + previous + ".output.n }}"}
            steps.append({"id": f"s{n}", "uses": "increment", "needs": [previous], "with": value})
        return {"kind": "chain", "steps": steps}

    async def chains(self, length: int, count: int) -> None:
        for _ in range(count):
            if length == 1:
                task = await self.client.start("increment", {"n": 0}, wait_for_handlers=True)
            else:
                task = await self.client.start_plan(self.plan(length))
            assert await task.result() == {"n": length}

    async def fanout(self) -> None:
        children = {"each": list(range(CHILDREN)), "plan": self.plan(1)}
        plan = {"kind": "fanout", "steps": [{"id": "all", "uses": "task", "with": children}]}
        task = await self.client.start_plan(plan)
        assert (await task.result())["completed"] == CHILDREN


class Celery:
    callers = 1  # Its client blocks, so one caller submits many tasks and then collects them.

    def __init__(self) -> None:
        import celery

        self.celery = celery
        self.app = celery.Celery(
            broker=os.environ["STANDFAST_AMQP"],
            backend=os.environ["STANDFAST_REDIS"],
            broker_transport_options={"confirm_publish": True},
            task_acks_late=True,
            worker_concurrency=2,
            worker_enable_remote_control=False,
            worker_prefetch_multiplier=IN_FLIGHT // 2,
        )

        def increment(n: int) -> int:
            return n + 1

        def total(values: list[int]) -> int:
            return sum(values)

        self.increment, self.total = self.app.task(increment), self.app.task(total)

    def work(self) -> None:
        self.app.worker_main(["worker", "--without-gossip", "--without-mingle"])

    def start(self, length: int) -> Any:
        if length == 1:
            return self.increment.delay(0)
        return self.celery.chain(self.increment.s() for _ in range(length)).delay(0)

    async def chains(self, length: int, count: int) -> None:
        for result in [self.start(length) for _ in range(count)]:
            assert result.get() == length

    async def fanout(self) -> None:
        children = [self.increment.s(0) for _ in range(CHILDREN)]
        assert self.celery.chord(children, self.total.s()).delay().get() == CHILDREN


async def durations(call: Callable[[], Awaitable[None]], seconds: float) -> list[float]:
    """Repeats a call for some time, and returns how long each took."""
    taken: list[float] = []
    deadline = time.perf_counter() + seconds
    while (start := time.perf_counter()) < deadline:
        await call()
        taken.append(time.perf_counter() - start)
    return taken


async def rate(call: Callable[[], Awaitable[None]], callers: int, seconds: float) -> float:
    start = time.perf_counter()
    calls = await asyncio.gather(*(durations(call, seconds) for _ in range(callers)))
    return sum(map(len, calls)) / (time.perf_counter() - start)


async def measure(system: Standfast | Celery) -> None:
    async def steps_per_second(length: int, seconds: float) -> int:
        count = IN_FLIGHT // system.callers
        calls = await rate(lambda: system.chains(length, count), system.callers, seconds)
        return round(calls * count * length)

    await system.chains(1, 1)  # Waits for the worker.
    await steps_per_second(1, 1)  # Warms up.
    figures: dict[str, float] = {
        "single": await steps_per_second(1, 4),
        "chain": await steps_per_second(CHAIN_STEPS, 4),
        "fanout": round(await rate(system.fanout, 1, 1) * CHILDREN),
    }
    latency = statistics.median(await durations(lambda: system.chains(1, 1), 2))
    print(json.dumps({**figures, "latency": round(latency * 1000, 1)}))


async def load(system: Standfast | Celery, tasks: int) -> None:
    await asyncio.gather(*(system.chains(1, -(-tasks // IN_FLIGHT)) for _ in range(IN_FLIGHT)))


if __name__ == "__main__":
    name, role, *rest = sys.argv[1:]
    chosen = Celery() if name == "celery" else Standfast()
    if role == "worker":
        chosen.work()
    else:
        asyncio.run(load(chosen, int(rest[0])) if role == "load" else measure(chosen))
