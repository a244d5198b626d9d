"""A throwaway server, and requests to it that do not depend on the SDK under test."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp

BUILT = Path(__file__).resolve().parents[4] / "target/debug/standfast"


class Api:
    def __init__(self, session: aiohttp.ClientSession, url: str, token: str) -> None:
        self._session, self._url = session, url
        self._headers = {"Authorization": f"Bearer {token}", "Standfast-Protocol": "1"}
        #: The variables with which a worker connects.
        self.environment = {"STANDFAST_URL": url, "STANDFAST_TOKEN": token, "no_proxy": "127.0.0.1"}

    async def request(self, path: str, body: Any = None, *, tolerate: int = 0) -> Any:
        """Posts the body, if there is one. Returns `None` for the tolerated status."""
        method, url = "GET" if body is None else "POST", f"{self._url}/v1{path}"
        async with self._session.request(method, url, json=body, headers=self._headers) as response:
            if response.status == tolerate:
                return None
            if not response.ok:
                raise RuntimeError(f"{method} {path}: {response.status} {await response.text()}")
            return await response.json()

    async def steps(self, task: str) -> list[Any]:
        return list((await self.request(f"/tasks/{task}/steps?limit=200"))["steps"])

    async def journal(self, task: str, step: str = "main") -> list[Any]:
        entries: list[Any] = []
        while True:
            path = f"/tasks/{task}/steps/{step}/journal?from={len(entries)}"
            page = await self.request(path)
            entries += page.get("entries", [])
            if len(entries) >= page["length"]:
                return entries


@contextlib.asynccontextmanager
async def server(folder: Path, *options: str) -> AsyncIterator[Api]:
    binary = Path(os.environ.get("STANDFAST_TEST_BINARY", BUILT)).resolve()
    command = [str(binary), "dev", "--listen", "127.0.0.1:0", "--data", "data", *options]
    log, endpoint = folder / "server.log", folder / "data/endpoint"
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd=folder, stdout=output, stderr=output)
    try:
        while not endpoint.exists():
            if process.poll() is not None:
                raise RuntimeError(f"the server did not start:\n{log.read_text('utf-8')}")
            await asyncio.sleep(0.02)
        address = json.loads(endpoint.read_text("utf-8"))
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
            yield Api(session, address["url"], address["token"])
    finally:
        process.kill()
        process.wait()
