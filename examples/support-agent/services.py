"""Stand-ins for a model and a payment provider, so that the example needs no API keys."""

import json
import os
import re

from standfast import current_attempt


async def ask_model(messages: list[dict]) -> dict:
    """Requests a refund for each order number in the ticket, then reports the receipts."""
    current_attempt().cost(usd=0.01)
    last = messages[-1]
    if last["role"] == "tool":
        return {"role": "assistant", "content": " ".join(map(describe, last["content"]))}
    if orders := re.findall(r"\d+", last["content"]):
        return {"role": "assistant", "refunds": [{"order": o, "cents": 1999} for o in orders]}
    return {"role": "assistant", "content": "Which order is this about?"}


def describe(receipt: dict) -> str:
    if "rejected" in receipt:
        return f"We cannot refund order {receipt['order']}."
    return f"Refunded ${receipt['cents'] / 100:.2f} for order {receipt['order']}."


async def send_refund(order: str, cents: int) -> dict:
    """Appends to a ledger file. Like some real providers, it does not detect duplicates."""
    receipt = {"order": order, "cents": cents, "reference": current_attempt().effect_key}
    with open(os.environ.get("REFUND_LEDGER", "refunds.jsonl"), "a") as ledger:
        ledger.write(json.dumps(receipt) + "\n")
    return receipt
