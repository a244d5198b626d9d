"""A job with three generations. The second one pays more each time that it runs."""

from itertools import count

from standfast import App, continue_as_new, wait_for_signal

app = App()
PRICES = count(100, 100)


@app.step
async def price() -> int:
    return next(PRICES)


@app.step(effect="irreversible")
async def pay(cents: int) -> int:
    return cents


@app.task
async def remind() -> None:
    await wait_for_signal("paid")


@app.task
async def billing(month: int) -> None:
    if month == 2:
        await pay(await price())
    if month < 3:
        await continue_as_new(month + 1)
    await remind.start_async()
    await wait_for_signal("end")


if __name__ == "__main__":
    app.run()
