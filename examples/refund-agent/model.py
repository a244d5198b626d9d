"""Chooses an OpenAI-compatible endpoint from the environment, or else a scripted model."""

import json
import os
import re
import sys

from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from standfast.usage import set_price


def choose_model():
    if name := os.environ.get("MODEL"):
        if price := os.environ.get("MODEL_PRICE"):
            per_input, _, per_output = price.partition("/")
            set_price(name, input=per_input, output=per_output)
        return f"openai-chat:{name}"  # Reads OPENAI_BASE_URL and OPENAI_API_KEY.
    print("MODEL is not set, so the replies come from a scripted model.", file=sys.stderr)
    set_price("scripted", input=0, output=0)
    return FunctionModel(stream_function=follow_script, model_name="scripted")


async def follow_script(messages, info):
    """Looks up the first number in the ticket, refunds that order, and reports the outcome."""
    number = re.search(r"\d+", messages[0].parts[-1].content)
    latest = messages[-1].parts[-1]
    if not number:
        yield "What is your order number?"
    elif latest.part_kind == "user-prompt":
        yield call("look_up_order", order=number[0])
    elif latest.outcome == "denied":
        yield f"I cannot refund order {number[0]}. {latest.content}"
    elif "error" in latest.content:
        yield f"I cannot find order {number[0]}."
    elif latest.tool_name == "look_up_order":
        yield call("refund", order=number[0], cents=latest.content["cents"])
    else:
        yield f"I have refunded ${latest.content['cents'] / 100:.2f} for order {number[0]}."


def call(tool, **arguments):
    return {0: DeltaToolCall(tool, json.dumps(arguments))}
