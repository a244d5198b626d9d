"""The durable function whose trace benchmark.ts opens."""

import asyncio

from standfast import App, current_attempt

PARALLEL = 50

app = App()


@app.step
async def think(turn: int) -> str:
    current_attempt().cost(usd=0.002, tokens=500)
    return f"Turn {turn}"


@app.task
async def long_run(calls: int) -> int:
    for first in range(0, calls, PARALLEL):
        await asyncio.gather(*(think(turn) for turn in range(first, first + PARALLEL)))
    return calls


if __name__ == "__main__":
    app.run()
