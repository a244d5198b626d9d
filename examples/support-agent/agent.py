"""A support agent that refunds orders after an approval. Run this file to start its worker."""

import asyncio

import services
from standfast import App, Rejected

app = App()  # Connects on first use: STANDFAST_URL, else the local dev server.


@app.step(retry={"max_attempts": 5})
async def think(messages: list[dict]) -> dict:
    return await services.ask_model(messages)


@app.step(effect="irreversible", once="refund:${{ args.order }}", approval=True)
async def refund(order: str, cents: int) -> dict:
    return await services.send_refund(order, cents)


async def try_refund(call: dict) -> dict:
    try:
        return await refund(**call)
    except Rejected as rejection:
        return {"order": call["order"], "rejected": rejection.note}


@app.task(lease={"limits": {"usd": 2}})
async def support(ticket: str) -> str:
    messages = [{"role": "user", "content": ticket}]
    while (reply := await think(messages)).get("refunds"):
        receipts = await asyncio.gather(*map(try_refund, reply["refunds"]))
        messages += [reply, {"role": "tool", "content": receipts}]
    return reply["content"]


if __name__ == "__main__":
    app.run()  # Runs a worker.
