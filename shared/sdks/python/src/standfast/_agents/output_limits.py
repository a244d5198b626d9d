"""The longest reply of a model, which the price data lacks, and the parameter that limits it."""

from __future__ import annotations

import re

from .prices import ModelName, output_overrides

OUTPUT_TOKENS_DEFAULT = 8192
"""The estimate for a request without a limit. Most models also accept this much as a limit."""

OUTPUT_TOKENS_UNKNOWN = 128_000
"""The longest reply that is expected of an unknown model."""

# The first match applies.
_FAMILIES = {
    r"gpt-5[.\d]*-chat": 16_384,
    r"gpt-5-pro": 272_000,
    r"gpt-5": 128_000,
    r"gpt-4\.1": 32_768,
    r"gpt-4o-2024-05-13|gpt-4-turbo|gpt-3\.5": 4096,
    r"(chat)?gpt-4o|gpt-audio": 16_384,
    r"o1-(mini|preview)": 32_768,
    r"o[134]\b": 100_000,
    r"claude-3-[a-z]": 4096,
    r"claude-3[-.]5": 8192,
    r"claude-opus-4([-.][01]\b|-2025|$)": 32_000,
    r"claude-(opus|sonnet)-4[-.][6-9]": 128_000,
    r"claude-(3[-.]7|(opus|sonnet|haiku)-4)": 64_000,
    r"gemini-(1\.5|2\.0)": 8192,
    r"gemini-(2\.5|3)": 65_536,
}


def longest_reply(model: ModelName) -> int | None:
    known = (tokens for family, tokens in _FAMILIES.items() if belongs_to(model, family))
    return output_overrides.get(model.name) or next(known, None)


def chat_limit_parameter(model: ModelName) -> str:
    """OpenAI's reasoning models reject `max_tokens`, and many other servers know nothing else."""
    is_hosted = re.search(r"\.(openai|azure)\.com\b", str(model.url))
    is_openai = is_hosted or belongs_to(model, r"(chat)?gpt-(?!oss)|o\d\b")
    return "max_completion_tokens" if is_openai else "max_tokens"


def belongs_to(model: ModelName, family: str) -> bool:
    """Gateways and fine-tuning add prefixes to a name."""
    return bool(re.search(rf"(^|[/.:])({family})", model.name.lower()))
