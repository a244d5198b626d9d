"""Checks that the open tasks in a released server's data directory verify and finish.

The released server and SDK have run each case until it waited for `resume`. This server and SDK
must reach the outcome that they reached after a restart.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shutil
import tempfile
from pathlib import Path

from commands import HERE, SDKS
from journals import FIXTURES, PATIENCE_SECONDS, Case, outcome, worker
from server import Api, server

SAMPLES = HERE.parents[2] / "fixtures/stored"


async def finish(language: str, sdks: Path, sample: Path, tasks: dict[str, str]) -> dict[str, Case]:
    """Lets a worker finish the tasks in a copy of a sample, and returns what happened to each."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "ledger").touch()
        shutil.copytree(sample / "embedded", folder / "data")
        async with asyncio.timeout(PATIENCE_SECONDS), server(folder) as api:
            await verify(api, tasks)
            with worker(language, sdks, folder, api.environment):
                outcomes = {name: await outcome(api, task, folder) for name, task in tasks.items()}
            await verify(api, tasks)
            return outcomes


async def verify(api: Api, tasks: dict[str, str]) -> None:
    for name, task in tasks.items():
        report = await api.request(f"/tasks/{task}/verify")
        assert report["ok"], (name, report)


async def start(api: Api, name: str) -> str:
    """Runs a case until its function is suspended and waits for `resume`."""
    body = {"function": name, "input": {}}
    while not (started := await api.request("/tasks", body, tolerate=422)):
        await asyncio.sleep(0.1)  # The worker has not announced it yet.
    task: str = started["id"]
    while True:
        page = await api.request(f"/tasks/{task}/steps/main/journal", tolerate=404) or {}
        calls = page.get("open", [])
        if "signal.resume-1" in calls:
            return task
        for id in (it for it in calls if it.startswith("signal.early-")):
            signal = {"name": "early", "id": id, "payload": f"for {id}"}
            await api.request(f"/tasks/{task}/signals", signal)
        await asyncio.sleep(0.1)


async def record(language: str, sdks: Path, sample: Path) -> None:
    names = json.loads((FIXTURES / f"{language}.json").read_text("utf-8"))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        async with asyncio.timeout(PATIENCE_SECONDS), server(folder) as api:
            with worker(language, sdks, folder, api.environment | {"RECORDING": ""}):
                tasks = {name: await start(api, name) for name in names}
                for task in tasks.values():
                    while (await api.request(f"/tasks/{task}"))["state"] != "waiting":
                        await asyncio.sleep(0.1)
        transient = shutil.ignore_patterns("endpoint", "attempts", "*.lock", ".gitignore")
        shutil.copytree(folder / "data", sample / "embedded", ignore=transient)
    outcomes = await finish(language, sdks, sample, tasks)
    assert all(it["result"]["status"] == "completed" for it in outcomes.values()), outcomes
    lines = (f'"{it}": {json.dumps({"task": tasks[it], "outcome": outcomes[it]})}' for it in tasks)
    (sample / "cases.json").write_text("{\n " + ",\n ".join(lines) + "\n}\n", "utf-8")


def check(language: str, sample: Path) -> None:
    cases = json.loads((sample / "cases.json").read_text("utf-8"))
    tasks = {name: case["task"] for name, case in cases.items()}
    outcomes = asyncio.run(finish(language, SDKS, sample, tasks))
    for name, case in cases.items():
        assert outcomes[name] == case["outcome"], (sample.name, name, case["outcome"], outcomes[name])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("language", choices=["python", "typescript"])
    parser.add_argument(
        "--record",
        nargs=2,
        metavar=("FORMAT", "SDKS"),
        help="add a sample, with a release's shared/sdks and its STANDFAST_TEST_BINARY",
    )
    options = parser.parse_args()
    language = options.language
    if options.record:
        number, sdks = options.record
        asyncio.run(record(language, Path(sdks).resolve(), SAMPLES / f"format-{number}-{language}"))
        return
    samples = sorted(SAMPLES.glob(f"format-*-{language}"))
    assert samples
    for sample in samples:
        check(language, sample)


if __name__ == "__main__":
    main()
