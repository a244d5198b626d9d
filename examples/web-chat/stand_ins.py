"""Stand-ins for your shop, payment provider and model."""

import asyncio
import json
import os
import re
from collections.abc import AsyncIterator

from pydantic_ai import ModelMessage
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

from standfast.usage import set_price

ORDERS = {
    "acme": {"1042": {"item": "desk lamp", "cents": 4900}},
    "globex": {"7731": {"item": "travel kettle", "cents": 3250}},
}
POLICY = (
    "You can return anything within 30 days of delivery. Put the item back in its box, attach the "
    "label from your confirmation email, and leave it at any post office. Shipping is free. If "
    "something arrived damaged, you do not have to send it back: tell me, and I will refund it "
    "here. The money reaches your account within five working days."
)
SECONDS_PER_WORD = 0.08

# The receipts by idempotency key. A real provider remembers them after a restart.
refunds: dict[str, dict] = {}


def send_refund(cents: int, idempotency_key: str) -> dict:
    return refunds.setdefault(idempotency_key, {"refunded_cents": cents})


def choose_model() -> str | FunctionModel:
    if name := os.environ.get("MODEL"):
        return f"openai-chat:{name}"  # Reads OPENAI_BASE_URL and OPENAI_API_KEY.
    set_price("scripted", input=0, output=0)
    return FunctionModel(stream_function=stream, model_name="scripted")


async def stream(messages: list[ModelMessage], _: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    text, call = follow_script(messages[-1])
    for word in re.findall(r"\S+\s*", text):
        await asyncio.sleep(SECONDS_PER_WORD)
        yield word
    if call:
        yield {0: call}


def follow_script(message: ModelMessage) -> tuple[str, DeltaToolCall | None]:
    latest = message.parts[-1]
    if latest.part_kind == "user-prompt":
        wants_refund = re.search("refund|broken|damaged", latest.content, re.IGNORECASE)
        return ("", DeltaToolCall("list_orders", "{}")) if wants_refund else (POLICY, None)
    if latest.outcome == "denied":
        return "All right, I have not refunded anything.", None
    if latest.tool_name == "refund":
        is_refused = latest.part_kind == "retry-prompt"
        return latest.content if is_refused else "Done. Your refund is on its way.", None
    number, order = next(iter(latest.content.items()))
    call = DeltaToolCall("refund", json.dumps({"order": number, "cents": order["cents"]}))
    return f"Sorry about your {order['item']}. I can refund it in full.", call
