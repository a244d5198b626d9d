#!/usr/bin/env python3
"""Measures one API process with as many idle browser streams as it accepts.

Run it with the test Python and RabbitMQ, on Linux. Prints one JSON line, and exits with 1 if the
process holds too few streams or needs too much memory.
"""

import argparse
import asyncio
import json
import os
import resource
import time
from itertools import count
from pathlib import Path
from typing import Any

from aiohttp import ClientResponse, ClientSession, ClientTimeout, TCPConnector
from conversations import installation
from peers.packages import ROOT

STREAMS_MIN, MEGABYTES_MAX = 5000, 500
#: Long enough for every stream to recheck its token and state twice.
IDLE_SECONDS = 60
TENANTS, CONNECTING = 100, 16


def peak_megabytes(pid: int) -> int:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024 // 10**6


def cpu_seconds(pid: int) -> float:
    ticks = Path(f"/proc/{pid}/stat").read_text().split()[13:15]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


async def read_until(stream: ClientResponse, event: str) -> None:
    async for line in stream.content:
        if line.decode().strip() == f"event: {event}":
            return
    raise ConnectionError(f"a stream ended before `{event}`")


class Browsers:
    """Each has a conversation of its own. The first `turns` of them finish one turn."""

    def __init__(self, http: ClientSession, token: str, turns: int) -> None:
        self._turns = turns
        self._http, self._token, self._numbers = http, token, count()
        self.streams: list[tuple[dict[str, str], ClientResponse]] = []

    async def open_until_refused(self) -> dict[str, Any]:
        while True:
            headers = await self._sign_in(next(self._numbers))
            stream = await self._http.get("/v1/scope/stream", headers=headers)
            if not stream.ok:
                return {**await stream.json(), "retry_after": stream.headers.get("Retry-After")}
            self.streams.append((headers, stream))
            await read_until(stream, "synced")
            if len(self.streams) <= self._turns:
                await self.talk(headers, stream)

    async def talk(self, headers: dict[str, str], stream: ClientResponse) -> None:
        await self._post("/v1/scope/messages", headers, message="Hello")
        await read_until(stream, "end")

    async def _sign_in(self, number: int) -> dict[str, str]:
        user = f"u-{number}"
        headers = {
            "Authorization": f"Bearer {self._token}",
            "Standfast-Tenant": f"t-{number % TENANTS}",
            "Standfast-User": user,
        }
        scope = {"conversation": "chat", "key": user, "can": ["stream", "send"], "expires": "1d"}
        created = await self._post("/v1/scoped-tokens", headers, **scope)
        return {"Authorization": f"Bearer {created['token']}"}

    async def _post(self, path: str, headers: dict[str, str], **body: Any) -> Any:
        async with self._http.post(path, headers=headers, json=body) as response:
            response.raise_for_status()
            return await response.json()


async def measure(url: str, token: str, pid: int, turns: int) -> dict[str, Any]:
    async with ClientSession(url, connector=TCPConnector(limit=0), timeout=ClientTimeout()) as http:
        browsers, empty = Browsers(http, token, turns), peak_megabytes(pid)
        refusals = await asyncio.gather(*(browsers.open_until_refused() for _ in range(CONNECTING)))
        before = cpu_seconds(pid)
        await asyncio.sleep(IDLE_SECONDS)
        cores, start = (cpu_seconds(pid) - before) / IDLE_SECONDS, time.perf_counter()
        await browsers.talk(*browsers.streams[0])
        return {
            "turn_ms": round((time.perf_counter() - start) * 1000),
            "streams": sum(not stream.closed for _, stream in browsers.streams),
            "empty_megabytes": empty,
            "peak_megabytes": peak_megabytes(pid),
            "idle_cores": round(cores, 2),
            "refusal": refusals[0],
        }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    parser.add_argument("--turns", type=int, default=STREAMS_MIN, help="streams that see a turn")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with installation(options.binary) as site:
        url, pid = site.environment["STANDFAST_URL"], site.apis[0].child.pid
        figures = asyncio.run(measure(url, site.token, pid, options.turns))
    print(json.dumps(figures))
    return int(figures["streams"] < STREAMS_MIN or figures["peak_megabytes"] > MEGABYTES_MAX)


if __name__ == "__main__":
    raise SystemExit(main())
