"""The worker and client of flow_control.py. Usage: flow_jobs.py (worker | JOB SECONDS)"""

import asyncio
import json
import sys
import time
from bisect import bisect_left
from typing import Any

from standfast import App

CALLERS = 32
CALLS = 10
RATE = 200
LIMITS: dict[str, dict[str, Any]] = {
    "plain": {},
    "own_key": {"concurrency": {"key": "${{ args.caller }}", "max": 1}},
    "shared_key": {"concurrency": CALLERS},
    "full_key": {"concurrency": CALLERS // 2},
    "rate": {"rate": {"limit": RATE, "per": "1s"}},
}

app = App()


@app.step
async def clock(caller: int) -> float:
    return time.monotonic()


@app.task
async def repeat(job: str, caller: int) -> list[float]:
    step = clock.options(**LIMITS[job])
    return [await step(caller) for _ in range(CALLS)]


async def measure(job: str, seconds: float) -> dict[str, float]:
    starts: list[float] = []

    async def call(caller: int, until: float) -> None:
        while time.monotonic() < until:
            starts.extend(await (await repeat.start_async(job, caller)).result())

    async def run(duration: float) -> float:
        begin = time.monotonic()
        await asyncio.gather(*(call(caller, begin + duration) for caller in range(CALLERS)))
        return begin

    await run(0.5)
    begin = await run(seconds)
    starts.sort()
    within = bisect_left(starts, begin + seconds) - bisect_left(starts, begin)
    peak = max(bisect_left(starts, start + 1) - index for index, start in enumerate(starts))
    return {"steps_per_second": within / seconds, "busiest_second": peak}


if __name__ == "__main__":
    if sys.argv[1] == "worker":
        app.run(concurrency=CALLERS * 2)
    else:
        print(json.dumps(asyncio.run(measure(sys.argv[1], float(sys.argv[2])))))
