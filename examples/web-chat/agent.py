"""The support conversation. Run this file to start its worker."""

from pydantic_ai import Agent, ModelMessage, capture_run_messages
from stand_ins import ORDERS, choose_model, send_refund

from standfast import App, current_attempt, current_tenant, publish
from standfast.pydantic_ai import Durability

PROMPT = "You are a shop's support agent. List the orders before you refund one."

app = App()
agent = Agent(choose_model(), instructions=PROMPT, capabilities=[Durability(stream=True)])


@agent.tool_plain
def list_orders() -> dict:
    """Returns the customer's orders by number, with their prices in cents."""
    return ORDERS[current_tenant()]


@agent.tool_plain(metadata={"standfast": {"effect": "idempotent", "approval": {"by": "end_user"}}})
def refund(order: str, cents: int) -> dict:
    """Refunds an order, once the customer has confirmed the amount."""
    return send_refund(current_tenant(), order, cents, current_attempt().effect_key)


@app.conversation(budget={"tokens": 1_000_000})
async def support(history: list[ModelMessage], message: str) -> str:
    try:
        with capture_run_messages() as messages:
            result = await agent.run(message, message_history=history)
        history += result.new_messages()
        return result.output
    finally:  # A stopped turn may have refunded something too.
        parts = [part for it in messages for part in it.parts if part.part_kind == "tool-return"]
        results = [part.content for part in parts if isinstance(part.content, dict)]
        await publish("refunded_cents", sum(it.get("refunded_cents", 0) for it in results))


if __name__ == "__main__":
    app.run()
