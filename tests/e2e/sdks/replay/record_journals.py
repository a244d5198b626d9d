"""Records journal fixtures with a released SDK, through a proxy that keeps the worker's requests.

STANDFAST_TEST_BINARY must name the server of the same release.
The expected outcome of each is the one that the same SDK reaches after a restart.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web
from journals import FIXTURES, PATIENCE_SECONDS, Case, finish, worker
from server import Api, server


class Proxy:
    """Refuses WebSockets, so that the worker falls back to HTTP."""

    def __init__(self, url: str, session: aiohttp.ClientSession) -> None:
        self.url, self.session = url, session
        self.calls: dict[str, dict[str, Any]] = defaultdict(dict)
        self.completions: dict[str, dict[str, Any]] = defaultdict(dict)
        self.functions: list[str] = []
        self.runtime = 1

    async def forward(self, request: web.BaseRequest) -> web.Response:
        if "Upgrade" in request.headers:
            return web.Response(status=404)
        body = await request.read()
        url, headers = self.url + request.path_qs, request.headers
        async with self.session.request(request.method, url, data=body, headers=headers) as reply:
            content = await reply.read()
        match request.path.split("/")[2:]:
            case ["workers"]:
                self.functions = list(json.loads(body)["functions"])
            case ["claims", task, _, "sync"]:
                sync = json.loads(body)
                self.runtime = sync.get("runtime", 1)
                for call in sync.get("calls", []):
                    self.calls[task].setdefault(call["step"]["id"], call)
            case ["claims", task, step, "complete"]:
                completion = json.loads(body)
                completion.get("error", {}).pop("stack", None)  # It has local paths.
                fields = completion.keys() - {"worker", "attempt", "epoch"}
                self.completions[task][step] = {it: completion[it] for it in sorted(fields)}
        kept = ("Content-Type", "Standfast-Protocol")
        passed = {name: reply.headers[name] for name in kept if name in reply.headers}
        return web.Response(status=reply.status, body=content, headers=passed)


async def record(api: Api, proxy: Proxy, name: str) -> Case:
    task = (await api.request("/tasks", {"function": name, "input": {}}))["id"]
    while True:
        page = await api.request(f"/tasks/{task}/steps/main/journal", tolerate=404) or {}
        if "signal.resume-1" in page.get("open", []):
            break
        for id in page.get("open", []):
            if id.startswith("signal.early-"):
                signal = {"name": "early", "id": id, "payload": f"for {id}"}
                await api.request(f"/tasks/{task}/signals", signal)
        await asyncio.sleep(0.1)
    entries = await api.journal(task)
    completions = {}
    for id in (entry["step"] for entry in entries):
        if proxy.calls[task][id]["step"].get("uses") == "task":
            children = await api.request(f"/tasks/{task}/steps/{id}/children")
            completions[id] = proxy.completions[children["children"][0]["id"]]["main"]
        elif id in proxy.completions[task]:
            completions[id] = proxy.completions[task][id]
    for entry in entries:
        is_signal = entry["step"].startswith("signal.")
        for field in entry.keys() - {"step", "status", "fingerprint", *["output"] * is_signal}:
            del entry[field]
    calls = list(proxy.calls[task].values())
    return {
        "runtime": proxy.runtime,
        "calls": calls,
        "completions": completions,
        "entries": entries,
    }


async def record_all(language: str, sdks: Path, folder: Path) -> dict[str, Case]:
    async with server(folder) as api, aiohttp.ClientSession() as session:
        proxy = Proxy(api.environment["STANDFAST_URL"], session)
        runner = web.ServerRunner(web.Server(proxy.forward, handler_cancellation=True))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        with worker(
            language, sdks, folder, api.environment | {"STANDFAST_URL": url, "RECORDING": ""}
        ):
            async with asyncio.timeout(PATIENCE_SECONDS):
                while not proxy.functions:
                    await asyncio.sleep(0.1)
                names = [name for name in proxy.functions if name != "child"]
                cases = {name: await record(api, proxy, name) for name in names}
        await runner.cleanup()
    for name, outcome in (await finish(language, sdks, cases)).items():
        assert outcome["result"]["status"] == "completed", (name, outcome)
        assert not {*outcome["ran"]} & {*cases[name]["completions"]}, (name, outcome)
        cases[name]["outcome"] = outcome
    return cases


def dump(value: Any, depth: int = 0) -> str:
    """Writes each call, completion and entry on a line."""
    if depth == 3 or not value or isinstance(value, int):
        return json.dumps(value)
    if isinstance(value, dict):
        ends, items = "{}", [f'"{key}": {dump(it, depth + 1)}' for key, it in value.items()]
    else:
        ends, items = "[]", [dump(it, depth + 1) for it in value]
    margin = "\n" + " " * depth
    return f"{ends[0]}{margin} {f',{margin} '.join(items)}{margin}{ends[1]}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("language", choices=["python", "typescript"])
    parser.add_argument("sdks", type=Path, help="shared/sdks in a checkout of the release")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        cases = asyncio.run(record_all(options.language, options.sdks.resolve(), Path(folder)))
    (runtime,) = {it["runtime"] for it in cases.values()}
    (FIXTURES / f"{options.language}-{runtime}.json").write_text(f"{dump(cases)}\n", "utf-8")


if __name__ == "__main__":
    main()
