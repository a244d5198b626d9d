"""The Python workers and clients.

Usage: jobs.py SYSTEM (worker | client SECONDS JOB... | load TASKS)
"""

import asyncio
import json
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

IN_FLIGHT = 32
CHAIN_STEPS = 10
CHILDREN = 500


class Standfast:
    callers = IN_FLIGHT

    def __init__(self) -> None:
        from standfast import App, AsyncClient

        self.app, self.client = App(), AsyncClient()

        @self.app.step
        async def add_one(n: int) -> int:
            return n + 1

        @self.app.task
        async def count(length: int) -> int:
            value = 0
            for _ in range(length):
                value = await add_one(value)
            return value

        self.count = count

    def work(self) -> None:
        worker = self.app.worker(concurrency=IN_FLIGHT)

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

    async def functions(self, length: int, count: int) -> None:
        for _ in range(count):
            task = await self.count.start_async(length)
            assert await task.result() == length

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


class Dbos:
    """Calls workflows directly from threads, which avoids the polling delay of DBOS's queues."""

    callers = IN_FLIGHT

    def __init__(self) -> None:
        from dbos import DBOS

        DBOS(
            config={
                "name": "bench",
                "system_database_url": os.environ["BENCH_POSTGRES"],
                "sys_db_pool_size": IN_FLIGHT + 8,
                "run_admin_server": False,
                "log_level": "ERROR",
            }
        )

        def add_one(n: int) -> int:
            return n + 1

        def count(length: int) -> int:
            value = 0
            for _ in range(length):
                value = step(value)
            return value

        def parent() -> int:
            children = [DBOS.start_workflow(self.count, 1) for _ in range(CHILDREN)]
            return sum(child.get_result() for child in children)

        step = DBOS.step()(add_one)
        self.count, self.parent = DBOS.workflow()(count), DBOS.workflow()(parent)
        self.threads = ThreadPoolExecutor(IN_FLIGHT)
        self.close = DBOS.destroy
        DBOS.launch()

    async def chains(self, length: int, count: int) -> None:
        for _ in range(count):
            assert await asyncio.wrap_future(self.threads.submit(self.count, length)) == length

    functions = chains

    async def fanout(self) -> None:
        assert await asyncio.wrap_future(self.threads.submit(self.parent)) == CHILDREN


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


async def measure(system: Standfast | Celery | Dbos, seconds: float, jobs: list[str]) -> None:
    async def throughput(job: Callable[[int, int], Awaitable[None]], length: int) -> int:
        count = IN_FLIGHT // system.callers
        await rate(lambda: job(length, count), system.callers, seconds / 4)  # Warms up.
        calls = await rate(lambda: job(length, count), system.callers, seconds)
        return round(calls * count * length)

    await system.chains(1, 1)  # Waits for the worker.
    figures: dict[str, float] = {}
    if "single" in jobs:
        figures["single"] = await throughput(system.chains, 1)
    if "chain" in jobs:
        figures["chain"] = await throughput(system.chains, CHAIN_STEPS)
    if "function" in jobs and not isinstance(system, Celery):
        figures["function"] = await throughput(system.functions, CHAIN_STEPS)
    if "fanout" in jobs:
        figures["fanout"] = round(await rate(system.fanout, 1, seconds / 4) * CHILDREN)
    if "latency" in jobs:
        idle = await durations(lambda: system.chains(1, 1), seconds / 2)
        figures["latency"] = round(statistics.median(idle) * 1000, 1)
    print(json.dumps(figures))


async def load(system: Standfast | Celery, tasks: int) -> None:
    await asyncio.gather(*(system.chains(1, -(-tasks // IN_FLIGHT)) for _ in range(IN_FLIGHT)))


def main(name: str, role: str, amount: str = "0", *jobs: str) -> None:
    if name == "dbos":
        with closing(Dbos()) as dbos:
            asyncio.run(measure(dbos, float(amount), list(jobs)))
        return
    system = Celery() if name == "celery" else Standfast()
    if role == "worker":
        system.work()
    elif role == "load":
        asyncio.run(load(system, int(amount)))
    else:
        asyncio.run(measure(system, float(amount), list(jobs)))


if __name__ == "__main__":
    main(*sys.argv[1:])
