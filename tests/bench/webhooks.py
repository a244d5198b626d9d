#!/usr/bin/env python3
"""Measures how long a healthy webhook waits for its events, alone and beside a hanging one.

Needs the Python SDK. Prints one JSON line per run, then the ratio of the median delays.
"""

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import tempfile
import time
from contextlib import AsyncExitStack
from datetime import datetime
from pathlib import Path

from aiohttp import web
from peers.packages import ROOT
from peers.servers import STARTUP_SECONDS, free_port

from standfast import AsyncClient

PLAN = {"kind": "bench", "steps": [{"id": "a", "uses": "timer", "with": {"for": "0ms"}}]}
BATCH_SECONDS = 0.1


class Receivers:
    """`/healthy` records the time since each event occurred. `/hanging` waits until the end."""

    def __init__(self, expected: int) -> None:
        self.delays: dict[str, float] = {}
        self.done = asyncio.Event()
        self._expected = expected

    async def start(self, stack: AsyncExitStack) -> str:
        app, port = web.Application(), free_port()
        app.add_routes([web.post("/healthy", self._accept), web.post("/hanging", self._hang)])
        runner = web.AppRunner(app, shutdown_timeout=0.1)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", port).start()
        return f"http://127.0.0.1:{port}"

    async def _accept(self, request: web.Request) -> web.Response:
        event = json.loads(await request.read())
        occurred = datetime.fromisoformat(event["time"]).timestamp()
        self.delays.setdefault(event["id"], time.time() - occurred)
        if len(self.delays) == self._expected:
            self.done.set()
        return web.Response(status=204)

    async def _hang(self, request: web.Request) -> web.Response:
        await self.done.wait()
        return web.Response()


async def start_server(stack: AsyncExitStack, binary: Path, urls: dict[str, str]) -> AsyncClient:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    env = {k: v for k, v in os.environ.items() if not k.startswith("STANDFAST_")}
    for name, url in urls.items():
        add = [binary, "webhook", "add", name, url]
        subprocess.run(add, cwd=folder, env=env, check=True, capture_output=True)
    dev = [binary, "dev", "--listen", "127.0.0.1:0", "--allow-private-addresses", "--log", "error"]
    process = subprocess.Popen(dev, cwd=folder, env=env, stdout=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.kill)
    data = Path(folder, ".standfast")
    async with asyncio.timeout(STARTUP_SECONDS):
        while not (data / "endpoint").exists():
            await asyncio.sleep(0.02)
    return await stack.enter_async_context(AsyncClient.local(data))


async def measure(options: argparse.Namespace, names: list[str]) -> dict[str, float]:
    batch, batches = round(options.rate * BATCH_SECONDS), round(options.seconds / BATCH_SECONDS)
    receivers = Receivers(batch * batches)
    async with AsyncExitStack() as stack:
        url = await receivers.start(stack)
        urls = {name: f"{url}/{name}" for name in names}
        client = await start_server(stack, options.binary.resolve(), urls)
        start = time.monotonic()
        for number in range(batches):
            await asyncio.sleep(start + number * BATCH_SECONDS - time.monotonic())
            await client.submit_many([PLAN] * batch)
        await receivers.done.wait()
        seconds = time.monotonic() - start
    delays = sorted(receivers.delays.values())
    return {
        "events_per_second": round(len(delays) / seconds),
        "median_seconds": round(statistics.median(delays), 3),
        "p99_seconds": round(delays[len(delays) * 99 // 100], 3),
    }


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--rate", type=float, default=200, help="events per second")
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    runs = {"alone": ["healthy"], "beside_hanging": ["hanging", "healthy"]}
    medians: dict[str, list[float]] = {name: [] for name in runs}
    for name in list(runs) * options.repeats:
        figures = await measure(options, runs[name])
        print(json.dumps({"run": name, **figures}), flush=True)
        medians[name].append(figures["median_seconds"])
    alone, beside = map(statistics.median, medians.values())
    print(f"median delay: {alone:.3f} s alone, {beside:.3f} s beside, {beside / alone:.2f}x")


if __name__ == "__main__":
    asyncio.run(main())
