#!/usr/bin/env python3
"""Measures the Redis memory of a 20-step durable function, before and after it is archived.

Run it with a Python that has the SDK. Prints one JSON line, and exits with 1 above the target.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from pathlib import Path

from peers.packages import ROOT
from peers.servers import JOB_SECONDS, Servers

from standfast import AsyncClient

HERE = Path(__file__).resolve().parent
STEPS = 20
ARCHIVED_BYTES_MAX = 2048
# Enough to create the indexes of all partitions, whose fixed cost is not part of a task.
WARM_UP_TASKS = 400
BATCH = 100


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


def archive_all(servers: Servers, binary: Path) -> float:
    """Runs an archiving scheduler until no task has events in Redis. Returns the seconds."""
    with tempfile.TemporaryDirectory() as folder:
        stop = Path(folder, "stop")
        script = '"$0" scheduler --archive-after 1s & until [ -e "$1" ]; do sleep 0.1; done'
        servers.start("archiver", "sh", "-c", f'{script}; kill $!; wait; rm "$1"', binary, stop)
        start = time.monotonic()
        while redis(servers, "EVAL", "return #redis.call('KEYS', '*:e:*')", "0") != "0":
            if time.monotonic() - start > JOB_SECONDS:
                raise SystemExit("the tasks were not archived")
            time.sleep(0.5)
        seconds = time.monotonic() - start
        stop.touch()
        while stop.exists():
            time.sleep(0.1)
        return seconds


def measure(binary: Path, tasks: int) -> dict[str, float]:
    with Servers(ROOT / "target/archive-bench.log") as servers:
        servers.start_redis_and_vhost()
        # Indexes take the form that they have in a large installation.
        redis(servers, "CONFIG", "SET", "zset-max-listpack-entries", "0")
        servers.start_standfast(binary, scheduler=False)
        servers.start("worker", sys.executable, HERE / "function_worker.py")
        servers.output(sys.executable, __file__, "--run", str(WARM_UP_TASKS), "0")
        archive_all(servers, binary)
        empty, stored = used_bytes(servers), servers.stored_bytes()
        servers.output(sys.executable, __file__, "--run", str(tasks), str(STEPS))
        live = used_bytes(servers)
        seconds = archive_all(servers, binary)
        return {
            "tasks": tasks,
            "live_bytes": (live - empty) // tasks,
            "archived_bytes": (used_bytes(servers) - empty) // tasks,
            "archived_with_blob_bytes": (servers.stored_bytes() - stored) // tasks,
            "archiving_seconds": round(seconds, 1),
        }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=5000)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--run", type=int, nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.run:
        asyncio.run(run_tasks(*options.run))
        return 0
    figures = measure(options.binary.resolve(), options.tasks)
    print(json.dumps(figures))
    return int(figures["archived_bytes"] > ARCHIVED_BYTES_MAX)


if __name__ == "__main__":
    raise SystemExit(main())
