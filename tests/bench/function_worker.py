"""The Python worker of functions.py."""

import json
import secrets
import time
from typing import Any

from standfast import App

# 9,000 characters of Base64, so 200 turns make 1.8 MB. Random, so that compression gains little.
REPLY_BYTES = 6750

app = App()


@app.step
async def think(messages: list[dict[str, Any]]) -> dict[str, Any]:
    return {"role": "assistant", "n": len(messages), "content": secrets.token_urlsafe(REPLY_BYTES)}


@app.step
async def clock() -> float:
    return time.perf_counter() * 1000


@app.step(approval=True)
async def refund(cents: int) -> str:
    return "refunded"


@app.task
async def converse(size: int) -> int:
    messages: list[dict[str, Any]] = []
    for turn in range(size):
        messages.append(await think(messages))
        assert messages[-1]["n"] == turn
    return len(json.dumps(messages, separators=(",", ":")))


@app.task
async def repeat(size: int) -> list[float]:
    return [await clock() for _ in range(size)]


@app.task
async def wait(size: int) -> str:
    messages = [await think([])]
    messages.append({"role": "tool", "content": await refund(size)})
    return str(messages[-1]["content"])


if __name__ == "__main__":
    app.run(concurrency=8)
