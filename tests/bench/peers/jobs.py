"""The Python workers and clients. compare.py describes the arguments and the jobs."""

import asyncio
import json
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

MODEL_SECONDS = 0.5
REPLY = " word" * 400

Call = Callable[[str, int], Awaitable[int]]


def define_jobs(step: Any, task: Any) -> dict[str, Any]:
    """Defines the jobs with a system's decorators. Each returns its size."""

    @step
    async def increment(count: int) -> int:
        return count + 1

    @step
    async def think(history: list[dict[str, str]]) -> dict[str, str]:
        await asyncio.sleep(MODEL_SECONDS)
        return {"role": "assistant", "content": f"{len(history)}{REPLY}"}

    async def job(size: int) -> int:
        return size

    async def chain(size: int) -> int:
        count = 0
        for _ in range(size):
            count = await increment(count)
        return count

    async def parallel(size: int) -> int:
        return len(await asyncio.gather(*map(increment, range(size))))

    async def children(size: int) -> int:
        return len(await asyncio.gather(*map(jobs["job"], range(size))))

    async def agent(size: int) -> int:
        history: list[dict[str, str]] = []
        for _ in range(size):
            history += [await think(history)]
        return len(history)

    jobs = {it.__name__: task(it) for it in (job, chain, parallel, children, agent)}
    return jobs


async def measure(
    call: Call, job: str, size: int, callers: int, seconds: float, calls: int
) -> dict[str, float]:
    start, taken = time.perf_counter(), list[float]()

    async def caller() -> None:
        count = 0
        while (before := time.perf_counter()) - start < seconds or count < calls:
            assert await call(job, size) == size
            taken.append(time.perf_counter() - before)
            count += 1

    await asyncio.gather(*(caller() for _ in range(callers)))
    median_ms = statistics.median(taken) * 1000
    return {"calls": len(taken), "seconds": time.perf_counter() - start, "median_ms": median_ms}


async def report(call: Call, workloads: str) -> None:
    for workload in json.loads(workloads):
        print(json.dumps(await measure(call, **workload)), flush=True)


def run_standfast(workloads: str | None = None) -> None:
    from standfast import App

    app = App()
    jobs = define_jobs(app.step, app.task)

    @app.step(effect="irreversible")
    async def pay(count: int) -> int:
        return count + 1

    @app.task
    async def effects(size: int) -> int:
        count = 0
        for _ in range(size):
            count = await pay(count)
        return count

    jobs["effects"] = effects

    async def call(name: str, size: int) -> Any:
        task = await jobs[name].start_async(size)
        return await task.result()

    if workloads:
        asyncio.run(report(call, workloads))
    else:
        app.run(concurrency=int(os.environ.get("BENCH_SLOTS", "0")) or "auto")


def run_dbos(workloads: str) -> None:
    """Calls workflows directly, which avoids the polling delay of DBOS's queues."""
    from dbos import DBOS

    options = {"name": "bench", "run_admin_server": False, "log_level": "ERROR"}
    DBOS(config={**options, "system_database_url": os.environ["BENCH_POSTGRES"]})
    jobs = define_jobs(DBOS.step(), DBOS.workflow())
    DBOS.launch()
    asyncio.run(report(lambda name, size: jobs[name](size), workloads))
    DBOS.destroy()


if __name__ == "__main__":
    (run_dbos if sys.argv[1] == "dbos" else run_standfast)(*sys.argv[2:])
