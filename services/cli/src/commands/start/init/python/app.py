"""A support agent as a durable function. Run it with `standfast dev -- python app.py`."""

import asyncio

from standfast import App

# The name is also the app's queue, so other apps never run its tasks.
app = App(name="my-app")


# Steps do the I/O. Their results are stored, so a finished step is not repeated after a crash.
@app.step(retry=5)
async def think(ticket: str, notes: list[str]) -> dict[str, str]:
    """Chooses the next action. Replace this with a call to your model."""
    if notes:
        return {"action": "reply", "text": notes[-1]}
    return {"action": "refund" if "refund" in ticket.lower() else "look_up", "order": "17"}


@app.step(retry=5)
async def look_up(order: str) -> str:
    return f"Order {order} has shipped."


# Waits for an approval, and is never repeated automatically.
@app.step(effect="irreversible", approval=True, timeout="30s")
async def refund(order: str) -> str:
    return f"Order {order} was refunded."


# A task may be replayed, so it must make the same calls when its steps return the same results.
@app.task
async def support(ticket: str) -> str:
    notes: list[str] = []
    while (decision := await think(ticket, notes))["action"] != "reply":
        tool = refund if decision["action"] == "refund" else look_up
        notes.append(await tool(decision["order"]))
    return decision["text"]


async def run_example() -> None:
    task = await support.start_async("Where is order 17?")
    print(f"Task {task.id} completed: {await task.result()}")


async def main() -> None:
    example = asyncio.create_task(run_example())
    await app.serve(concurrency="auto")
    example.cancel()


if __name__ == "__main__":
    # Starts an example task with every run. For a worker alone, call `app.run()` instead.
    asyncio.run(main())
