"""Starts the tasks of functions.py. Usage: function_client.py (converse | repeat | wait) SIZE"""

import asyncio
import json
import sys
import time
from typing import Any

from standfast import AsyncClient, AsyncTaskHandle

BATCH = 500


async def start(client: AsyncClient, name: str, size: int) -> AsyncTaskHandle[Any]:
    plan = {"function": name, "input": {"size": size}, "wait_for_handlers": True}
    return await client.start_plan(plan)


async def wait(client: AsyncClient, functions: int) -> dict[str, Any]:
    """Leaves functions waiting for approval, runs new work, and resumes the oldest function."""
    for first in range(0, functions, BATCH):
        batch = range(first, min(first + BATCH, functions))
        await asyncio.gather(*(start(client, "wait", n) for n in batch))
        await (await start(client, "repeat", 1)).result()  # Lets the worker catch up.
    while len(inbox := [item async for item in client.inbox()]) < functions:
        await asyncio.sleep(1)
    started = time.perf_counter()
    assert len(await (await start(client, "repeat", 10)).result()) == 10
    elapsed = time.perf_counter() - started
    oldest = inbox[0]
    await client.answer(
        oldest["task"], "approve", step="refund-1", digest=oldest["question"]["digest"]
    )
    assert await client.task(oldest["task"]).result() == "refunded"
    return {"waiting": len(inbox), "new_function_ms": round(elapsed * 1000, 1)}


async def main(name: str, size: int) -> dict[str, Any]:
    async with AsyncClient() as client:
        if name == "wait":
            return await wait(client, size)
        task = await start(client, name, size)
        output = await task.result()
        assert (await client.verify(task.id))["ok"]
        return {"output": output}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(main(sys.argv[1], int(sys.argv[2])))))
