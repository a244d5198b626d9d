"""A Pydantic AI support agent whose refunds need an approval. Run this file to start its worker."""

import shop
from model import choose_model
from pydantic_ai import Agent

from standfast import App, current_attempt
from standfast.pydantic_ai import Durability

app = App()

agent = Agent(
    instructions="You are a shop's support agent. Look an order up before you refund it.",
    model=choose_model(),
    model_settings={"max_tokens": 1024},
    capabilities=[Durability(stream=True)],
)


@agent.tool_plain
def look_up_order(order: str) -> dict:
    """Returns an order's item and its price in cents."""
    return shop.ORDERS.get(order, {"error": "no such order"})


@agent.tool_plain(requires_approval=True, metadata={"standfast": {"effect": "idempotent"}})
def refund(order: str, cents: int) -> dict:
    """Refunds an order, in whole or in part."""
    return shop.refund(order, cents, idempotency_key=current_attempt().effect_key)


@app.task(lease={"limits": {"usd": 1, "repeats": 3}, "tools": ["model", "look_up_order", "refund"]})
async def answer_ticket(ticket: str) -> str:
    return (await agent.run(ticket)).output


if __name__ == "__main__":
    app.run()
