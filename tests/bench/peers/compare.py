#!/usr/bin/env python3
"""Runs the same jobs on Standfast's SDKs and on Celery, DBOS, BullMQ and Restate.

Prints one JSON line per run, then the medians. docs/PERFORMANCE.md describes the method.
"""

import argparse
import json
import shutil
import statistics
from pathlib import Path

from packages import ROOT, install
from servers import Servers

HERE = Path(__file__).resolve().parent
SYSTEMS = ["standfast-py", "celery", "dbos", "standfast-ts", "restate", "bullmq"]
PYTHON_PEERS = ["celery", "redis", "dbos"]
NODE_PEERS = ["bullmq", "ioredis", "@restatedev/restate-server", "@restatedev/restate-sdk"]
MEMORY_SAMPLES = 10
COLUMNS = {
    "single": "tasks/s",
    "chain": "chained steps/s",
    "function": "function steps/s",
    "fanout": "children/s",
    "latency": "idle latency (ms)",
}
BROKERLESS = ("dbos", "restate")


def start(servers: Servers, system: str, home: Path, binary: Path) -> list[str | Path]:
    """Starts a system with its worker, and returns the command that runs its jobs."""
    if system not in BROKERLESS:
        servers.start_redis_and_vhost()
    if system.startswith("standfast"):
        servers.start_standfast(binary)
    elif system == "dbos":
        servers.start_postgres()
    elif system == "restate":
        servers.start_restate(next(home.glob("node_modules/@restatedev/*/bin/restate-server")))
    jobs: list[str | Path] = [home / "venv/bin/python", HERE / "jobs.py", system]
    if system not in ("standfast-py", "celery", "dbos"):
        # Node resolves packages relative to the script.
        jobs = ["node", shutil.copy(HERE / "jobs.mjs", home), system]
    if system != "dbos":  # DBOS runs workflows in the caller's process.
        servers.start("worker", *jobs, "worker")
    return jobs


def measure_memory(servers: Servers, jobs: list[str | Path], tasks: int) -> dict[str, list[int]]:
    """Samples the resident memory of the API and the worker, in MiB, while tasks run."""
    samples: dict[str, list[int]] = {"api": [], "worker": []}
    for _ in range(MEMORY_SAMPLES):
        servers.output(*jobs, "load", str(tasks // MEMORY_SAMPLES))
        for name, values in samples.items():
            values.append(servers.resident_mib(name))
    return samples


def print_medians(runs: dict[str, list[dict[str, float]]]) -> None:
    jobs = [job for job in COLUMNS if any(job in figures[0] for figures in runs.values())]
    print(f"\n| | {' | '.join(COLUMNS[job] for job in jobs)} |\n{'| --- ' * (len(jobs) + 1)}|")
    for system, figures in runs.items():
        cells = []
        for job in jobs:
            values = [run[job] for run in figures if job in run]
            digits = 1 if job == "latency" else 0
            cells.append(f"{statistics.median(values):,.{digits}f}" if values else "n/a")
        print(f"| {system} | {' | '.join(cells)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--memory", type=int, metavar="TASKS", help="measure memory instead")
    parser.add_argument("--no-install", action="store_true", help="reuse the installed packages")
    parser.add_argument("--home", type=Path, default=ROOT / "target/peers", help="packages, logs")
    parser.add_argument("--jobs", nargs="+", choices=list(COLUMNS), default=list(COLUMNS))
    parser.add_argument("--seconds", type=float, default=4, help="duration of a throughput job")
    options = parser.parse_args()
    home, binary = options.home.resolve(), options.binary.resolve()
    if not binary.exists():
        parser.error(f"{binary} does not exist: run `cargo build --release`")
    if not options.no_install:
        install(home, PYTHON_PEERS, NODE_PEERS)
    if options.memory:
        for system in (name for name in options.systems if name.startswith("standfast")):
            with Servers(home / f"{system}.log") as servers:
                jobs = start(servers, system, home, binary)
                samples = measure_memory(servers, jobs, options.memory)
                print(json.dumps({"system": system, **samples}), flush=True)
        return
    runs: dict[str, list[dict[str, float]]] = {}
    for system in options.systems * options.repeats:
        with Servers(home / f"{system}.log") as servers:
            client = [*start(servers, system, home, binary), "client", str(options.seconds)]
            figures = json.loads(servers.output(*client, *options.jobs))
            if system not in BROKERLESS:
                figures["messages_left"] = servers.messages_left()
        print(json.dumps({"system": system, **figures}), flush=True)
        runs.setdefault(system, []).append(figures)
    print_medians(runs)


if __name__ == "__main__":
    main()
