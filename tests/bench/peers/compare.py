#!/usr/bin/env python3
"""Runs the same jobs on Standfast's SDKs and on Celery, BullMQ and Restate.

Prints one JSON line per run, then the medians. docs/PERFORMANCE.md describes the method.
"""

import argparse
import json
import shutil
import statistics
import subprocess
import sys
from pathlib import Path

from servers import Servers

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
SYSTEMS = ["standfast-py", "celery", "standfast-ts", "restate", "bullmq"]
PYTHON_PEERS = ["celery", "redis"]
NODE_PEERS = ["bullmq", "ioredis", "@restatedev/restate-server", "@restatedev/restate-sdk"]
MEMORY_SAMPLES = 10


def install(home: Path) -> None:
    """Installs the peers, and this checkout's SDKs from their packages."""

    def call(*command: str | Path, cwd: Path = home) -> None:
        subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.DEVNULL)

    home.mkdir(parents=True, exist_ok=True)
    sdks = ROOT / "shared/sdks"
    call(sys.executable, "-m", "venv", "venv")
    call("venv/bin/pip", "install", "--disable-pip-version-check", *PYTHON_PEERS, sdks / "python")
    call("npm", "ci", cwd=sdks / "typescript")
    call("npm", "pack", "--silent", "--pack-destination", home, cwd=sdks / "typescript")
    (home / "package.json").write_text("{}")
    call("npm", "install", "--ignore-scripts", *NODE_PEERS, *home.glob("standfast-*.tgz"))


def start(servers: Servers, system: str, home: Path, binary: Path) -> list[str | Path]:
    """Starts a system with its worker, and returns the command that runs its jobs."""
    servers.start_redis_and_vhost()
    if system.startswith("standfast"):
        servers.start_standfast(binary)
    elif system == "restate":
        servers.start_restate(next(home.glob("node_modules/@restatedev/*/bin/restate-server")))
    jobs: list[str | Path] = [home / "venv/bin/python", HERE / "jobs.py", system]
    if system not in ("standfast-py", "celery"):
        # Node resolves packages relative to the script.
        jobs = ["node", shutil.copy(HERE / "jobs.mjs", home), system]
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
    print("\n| | tasks/s | chained steps/s | children/s | idle latency |\n" + "| --- " * 5 + "|")
    for system, figures in runs.items():
        jobs = ("single", "chain", "fanout", "latency")
        *rates, latency = (statistics.median(run[job] for run in figures) for job in jobs)
        print(f"| {system} | {' | '.join(f'{rate:,.0f}' for rate in rates)} | {latency:.1f} ms |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--memory", type=int, metavar="TASKS", help="measure memory instead")
    parser.add_argument("--no-install", action="store_true", help="reuse the installed packages")
    options = parser.parse_args()
    home, binary = ROOT / "target/peers", options.binary.resolve()
    if not binary.exists():
        parser.error(f"{binary} does not exist: run `cargo build --release`")
    if not options.no_install:
        install(home)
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
            figures = json.loads(servers.output(*start(servers, system, home, binary), "client"))
            figures["messages_left"] = servers.messages_left()
        print(json.dumps({"system": system, **figures}), flush=True)
        runs.setdefault(system, []).append(figures)
    print_medians(runs)


if __name__ == "__main__":
    main()
