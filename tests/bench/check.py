#!/usr/bin/env python3
"""Measures how the time of `standfast check` grows with the number of open tasks.

Needs the Python SDK. docs/PERFORMANCE.md describes the method.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from standfast import App
from standfast.testing import local_server

SIZES = (1_000, 10_000)
RATIO_MAX = 12

app = App()


@app.step
async def draft(order: int) -> str:
    return f"Refund for order {order}"


@app.step(effect="irreversible", approval=True)
async def refund(text: str) -> None:
    pass


@app.task
async def support(order: int) -> None:
    await refund(await draft(order))


def time_check(binary: Path, url: str, token: str, size: int) -> float:
    command = [str(binary), "check", "--json", "--", sys.executable, __file__, "--worker"]
    env = {**os.environ, "STANDFAST_URL": url, "STANDFAST_TOKEN": token, "STANDFAST_BUILD": "next"}
    started = time.monotonic()
    report = json.loads(subprocess.check_output(command, env=env))
    if report["compatible"] != size:
        raise RuntimeError(f"expected {size} compatible tasks, found {report['compatible']}")
    return time.monotonic() - started


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=Path("target/release/standfast"))
    binary, seconds, started = parser.parse_args().binary.resolve(), [], 0
    with local_server(binary=binary) as server:
        for size in SIZES:
            with server.serve(app, grace=20), ThreadPoolExecutor(16) as pool:
                list(pool.map(support.start, range(started, size)))
                while sum(1 for _ in server.client.inbox()) < size:
                    time.sleep(5)
            started = size
            seconds.append(time_check(binary, server.url, server.token, size))
            print(f"{size} open tasks: {seconds[-1]:.1f} s", flush=True)
    ratio = seconds[1] / seconds[0]
    print(f"ratio: {ratio:.1f} (target: at most {RATIO_MAX})")
    sys.exit(ratio > RATIO_MAX)


if __name__ == "__main__":
    app.run() if sys.argv[1:] == ["--worker"] else main()
