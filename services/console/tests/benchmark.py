"""The durable function whose trace benchmark.ts opens."""

from standfast import App, current_attempt

app = App()


@app.step
async def think(turn: int) -> str:
    current_attempt().cost(usd=0.002, tokens=500)
    return f"Turn {turn}"


@app.task
async def long_run(calls: int) -> int:
    for turn in range(calls):
        await think(turn)
    return calls


if __name__ == "__main__":
    app.run()
