#!/usr/bin/env python3
"""Measures what limits cost a Python function's steps, and how closely a rate is kept.

Prints one JSON line per run, then each job's median and its ratio to steps without limits.
"""

import argparse
import json
import statistics
from pathlib import Path

from peers.packages import ROOT, install
from peers.servers import Servers

SCRIPT = Path(__file__).resolve().with_name("flow_jobs.py")
JOBS = ["plain", "own_key", "shared_key", "full_key", "rate"]


def measure(options: argparse.Namespace, binary: Path, job: str) -> dict[str, float]:
    home = options.home.resolve()
    command = [home / "venv/bin/python", SCRIPT]
    with Servers(home / "flow-control.log") as servers:
        servers.start_redis_and_vhost()
        servers.start_standfast(binary.resolve())
        servers.start("worker", *command, "worker")
        return dict(json.loads(servers.output(*command, job, str(options.seconds))))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", nargs="+", choices=JOBS[1:], default=JOBS[1:])
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--before", type=Path, help="another build, which runs `plain` too")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--home", type=Path, default=ROOT / "target/peers", help="packages, logs")
    parser.add_argument("--no-install", action="store_true", help="reuse the installed packages")
    options = parser.parse_args()
    if not options.no_install:
        install(options.home.resolve())
    runs = {job: (options.binary, job) for job in ["plain", *options.jobs]}
    if options.before:
        runs["before"] = (options.before, "plain")
    rates: dict[str, list[float]] = {}
    for name in list(runs) * options.repeats:
        figures = measure(options, *runs[name])
        print(json.dumps({"job": name, **figures}), flush=True)
        rates.setdefault(name, []).append(figures["steps_per_second"])
    medians = {name: statistics.median(values) for name, values in rates.items()}
    for name, rate in medians.items():
        print(f"{name:10} {rate:7,.0f} steps/s {rate / medians['plain']:5.2f}x")


if __name__ == "__main__":
    main()
