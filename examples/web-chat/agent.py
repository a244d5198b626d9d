"""The support conversation. Run this file to start its worker."""

from pydantic_ai import Agent, ModelMessage, ModelRetry, RunContext, capture_run_messages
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


def check_amount(_: RunContext, order: str, cents: int) -> None:
    """The customer both prompts the model and approves, so the shop's rules are enforced here."""
    if not 0 < cents <= ORDERS[current_tenant()].get(order, {}).get("cents", 0):
        raise ModelRetry("That amount was not paid for this order.")


REFUND = {
    "effect": "idempotent",
    "once": "refund:${{ args.order }}",
    "approval": {"by": "end_user"},
}


@agent.tool_plain(args_validator=check_amount, metadata={"standfast": REFUND})
def refund(order: str, cents: int) -> dict:
    """Refunds an order, once the customer has confirmed the amount."""
    return send_refund(cents, current_attempt().effect_key)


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
