"""An app whose second build checks an order before it waits."""

import os

from standfast import App, wait_for_signal

app = App()


@app.step
async def check() -> None:
    pass


@app.task
async def order() -> None:
    if os.environ["STANDFAST_BUILD"] == "v2":
        await check()
    await wait_for_signal("paid")


if __name__ == "__main__":
    app.run()
