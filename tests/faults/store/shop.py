"""A worker whose steps write to an external ledger."""

import asyncio
import os

from standfast import App, wait_for_signal

app = App()


def record(entry: str) -> None:
    with open(os.environ["LEDGER"], "a", encoding="utf-8") as ledger:
        ledger.write(f"{entry}\n")


@app.step(retry=20)
async def quote(item: int) -> int:
    await asyncio.sleep(0.1)
    return item


@app.step(effect="irreversible", retry=20)
async def pay(order: str, item: int) -> None:
    record(f"paid {order} {item}")


@app.step(approval=True, effect="none", retry=20)
async def review() -> None:
    pass


@app.step(retry=20)
async def ship(order: str) -> None:
    record(f"shipped {order}")


@app.task
async def purchase(order: str) -> None:
    for item in range(3):
        await pay(order, await quote(item))


@app.task
async def reviewed(order: str) -> None:
    await review()
    await pay(order, 0)


@app.task
async def delivery(order: str) -> None:
    await wait_for_signal("go")
    await ship(order)


app.run()
