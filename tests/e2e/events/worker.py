"""The application under test. Its steps append to a ledger that is independent of the store."""

import asyncio
import json
import os
from pathlib import Path
from typing import Any

import standfast as sf

BUILD = os.environ.get("STANDFAST_BUILD")
LEDGER = Path("ledger")
#: Long enough for kills to interrupt steps, and for concurrent turns to interleave.
STEP_SECONDS = 0.02
#: Every kill can cost an attempt.
ATTEMPTS = 30
app = sf.App()


def record(kind: str, **fields: Any) -> None:
    entry = {"kind": kind, "task": sf.current_attempt().task, "build": BUILD, **fields}
    with LEDGER.open("a") as ledger:
        ledger.write(json.dumps(entry) + "\n")


@app.task
async def echo(value: Any) -> Any:
    return value


@app.task
async def relay(value: Any) -> Any:
    return await echo(value)


@app.task(publish_result=True)
async def announce(value: Any) -> Any:
    return value


@app.task(debounce={"key": "${{ input.key }}", "period": "1h"})
async def reindex(key: str, version: int) -> int:
    return version


@app.task
async def collect() -> list[Any]:
    items = []
    while (item := await sf.wait_for_signal("item")) != "end":
        items.append(item)
    return items


@app.task
async def take(key: str, count: int) -> list[Any]:
    return [await sf.wait_for_signal("item", key=key) for _ in range(count)]


@app.step(retry=ATTEMPTS)
async def think(key: str, history: list[str]) -> None:
    for _ in ("begin", "end"):
        record("turn", key=key, number=len(history), message=history[-1])
        await asyncio.sleep(STEP_SECONDS)


@app.step(retry=ATTEMPTS)
async def moderate(message: str) -> None:
    pass


@app.conversation(state=list, retry=ATTEMPTS)
async def chat(history: list[str], message: str) -> None:
    if BUILD == "new" and await sf.patched("moderation"):
        await moderate(message)
    history.append(message)
    await think(sf.conversation_key(), history)


@app.step(retry=ATTEMPTS)
async def capture(order: int, cents: int) -> None:
    """Pays through a provider that does not deduplicate, but can look up a request by its key."""

    async def send(key: str) -> str:
        record("payment", order=order, cents=cents, key=key)
        await asyncio.sleep(STEP_SECONDS)
        return key

    async def check(key: str) -> str | None:
        return key if json.dumps(key) in LEDGER.read_text() else None

    await sf.current_attempt().effect("capture", "checkable", [order, cents], send, check=check)


@app.task(retry=ATTEMPTS)
async def fulfil(order: int) -> list[Any]:
    # With two instalments, a duplicate of the first would be taken for the second.
    payments = [await sf.wait_for_signal("paid") for _ in range(2)]
    await capture(order, sum(it["cents"] for it in payments))
    return [*payments, await sf.wait_for_signal("shipped")]


if __name__ == "__main__":
    app.run()
