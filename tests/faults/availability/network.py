"""Hosts in network namespaces, joined by a bridge. Needs root and iproute2."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Network

#: Reserved for tests by RFC 2544.
ADDRESSES = IPv4Network("198.18.0.0/15")


@dataclass(frozen=True)
class Host:
    name: str
    address: str = "127.0.0.1"
    #: The prefix of a command that runs on this host.
    launcher: tuple[str, ...] = ()


def ip(arguments: str) -> str:
    return subprocess.check_output(["ip", *arguments.split()], text=True)


def unused_subnet() -> IPv4Network:
    routes = [it["dst"] for it in json.loads(ip("-4 -json route show table all"))]
    used = [IPv4Network(it) for it in routes if it != "default"]
    free = [it for it in ADDRESSES.subnets(new_prefix=28) if not any(map(it.overlaps, used))]
    assert free, f"this machine already uses {ADDRESSES}"
    return free[os.getpid() % len(free)]


class Network:
    """Three hosts. Standfast and the test stay outside, and have their own port on the bridge."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack, self._switch = stack, f"sf{os.getpid()}"
        subnet = unused_subnet()
        self._add_namespace(self._switch)
        ip(f"-n {self._switch} link add switch up type bridge")
        self._connect(self._switch, f"{subnet[1]}/{subnet.prefixlen}")
        stack.callback(ip, f"link delete {self._switch}")
        self.hosts: list[Host] = []
        for number in range(3):
            name, address = f"{self._switch}-{number}", str(subnet[2 + number])
            self._add_namespace(name)
            self._connect(name, f"{address}/{subnet.prefixlen}", f"-n {name}")
            self.hosts.append(Host(name, address, ("ip", "netns", "exec", name)))

    @contextmanager
    def partition(self, host: Host, *others: Host) -> Iterator[None]:
        """Drops the packets between a host and the others. Standfast still reaches them all."""
        with ExitStack() as routes:
            for other in others:
                for source, target in ((host, other), (other, host)):
                    route = f"blackhole {target.address}"
                    ip(f"-n {source.name} route add {route}")
                    routes.callback(ip, f"-n {source.name} route delete {route}")
            yield

    @contextmanager
    def isolate(self, host: Host) -> Iterator[None]:
        """Drops all packets of a host, without closing its connections."""
        ip(f"-n {self._switch} link set {host.name} nomaster")
        try:
            yield
        finally:
            ip(f"-n {self._switch} link set {host.name} master switch")

    def _add_namespace(self, name: str) -> None:
        ip(f"netns add {name}")
        self._stack.callback(ip, f"netns delete {name}")
        ip(f"-n {name} link set lo up")

    def _connect(self, link: str, address: str, options: str = "") -> None:
        ip(f"{options} link add {link} type veth peer name {link} netns {self._switch}")
        ip(f"{options} address add {address} dev {link}")
        ip(f"{options} link set {link} up")
        ip(f"-n {self._switch} link set {link} master switch up")
