#!/usr/bin/env python3
"""Compares the throughput of durable functions with quorum confirmation and with the opt-out.

Both run on one primary and two replicas under Sentinel, with the recommended Redis settings, in
alternating rounds. Each caller starts a function and waits for its result. Exits with 1 if the
ratio misses the target. Needs a local RabbitMQ, and the packages of the Python tests.
"""

import argparse
import asyncio
import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path += [
    str(Path(__file__).resolve().parents[2] / folder)
    for folder in (
        "shared/sdks/python/src",
        "shared/sdks/python/tests",
        "tests/e2e/events",
        "tests/faults/availability",
    )
]

from installation import ROOT, Installation
from topologies import Sentinel

from standfast import AsyncClient

TARGET_RATIO = 0.6
WARM_UP_SECONDS = 2
UNCONFIRMED = {
    "STANDFAST_REDIS_UNCONFIRMED_SUBMISSIONS": "true",
    "STANDFAST_ACCEPT_RELAXED_DURABILITY": "true",
}
MODES = {"quorum": {}, "unconfirmed": UNCONFIRMED}
WORKER = Path(__file__).resolve().with_name("replication_worker.py")


async def call(site: Installation, options: argparse.Namespace) -> dict[str, float]:
    plan = {"function": options.function, "input": {"calls": options.calls}}
    async with AsyncClient(site.environment["STANDFAST_URL"], token=site.token) as client:

        async def caller(end: float) -> list[float]:
            latencies = []
            while (start := time.monotonic()) < end:
                task = await client.start_plan(plan)
                assert await task.result() == options.calls
                latencies.append(time.monotonic() - start)
            return latencies

        for duration in (WARM_UP_SECONDS, options.seconds):
            start = time.monotonic()
            runs = await asyncio.gather(*(caller(start + duration) for _ in range(options.callers)))
            seconds = time.monotonic() - start
    latencies = [it for run in runs for it in run]
    return {
        "functions_per_second": round(len(latencies) / seconds, 1),
        "median_ms": round(statistics.median(latencies) * 1000),
    }


def measure(redis: Sentinel, mode: str, options: argparse.Namespace) -> dict[str, float]:
    redis.roles()[0].command("FLUSHALL")
    with (
        tempfile.TemporaryDirectory() as folder,
        Installation(Path(folder), binary=options.binary) as site,
    ):
        del site.environment["STANDFAST_ACCEPT_RELAXED_DURABILITY"]
        site.environment |= redis.variables | MODES[mode]
        site.prepare()
        site.create_admin()
        site.start_processes(apis=1, schedulers=1, app=WORKER)
        return asyncio.run(call(site, options))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--callers", type=int, default=256)
    parser.add_argument("--calls", type=int, default=1, help="steps in each function")
    parser.add_argument(
        "--function",
        choices=["count", "pay"],
        default="count",
        help="`pay` has irreversible effects, which both modes confirm",
    )
    parser.add_argument("--seconds", type=float, default=10, help="duration of each measurement")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    rates: dict[str, list[float]] = {mode: [] for mode in MODES}
    with tempfile.TemporaryDirectory() as folder, Installation(Path(folder)) as servers:
        redis = Sentinel(servers)
        print("Redis", redis.nodes[0].info()["redis_version"])
        for number in range(options.rounds):
            for mode in list(MODES)[:: -1 if number % 2 else 1]:
                figures = measure(redis, mode, options)
                print(json.dumps({"mode": mode, **figures}), flush=True)
                rates[mode].append(figures["functions_per_second"])
    quorum, unconfirmed = map(statistics.median, rates.values())
    ratio = quorum / unconfirmed
    print(f"median: {quorum:.0f}/s with a quorum, {unconfirmed:.0f}/s unconfirmed, {ratio:.2f}x")
    return int(ratio < TARGET_RATIO)


if __name__ == "__main__":
    sys.exit(main())
