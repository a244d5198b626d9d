"""A task that retries a refund whose outcome is unknown."""

from standfast import App, Permanent

app = App()


@app.step(effect="idempotent")
async def refund(order: str, cents: int) -> None:
    raise Permanent(f"no response for {cents} cents of order {order}")


@app.task
async def apologize(order: str) -> None:
    try:
        await refund(order, 10)
    except Permanent:
        await refund.options(approval=True)(order, 10)


app.run()
