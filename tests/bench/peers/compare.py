#!/usr/bin/env python3
"""Runs the same durable functions on Standfast, Restate, BullMQ and DBOS.

Prints one JSON line per run, then the medians. docs/PERFORMANCE.md describes the method. The jobs
are in jobs.py and jobs.mjs, which run a worker with the argument SYSTEM, and a client with SYSTEM
and a JSON list of workloads.
"""

import argparse
import json
import shutil
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from packages import ROOT, install
from servers import Servers

HERE = Path(__file__).resolve().parent
#: `synced` is `services` with a Redis that syncs each write, as Restate does.
SYSTEMS = [
    *("services-ts", "synced-ts", "embedded-ts", "restate", "bullmq"),
    *("services-py", "embedded-py", "dbos"),
]
NODE_PEERS = ["bullmq", "ioredis", "@restatedev/restate-server", "@restatedev/restate-sdk"]
#: One period of the slowest background job that reads all partitions.
IDLE_SECONDS = 60

Command = list[str | Path]


class Workload(NamedTuple):
    """Each caller repeats a job until it has used both `seconds` and `calls`."""

    job: str
    size: int
    callers: int
    seconds: float = 0
    calls: int = 1


#: Long enough for the JIT compiler, which otherwise competes for the cores.
WARM_UP = [Workload("job", 1, 1), Workload("job", 1, 32, 3), Workload("chain", 10, 32, 2)]
FIGURES = {
    "jobs/s": Workload("job", 1, 32, 3),
    "job ms": Workload("job", 1, 1, 1),
    "chained steps/s": Workload("chain", 10, 32, 3),
    "step ms": Workload("chain", 100, 1, 1),
    "parallel steps/s": Workload("parallel", 500, 1, 1),
    "children/s": Workload("children", 500, 1, 1),
    "agents s": Workload("agent", 10, 1000),
}


def start(servers: Servers, system: str, home: Path, binary: Path) -> Command:
    """Starts a system with its worker, and returns the command that runs its jobs."""
    match system.partition("-")[0]:
        case "services" | "synced":
            servers.start_redis_and_vhost("always" if "synced" in system else "everysec")
            servers.start_standfast(binary)
        case "embedded":
            servers.start_dev(binary)
        case "bullmq":
            servers.start_redis()
        case "restate":
            servers.start_restate(next(home.glob("node_modules/@restatedev/*/bin/restate-server")))
        case "dbos":
            servers.start_postgres()
    jobs: Command = [home / "venv/bin/python", HERE / "jobs.py", system]
    if not system.endswith(("-py", "dbos")):
        # Node resolves packages relative to the script.
        jobs = ["node", shutil.copy(HERE / "jobs.mjs", home), system]
    if system != "dbos":  # DBOS runs workflows in the caller's process.
        servers.start("worker", *jobs)
    return jobs


def run(servers: Servers, jobs: Command, *workloads: Workload) -> list[dict[str, float]]:
    lines = servers.output(*jobs, json.dumps([it._asdict() for it in workloads])).splitlines()
    return [json.loads(line) for line in lines]


def speed(servers: Servers, jobs: Command) -> dict[str, Any]:
    wanted = {name: it for name, it in FIGURES.items() if it.job == "job" or "bullmq" not in jobs}
    results = run(servers, jobs, *WARM_UP, *wanted.values())[len(WARM_UP) :]
    figures: dict[str, float] = {}
    for (name, workload), result in zip(wanted.items(), results, strict=True):
        if name.endswith("/s"):
            figures[name] = round(result["calls"] * workload.size / result["seconds"])
        elif name.endswith(" ms"):
            figures[name] = round(result["median_ms"] / workload.size, 2)
        else:
            figures[name] = round(result["seconds"], 1)
    return figures


def effects(servers: Servers, jobs: Command) -> dict[str, Any]:
    """Compares a chain of irreversible effects with a plain one."""
    chains = [Workload(job, 10, 32, 3) for job in ("chain", "effects")]
    results = run(servers, jobs, *chains, *chains)[len(chains) :]
    plain, sent = (it["calls"] * 10 / it["seconds"] for it in results)
    return {"steps/s": round(plain), "effects/s": round(sent), "ratio": round(sent / plain, 2)}


def scaling(servers: Servers, jobs: Command) -> dict[str, Any]:
    run(servers, jobs, *WARM_UP)
    figures = {}
    for agents in (1_000, 10_000):
        before = servers.cpu_seconds()
        run(servers, jobs, Workload("agent", 10, agents))
        used = servers.cpu_seconds() - before
        figures[f"CPU ms per agent of {agents:,}"] = round(used * 1000 / agents, 1)
    return figures


def memory(servers: Servers, jobs: Command) -> dict[str, Any]:
    figures = {}
    for label, tasks in {"20,000": 20_000, "100,000": 80_000}.items():
        run(servers, jobs, Workload("job", 1, 32, calls=tasks // 32))
        for name in ("api", "worker"):
            figures[f"{name} MiB after {label}"] = servers.resident_mib(name)
    return figures


def idle(servers: Servers, jobs: Command) -> dict[str, Any]:
    run(servers, jobs, *WARM_UP)
    time.sleep(IDLE_SECONDS / 6)
    before = servers.redis_commands()
    time.sleep(IDLE_SECONDS)
    commands = (servers.redis_commands() - before) // IDLE_SECONDS
    return {"idle commands/s": commands}


def resume(servers: Servers, jobs: Command) -> dict[str, Any]:
    """Measures how much longer an agent takes if its worker is killed and replaced."""
    agent = Workload("agent", 10, 1)
    undisturbed = run(servers, jobs, *WARM_UP, agent)[-1]["seconds"]
    with ThreadPoolExecutor() as threads:
        disturbed = threads.submit(run, servers, jobs, agent)
        time.sleep(undisturbed / 2)
        servers.kill("worker")
        servers.start("worker", *jobs)
        return {"delay s": round(disturbed.result()[0]["seconds"] - undisturbed, 1)}


MEASUREMENTS = {it.__name__: it for it in (speed, effects, scaling, memory, idle, resume)}


def print_medians(runs: dict[str, list[dict[str, Any]]]) -> None:
    names = list({name: None for rounds in runs.values() for name in rounds[0]})
    print(f"\n| | {' | '.join(names)} |\n{'| --- ' * (len(names) + 1)}|")
    for system, rounds in runs.items():
        medians = {it: f"{statistics.median(run[it] for run in rounds):,g}" for it in rounds[0]}
        print(f"| {system} | {' | '.join(medians.get(it, '') for it in names)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("measurement", nargs="?", choices=MEASUREMENTS, default="speed")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--no-install", action="store_true", help="reuse the installed packages")
    parser.add_argument("--home", type=Path, default=ROOT / "target/peers", help="packages, logs")
    options = parser.parse_args()
    home, binary = options.home.resolve(), options.binary.resolve()
    marker = {"speed": "", "effects": "-"}.get(options.measurement, "services")
    supported = [it for it in SYSTEMS if marker in it]
    systems = options.systems or supported
    if set(systems) - set(supported):
        parser.error(f"`{options.measurement}` runs only on {' and '.join(supported)}")
    if not binary.exists():
        parser.error(f"{binary} does not exist: run `cargo build --release`")
    if not options.no_install:
        install(home, ["dbos"], NODE_PEERS)
    runs: dict[str, list[dict[str, Any]]] = {}
    for number in range(options.rounds):
        for system in systems[:: -1 if number % 2 else 1]:
            with Servers(home / f"{system}.log") as servers:
                jobs = start(servers, system, home, binary)
                figures = MEASUREMENTS[options.measurement](servers, jobs)
            print(json.dumps({"system": system, **figures}), flush=True)
            runs.setdefault(system, []).append(figures)
    print_medians(runs)


if __name__ == "__main__":
    main()
