"""A task with a published value and a sensitive argument."""

from standfast import App, publish, wait_for_signal

app = App()


@app.task(sensitive=["card"])
async def charge(card: str) -> str:
    await publish("stage", "authorizing")
    await wait_for_signal("go")
    await publish("stage", "captured")
    return f"charged {card}"


app.run()
