#!/usr/bin/env python3
"""Prints the CPU time of the Python test kit, in this process and its test server together.

Needs Linux, the Python SDK and the `standfast` command. kit.mjs measures TypeScript's kit.
"""

import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

from standfast import App, sleep
from standfast.testing import crash_test, run_task
from standfast.testing._pipe import shared

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "examples/support-agent"))
from agent import refund, support

app = App()


@app.step
async def add(n: int) -> int:
    return n + 1


@app.task
async def one_step() -> int:
    return await add(1)


@app.task
async def month() -> int:
    await sleep("30d")
    return await add(1)


def crash_agent() -> None:
    fakes = {refund: lambda order, cents: {"order": order, "cents": cents}}
    crash_test(support, {"ticket": "Order 17 is broken"}, fakes=fakes, approvals={refund: True})


def cpu_seconds() -> tuple[float, float]:
    fields = Path(f"/proc/{shared.get().process.pid}/stat").read_text().rpartition(") ")[2].split()
    return time.process_time(), (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(name: str, count: int, run: Callable[[], object]) -> None:
    run()
    before = cpu_seconds()
    for _ in range(count):
        run()
    kit, server = ((b - a) * 1000 / count for a, b in zip(before, cpu_seconds(), strict=True))
    print(f"{name}: {kit + server:.1f} ms of CPU (kit {kit:.1f}, server {server:.1f})")


if __name__ == "__main__":
    measure("one step", 50, lambda: run_task(one_step))
    measure("30 days of sleep, then one step", 50, lambda: run_task(month))
    measure("crash test of the agent", 3, crash_agent)
