"""A conversation whose messages select what its turn does."""

import asyncio

import standfast

app = standfast.App()


@app.step(cost={"usd": 0.01})
async def think(message: str) -> str:
    if "story" in message:
        standfast.current_attempt().emit("Once upon a time")
        await asyncio.Event().wait()
    return f"You **said**: {message}"


@app.step(effect="irreversible", approval=True, cost={"usd": 0})
async def refund(cents: int) -> None:
    pass


@app.conversation(busy="steer", budget={"usd": 5}, expires="30d", on_failure="fail")
async def chat(history: list[str], message: str) -> str:
    history.append(message)
    if "refund" in message:
        await refund(1999)
        history += await standfast.new_messages()
    if "crash" in message:
        raise standfast.Permanent("the model is unavailable")
    return await think(history[-1])


@app.task
async def basket() -> None:
    await standfast.wait_for_signal("checkout")


if __name__ == "__main__":
    app.run()
