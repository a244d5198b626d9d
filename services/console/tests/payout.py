"""A payment whose arguments the server validates, and a conversation that makes it."""

from standfast import App

app = App()


@app.step(approval={"by": ["user:ana", "user:ben"]})
async def pay(cents: int, currency: str = "usd") -> str:
    return f"paid {cents!r} {currency}"


@app.task
async def payout(cents: int) -> str:
    return await pay(cents)


@app.conversation
async def cashier(history: list[int], message: int) -> str:
    history.append(message)
    return await pay(message)


app.run()
