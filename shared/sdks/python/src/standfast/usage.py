"""Prices of models, and metering for model calls that do not go through an adapter.

Needs `pip install 'standfast[usage]'`, or the extra of an adapter.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Any

from ._agents.metering import ModelCall, UnknownPrice, metering
from ._agents.prices import ModelName, set_price
from ._agents.tokens import measure, most_tokens
from ._codec import encode

__all__ = ["ModelCall", "UnknownPrice", "metered", "set_price"]


def metered(
    model: str, request: Any, *, max_output_tokens: int | None = None, provider: str | None = None
) -> AbstractAsyncContextManager[ModelCall]:
    """Reserves the most that a model call can cost, or raises `LimitReached`. Use it in a step.

    `request` is everything that the model reads, such as its messages and tool definitions.
    Send the call's `max_output_tokens`, and pass the response's usage to its `record` method.
    """

    def input_tokens() -> int:
        return most_tokens(measure([encode(request, "request")]))

    return metering([ModelName(model, provider)], input_tokens, max_output_tokens)
