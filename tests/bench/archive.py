#!/usr/bin/env python3
"""Measures the Redis memory of a finished function, and then compressed and archived.

Run it with a Python that has the SDK. Prints one JSON line, and exits with 1 above the target.
"""

import argparse
import asyncio
import json
import sys
import time
from pathlib import Path

from peers.packages import ROOT
from peers.servers import JOB_SECONDS, Servers

from standfast import AsyncClient

HERE = Path(__file__).resolve().parent
ARCHIVED_BYTES_MAX = 2048
# Enough to create the indexes of all partitions, whose fixed cost is not part of a task.
WARM_UP_TASKS = 400
BATCH = 100
#: How the `archive` record starts, after its version.
MARKERS = {"compress": "19 compressed", "archive": "12 stub"}
UNMOVED = """local count = 0
for _, key in ipairs(redis.call('KEYS', '*:r:t*')) do
    local marker = redis.call('HGET', key, 'archive') or ''
    if string.sub(marker, 17, 16 + #ARGV[1]) ~= ARGV[1] then count = count + 1 end
end
return count"""


async def run_tasks(count: int, steps: int) -> None:
    plan = {"function": "repeat", "input": {"size": steps}, "wait_for_handlers": True}
    async with AsyncClient() as client:
        for first in range(0, count, BATCH):
            starts = (client.start_plan(plan) for _ in range(min(BATCH, count - first)))
            await asyncio.gather(*(task.result() for task in await asyncio.gather(*starts)))


def redis(servers: Servers, *words: str) -> str:
    return servers.output("sh", "-c", 'redis-cli -u "$STANDFAST_REDIS" "$@"', "sh", *words)


def used_bytes(servers: Servers) -> int:
    """Returns Redis's memory without its buffers."""
    lines = redis(servers, "INFO", "memory").splitlines()
    info = dict(line.split(":", 1) for line in lines if ":" in line)
    return int(info["used_memory"]) - int(info["mem_clients_normal"]) - int(info["mem_aof_buffer"])


def move_all(servers: Servers, binary: Path, action: str, others: int = 0) -> float:
    """Compresses or archives all tasks except `others`. Returns the CPU time in seconds."""
    before, deadline = servers.cpu_seconds(), time.monotonic() + JOB_SECONDS
    servers.start("scheduler", binary, "scheduler", f"--{action}-after=1s")
    while int(redis(servers, "EVAL", UNMOVED, "0", MARKERS[action])) > others:
        if time.monotonic() > deadline:
            raise SystemExit(f"failed to {action} the tasks")
        time.sleep(1)
    used = servers.cpu_seconds() - before
    servers.kill("scheduler")
    redis(servers, "DEL", "{standfast:sys}:i:schedulers")  # Frees its partitions for the next one.
    return used


def measure(binary: Path, tasks: int, calls: int) -> dict[str, float]:
    with Servers(ROOT / "target/archive-bench.log") as servers:
        servers.start_redis_and_vhost()
        # Indexes take the form that they have in a large installation.
        redis(servers, "CONFIG", "SET", "zset-max-listpack-entries", "0")
        servers.start_standfast(binary, scheduler=False)
        servers.start("worker", sys.executable, HERE / "function_worker.py")
        servers.output(sys.executable, __file__, "--run", str(WARM_UP_TASKS), "0")
        move_all(servers, binary, "archive")
        empty = used_bytes(servers)
        servers.output(sys.executable, __file__, "--run", str(tasks), str(calls))
        figures: dict[str, float] = {"live_bytes": (used_bytes(servers) - empty) // tasks}
        seconds = move_all(servers, binary, "compress", WARM_UP_TASKS)
        figures["compression_cpu_ms"] = round(seconds * 1000 / tasks, 2)
        figures["compressed_bytes"] = (used_bytes(servers) - empty) // tasks
        move_all(servers, binary, "archive")
        figures["archived_bytes"] = (used_bytes(servers) - empty) // tasks
        return figures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=3000)
    parser.add_argument("--calls", type=int, default=1, help="calls of each function")
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--run", type=int, nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.run:
        asyncio.run(run_tasks(*options.run))
        return 0
    figures = measure(options.binary.resolve(), options.tasks, options.calls)
    print(json.dumps(figures))
    return int(figures["archived_bytes"] > ARCHIVED_BYTES_MAX)


if __name__ == "__main__":
    raise SystemExit(main())
