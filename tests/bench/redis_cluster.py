#!/usr/bin/env python3
"""Compares one Redis with a cluster of three primaries, on the jobs of `standfast bench`.

Prints the rates, and each primary's share of the cluster's CPU time and commands. With `--before`,
another build also runs on the single Redis. Needs a local RabbitMQ.
"""

import argparse
import json
import os
import statistics
import tempfile
import time
from pathlib import Path

from peers.packages import ROOT
from peers.servers import Servers, free_port

AMQP = os.environ.get("STANDFAST_TEST_AMQP", "amqp://guest:guest@127.0.0.1:5672/%2f")


def start_redis(servers: Servers, *options: str) -> str:
    port, folder = str(free_port()), servers.enter_context(tempfile.TemporaryDirectory())
    common = ["--bind", "127.0.0.1", "--port", port, "--appendonly", "yes", "--save", ""]
    servers.start(f"redis-{port}", "redis-server", *common, "--dir", folder, *options)
    servers.output("sh", "-c", f"until redis-cli -p {port} PING; do sleep 0.1; done")
    return port


def start_cluster(servers: Servers) -> list[str]:
    options = ("--cluster-enabled", "yes", "--cluster-port")
    ports = [start_redis(servers, *options, str(free_port())) for _ in range(3)]
    nodes = [f"127.0.0.1:{port}" for port in ports]
    servers.output("redis-cli", "--cluster", "create", *nodes, "--cluster-yes")
    for port in ports:
        while "cluster_state:ok" not in servers.output("redis-cli", "-p", port, "CLUSTER", "INFO"):
            time.sleep(0.1)
    return ports


def work(servers: Servers, port: str) -> tuple[float, float]:
    """Returns a server's CPU seconds and commands so far."""
    lines = servers.output("redis-cli", "-p", port, "INFO").splitlines()
    info = dict(line.split(":", 1) for line in lines if ":" in line)
    cpu = float(info["used_cpu_user"]) + float(info["used_cpu_sys"])
    return cpu, float(info["total_commands_processed"])


def rates(servers: Servers, binary: Path, url: str) -> dict[str, float]:
    options = ["--redis", url, "--amqp", AMQP, "--jobs", "a,b", "--repeats", "1", "--json"]
    report = json.loads(servers.output(binary, "bench", *options))
    return {job: row["rate"]["median"] for job, row in report["jobs"].items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--before", type=Path, help="another build to compare with")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    with Servers(ROOT / "target/cluster-bench.log") as servers:
        single, nodes = f"redis://127.0.0.1:{start_redis(servers)}", start_cluster(servers)
        setups = {"single": (args.binary, single)}
        if args.before:
            setups["before"] = args.before, single
        setups["cluster"] = args.binary, f"redis+cluster://127.0.0.1:{nodes[0]}"
        runs: dict[str, list[dict[str, float]]] = {name: [] for name in setups}
        for number in range(args.rounds):
            # Each run has a new key prefix, which assigns the partitions to other primaries.
            before = [work(servers, port) for port in nodes]
            for name, (binary, url) in list(setups.items())[:: -1 if number % 2 else 1]:
                runs[name].append(rates(servers, binary, url))
            after = [work(servers, port) for port in nodes]
            for column, what in enumerate(["CPU", "commands"]):
                used = [new[column] - old[column] for old, new in zip(before, after, strict=True)]
                print(what, *(f"{part / sum(used):.0%}" for part in used))
        for name, results in runs.items():
            medians = {job: statistics.median(it[job] for it in results) for job in results[0]}
            print(name, json.dumps({job: round(rate) for job, rate in medians.items()}))


if __name__ == "__main__":
    main()
