"""Estimates the most input tokens that a request can have, without a tokenizer."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

FRAMING_TOKENS = 1000
"""Covers the text that providers add to a request, such as instructions for tool use."""

MEDIA_TOKENS_MAX = 8000
"""The allowance for an embedded image or file, whose size says little about its tokens."""

Parts = Counter[tuple[int, int]]
"""The hash and the size of each part of a request."""


def measure(parts: Iterable[Any]) -> Parts:
    """Takes the messages, instructions and tool definitions of a request, as JSON values."""
    return Counter((hash(repr(part)), _size(part)) for part in parts)


def most_tokens(parts: Parts, earlier: tuple[Parts, int] | None = None) -> int:
    """A token has at least one byte. The count of an earlier request covers the shared parts."""
    whole = FRAMING_TOKENS + _total(parts)
    return min(whole, earlier[1] + _total(parts - earlier[0])) if earlier else whole


def _total(parts: Parts) -> int:
    return sum(size * count for (_, size), count in parts.items())


def _is_embedded(part: dict[str, Any]) -> bool:
    """Recognises media in the forms of Anthropic, OpenAI's audio and LangChain."""
    is_block = "base64" in part and "mime_type" in part
    return is_block or part.get("type") in ("base64", "input_audio")


def _size(value: Any) -> int:
    if isinstance(value, dict):
        if value.get("kind") == "binary" or _is_embedded(value):
            return MEDIA_TOKENS_MAX
        return 2 + sum(_size(k) + _size(v) for k, v in value.items() if v is not None)
    if isinstance(value, list):
        return 2 + sum(map(_size, value))
    text = str(value)
    if text.startswith("data:") and ";base64," in text[:256]:
        return MEDIA_TOKENS_MAX
    return 3 + len(text.encode(errors="replace"))
