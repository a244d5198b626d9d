"""Usage: publishing_worker.py QUEUE TEXT. The text stands for a release."""

import sys
from typing import Any

from standfast import App, callback, current_tenant, current_user, publish

app = App(queue=sys.argv[1], build=sys.argv[2])


@app.step(sensitive=["user"])
async def note(tenant: str | None, user: str | None) -> None: ...


@app.task
async def released() -> Any:
    assert current_tenant() and current_user()
    await note(current_tenant(), current_user())
    await publish("before", sys.argv[2])
    hook = await callback()
    await publish("url", hook.url)
    body = await hook.result()
    await publish("after", sys.argv[2])
    return body


if __name__ == "__main__":
    app.run()
