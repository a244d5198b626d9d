"""A durable function whose outputs, inputs, artifacts and workspace all need blobs."""

import asyncio
import os
from pathlib import Path

from standfast import App, current_attempt

app = App()


async def begin(name: str, gate: str) -> None:
    """Logs the start of a step, and waits for its file in the directory `gate`, if any."""
    with open(os.environ["LEDGER"], "a", encoding="utf-8") as ledger:
        ledger.write(f"{current_attempt().task}/{name}\n")
    while gate and not Path(gate, name).exists():
        await asyncio.sleep(0.05)


@app.step
async def fetch(gate: str) -> str:
    await begin("fetch", gate)
    return "page " * 80_000


@app.step(workspace=True)
async def save(gate: str, page: str) -> None:
    await begin("save", gate)
    (current_attempt().workspace / "page.txt").write_text(page)
    await current_attempt().artifact("copy.txt", page)


@app.step(workspace=True)
async def count() -> int:
    await begin("count", "")
    return len((current_attempt().workspace / "page.txt").read_text().split())


@app.task
async def research(gate: str) -> int:
    await save(gate, await fetch(gate))
    return await count()


app.run()
