"""Private Redis deployments with the recommended settings."""

import json
import os
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

from broker import reserve_port
from installation import Installation
from network import Host

from harness import PATIENCE_SECONDS

T = TypeVar("T")
PROGRAM = os.environ.get("STANDFAST_TEST_REDIS_SERVER", "redis-server")
LOOPBACK = (Host("a"), Host("b"), Host("c"))
#: Long enough that a busy machine causes no failover of its own.
DOWN_AFTER_MS = 3000
#: Most polls start a process or query a debug build, so they are not cheap.
POLL_SECONDS = 0.2
SLOTS = 16_384
DATA_SETTINGS = (
    "appendonly yes",
    "appendfsync always",
    "repl-backlog-size 64mb",
    'save ""',
    "repl-diskless-sync-delay 0",
    "repl-ping-replica-period 1",
)
QUORUM = {"STANDFAST_REDIS_REPLICAS": "2", "STANDFAST_REDIS_CONFIRM": "quorum"}


def eventually(what: str, poll: Callable[[], T | None]) -> T:
    end = time.monotonic() + PATIENCE_SECONDS
    while not (found := poll()):
        assert time.monotonic() < end, f"timed out waiting for {what}"
        time.sleep(POLL_SECONDS)
    return found


class Node:
    """A Redis server or a Sentinel. It keeps its files across restarts."""

    def __init__(
        self, site: Installation, host: Host, *settings: str, is_sentinel: bool = False
    ) -> None:
        self.host, self.port = host, reserve_port()
        self.address = f"{host.address}:{self.port}"
        self.url = f"redis://{self.address}"
        name = f"{'sentinel' if is_sentinel else 'redis'}-{self.port}"
        self.folder = site.folder / name
        self.folder.mkdir()
        file = self.folder / "redis.conf"
        own = [f"bind {host.address}", f"port {self.port}", f'dir "{self.folder}"']
        file.write_text("\n".join([*own, "protected-mode no", *settings, ""]))
        mode = ["--sentinel"] if is_sentinel else []
        self._process = site.spawn(name, [*host.launcher, PROGRAM, file, *mode])
        self._wait_until_listening()

    @property
    def is_running(self) -> bool:
        return self._process.child.poll() is None

    @property
    def is_primary(self) -> bool:
        return self.info().get("role") == "master"

    def kill(self) -> None:
        self._process.stop()

    def start(self) -> None:
        if not self.is_running:
            self._process.start()
            self._wait_until_listening()

    def command(self, *arguments: str | int) -> str:
        """Runs on the node's host, so it works in a partition. Returns "" if the node is down."""
        command = [*self.host.launcher, "redis-cli", "-u", self.url, *map(str, arguments)]
        result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        return result.stdout.strip()

    def info(self) -> dict[str, str]:
        return dict(it.split(":", 1) for it in self.command("INFO").splitlines() if ":" in it)

    def _wait_until_listening(self) -> None:
        def responds() -> bool:
            assert self.is_running, self._process.log.read_text()
            return self.command("PING") == "PONG"

        eventually(f"{self.address} to start", responds)


class Topology:
    """`shards` has the copies of each shard, and `variables` configures Standfast."""

    shards: list[list[Node]]
    variables: dict[str, str]
    sentinels: Sequence[Node] = ()

    @property
    def nodes(self) -> list[Node]:
        return [node for shard in self.shards for node in shard]

    def roles(self, shard: int = 0) -> list[Node]:
        """Returns the primary, and then the replicas."""
        return sorted(self.shards[shard], key=lambda it: not it.is_primary)

    def kill(self, host: Host) -> None:
        for node in (*self.nodes, *self.sentinels):
            if node.host == host:
                node.kill()

    def wait_for_primaries(self, *, outside: Host) -> None:
        def has_primary(shard: list[Node]) -> bool:
            return any(it.is_primary for it in shard if it.host != outside)

        eventually("a promotion", lambda: all(map(has_primary, self.shards)))

    def heal(self) -> None:
        """Starts the nodes that are down, and waits until another one may fail."""

        def is_replicated(shard: list[Node]) -> bool:
            replies = [it.command("INFO", "replication") for it in shard]
            online = max(it.count("state=online") for it in replies)
            return online == "".join(replies).count("master_link_status:up") == len(shard) - 1

        for node in (*self.nodes, *self.sentinels):
            node.start()
        eventually("Redis to heal", lambda: all(map(is_replicated, self.shards)) and self._agrees())

    def _agrees(self) -> bool:
        return True


class Single(Topology):
    def __init__(self, site: Installation) -> None:
        self.node = Node(site, LOOPBACK[0], *DATA_SETTINGS)
        self.shards, self.variables = [[self.node]], {"STANDFAST_REDIS": self.node.url}


class Sentinel(Topology):
    """Three hosts, each with a data node and a Sentinel."""

    def __init__(self, site: Installation, hosts: Sequence[Host] = LOOPBACK) -> None:
        primary = Node(site, hosts[0], *DATA_SETTINGS)
        address = f"{primary.host.address} {primary.port}"
        replicas = [Node(site, it, *DATA_SETTINGS, f"replicaof {address}") for it in hosts[1:]]
        self.shards = [[primary, *replicas]]
        self.heal()  # Otherwise the Sentinels discover the replicas ten seconds later.
        settings = (
            f"sentinel monitor main {address} 2",
            f"sentinel down-after-milliseconds main {DOWN_AFTER_MS}",
            f"sentinel failover-timeout main {2 * DOWN_AFTER_MS}",
        )
        self.sentinels = [Node(site, it, *settings, is_sentinel=True) for it in hosts]
        addresses = ",".join(it.address for it in self.sentinels)
        self.variables = {"STANDFAST_REDIS": f"redis+sentinel://{addresses}/main", **QUORUM}
        self.heal()

    def heal(self) -> None:
        for sentinel in self.sentinels:
            sentinel.start()
            # By default, it takes two polls of ten seconds to accept a former primary.
            sentinel.command("SENTINEL", "DEBUG", "INFO-PERIOD", 1000)
        super().heal()

    def _agrees(self) -> bool:
        port = str(self.roles()[0].port)

        def is_current(sentinel: Node) -> bool:
            primary, replicas, peers = (
                json.loads(sentinel.command("--json", "SENTINEL", it, "main"))
                for it in ("MASTER", "REPLICAS", "SENTINELS")
            )
            flags = [it["flags"] for it in (primary, *replicas, *peers)]
            is_healthy = flags == ["master", "slave", "slave", "sentinel", "sentinel"]
            are_linked = all(it["master-link-status"] == "ok" for it in replicas)
            return is_healthy and are_linked and primary["port"] == port

        return all(map(is_current, self.sentinels))


class Cluster(Topology):
    """Three hosts, each with one primary and a replica of the other two."""

    def __init__(self, site: Installation, hosts: Sequence[Host] = LOOPBACK) -> None:
        settings = (
            *DATA_SETTINGS,
            "cluster-enabled yes",
            f"cluster-node-timeout {DOWN_AFTER_MS}",
            "cluster-allow-replica-migration no",
        )
        self.shards = [[] for _ in hosts]
        for number, shard in enumerate(self.shards):
            for host in hosts:
                bus = reserve_port()
                node = Node(site, host, *settings, f"cluster-port {bus}")
                node.command("CLUSTER", "SET-CONFIG-EPOCH", len(self.nodes) + 1)
                for other in self.nodes:
                    other.command("CLUSTER", "MEET", host.address, node.port, bus)
                shard.append(node)
            first, end = (it * SLOTS // len(hosts) for it in (number, number + 1))
            shard[number].command("CLUSTER", "ADDSLOTSRANGE", first, end - 1)
        for number, shard in enumerate(self.shards):
            for node in set(shard) - {shard[number]}:
                self._replicate(node, shard[number].command("CLUSTER", "MYID"))
        addresses = ",".join(it.address for it in self.shards[0])
        self.variables = {"STANDFAST_REDIS": f"redis+cluster://{addresses}", **QUORUM}
        self.heal()

    def rebalance(self) -> None:
        """Rebalances to one primary per host. A host with two takes the majority down with it."""
        for number, shard in enumerate(self.shards):
            if not shard[number].is_primary:
                former = self.roles(number)[0]
                assert shard[number].command("CLUSTER", "FAILOVER") == "OK"
                self._wait_for_demotion(former)
                self.heal()

    def _wait_for_demotion(self, node: Node) -> None:
        eventually("a manual failover", lambda: not node.is_primary)

    def _replicate(self, node: Node, primary: str) -> None:
        eventually("a replica", lambda: node.command("CLUSTER", "REPLICATE", primary) == "OK")

    def _agrees(self) -> bool:
        def is_current(node: Node) -> bool:
            view = node.command("CLUSTER", "NODES")
            is_complete = view.count("slave") == len(self.nodes) - len(self.shards)
            is_up = "cluster_state:ok" in node.command("CLUSTER", "INFO")
            return is_complete and is_up and "fail" not in view

        return all(map(is_current, self.nodes))
