#!/usr/bin/env python3
"""Compares the cost of a job's 10,000th side effect with that of its 100th.

Runs on Linux and needs the Python SDK. docs/PERFORMANCE.md describes the method.
"""

import argparse
import statistics
import time
from pathlib import Path
from typing import Any

from long_tasks import Server

from standfast import App, wait_for_signal

# The effects of one sample. In a new job, the 100th is the middle one.
BATCH = 200
SAMPLES = 9
RATIO_MAX = 1.2


def run_worker(url: str, token: str, finished: Any) -> None:
    app = App(url=url, token=token)

    @app.step(effect="irreversible")
    async def pay(order: int) -> None: ...

    @app.task
    async def batch(first: int, is_identical: bool) -> None:
        for order in range(first, first + BATCH):
            await pay(0 if is_identical else order)

    @app.step
    async def report() -> None:
        finished.release()

    @app.task
    async def job(is_identical: bool) -> None:
        first = 0
        while True:
            await report()
            await wait_for_signal("next")
            await batch(first, is_identical)
            first += BATCH

    app.run()


def measure(binary: Path, effects: int, is_identical: bool) -> list[float]:
    """Returns the seconds per effect in a new job, and in one that has sent `effects`."""
    with Server(binary, run_worker) as server:

        def start() -> str:
            body = {"function": "job", "input": {"is_identical": is_identical}}
            return server.run("", {**body, "wait_for_handlers": True})

        def sample(job: str) -> float:
            began = time.perf_counter()
            server.request(f"/{job}/signals", {"name": "next"})
            server.wait()
            return (time.perf_counter() - began) / BATCH

        long = start()
        for _ in range(effects // BATCH):
            sample(long)
        pairs = [(sample(start()), sample(long)) for _ in range(SAMPLES)]
        return [statistics.median(column) for column in zip(*pairs, strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=Path("target/release/standfast"))
    parser.add_argument("--effects", type=int, default=10_000, help="size of the long job")
    options = parser.parse_args()
    ratios = []
    for name, is_identical in [("distinct", False), ("identical", True)]:
        early, late = measure(options.binary.resolve(), options.effects, is_identical)
        print(f"{name:10} {early * 1000:6.2f} ms {late * 1000:6.2f} ms {late / early:5.2f}x")
        ratios.append(late / early)
    if max(ratios) > RATIO_MAX:
        raise SystemExit(f"a late effect costs more than {RATIO_MAX} times as much")


if __name__ == "__main__":
    main()
