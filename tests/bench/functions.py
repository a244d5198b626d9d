#!/usr/bin/env python3
"""Measures how durable functions scale, with a Python and a TypeScript worker.

storage: the stored size of a conversation that is passed whole to every turn.
growth:  the time of a late call, relative to call 50.
waiting: the memory of an 8-slot worker while functions wait for approval.

Prints one JSON line per run, and exits with 1 if a target is missed. Runs on Linux.
"""

import argparse
import json
import shutil
import statistics
import time
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Any

from peers.packages import ROOT, install
from peers.servers import Servers

HERE = Path(__file__).resolve().parent
STORAGE_RATIO_MAX = 3
GROWTH_RATIO_MAX = 1.5
WORKER_MB_MAX = 300
# A call's time is the median of this many calls around it.
WINDOW = 50
# Without them, call 50 would include the cost of compiling the worker's code.
WARM_UP_CALLS = 1000

Figures = dict[str, float]
Run = Callable[[str, int], Any]


def storage(servers: Servers, run: Run, turns: int) -> Figures:
    before = servers.stored_bytes()
    size = run("converse", turns)["output"]
    stored = servers.stored_bytes() - before
    return {
        "conversation_bytes": size,
        "stored_bytes": stored,
        "ratio": round(stored / size, 2),
        "ok": stored <= size * STORAGE_RATIO_MAX,
    }


def growth(_servers: Servers, run: Run, calls: int) -> Figures:
    run("repeat", min(calls, WARM_UP_CALLS))
    half = WINDOW // 2
    times = run("repeat", max(calls, 50) + half)["output"]
    gaps = [after - before for before, after in pairwise(times)]
    early, late = statistics.median(gaps[50 - half : 50 + half]), statistics.median(gaps[-WINDOW:])
    return {
        "early_ms": round(early, 3),
        "late_ms": round(late, 3),
        "ratio": round(late / early, 2),
        "ok": late <= early * GROWTH_RATIO_MAX,
    }


def waiting(servers: Servers, run: Run, functions: int) -> Figures:
    start = time.monotonic()
    figures: Figures = run("wait", functions)
    worker, api = (round(servers.peak_mib(name) * 2**20 / 1e6) for name in ("worker", "api"))
    return {
        **figures,
        "seconds": round(time.monotonic() - start, 1),
        "worker_peak_mb": worker,
        "api_peak_mb": api,
        "ok": worker < WORKER_MB_MAX,
    }


JOBS = {"storage": (storage, 200), "growth": (growth, 5000), "waiting": (waiting, 10_000)}


def measure(options: argparse.Namespace, language: str) -> Figures:
    home, binary = options.home.resolve(), options.binary.resolve()
    python = home / "venv/bin/python"
    with Servers(home / f"functions-{language}.log") as servers:

        def run(name: str, size: int) -> Any:
            return json.loads(servers.output(python, HERE / "function_client.py", name, str(size)))

        if options.dev:
            servers.start_dev(binary)
        else:
            servers.start_redis_and_vhost()
            servers.start_standfast(binary)
        if language == "python":
            servers.start("worker", python, HERE / "function_worker.py")
        else:
            # Node resolves packages relative to the script.
            servers.start("worker", "node", shutil.copy(HERE / "function_worker.mjs", home))
        run("repeat", 1)  # Waits for the worker.
        job, default_size = JOBS[options.job]
        size = options.size or default_size
        return {"size": size, **job(servers, run, size)}


def main() -> int:
    languages = ["python", "typescript"]
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("job", choices=list(JOBS))
    parser.add_argument("--size", type=int, help="turns (200), calls (5,000) or functions (10,000)")
    parser.add_argument("--languages", nargs="+", choices=languages, default=languages)
    parser.add_argument("--dev", action="store_true", help="use `dev`, not Redis and RabbitMQ")
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--home", type=Path, default=ROOT / "target/peers", help="packages, logs")
    parser.add_argument("--no-install", action="store_true", help="reuse the installed packages")
    options = parser.parse_args()
    if not options.binary.exists():
        parser.error(f"{options.binary} does not exist: run `cargo build --release`")
    if not options.no_install:
        install(options.home.resolve())
    missed = False
    for language in options.languages:
        figures = measure(options, language)
        print(json.dumps({"job": options.job, "language": language, **figures}), flush=True)
        missed |= not figures["ok"]
    return int(missed)


if __name__ == "__main__":
    raise SystemExit(main())
