"""Finds the price of a model: the application's own, or else that of `genai-prices`."""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal, InvalidOperation
from typing import Any, NamedTuple

from .._extras import install_command
from .._worker.costs import Amount
from .terms import Terms

try:
    import genai_prices
    from genai_prices import Usage as Usage
    from genai_prices.types import ModelPrice
except ImportError as error:
    raise ImportError(
        f"model prices need Python 3.11 and genai-prices: {install_command('usage')}"
    ) from error

Price = Callable[[object], Decimal]
"""Returns the dollars for an object with the attributes of `genai_prices.Usage`."""

_PAID_TOOLS = {
    "code_execution": r"code_(interpreter|execution)|shell_call_output",
    "image_generation": r"image_generation",
    "advisor": r"advisor",
    "x_search": r"^x_\w*search",
}
"""The hosted tools without a listed fee, and the providers' names for them and their calls."""

_SEARCH_PRICES = {"web_searches_kcount": Decimal(10), "storage_searches_kcount": Decimal("2.5")}
"""The usual dollars per thousand searches, for a model whose price the application sets."""

FAKE = "standfast.fake"
"""The provider of a framework's own test models, which are free."""

_fees: dict[str, Decimal] = {}
_overrides: dict[str, ModelPrice] = {}
output_overrides: dict[str, int] = {}


class ModelName(NamedTuple):
    name: str
    provider: str | None = None
    url: str | None = None
    terms: Terms = Terms()


def set_price(
    model: str,
    *,
    input: Amount,
    output: Amount,
    cache_read: Amount | None = None,
    cache_write: Amount | None = None,
    max_output_tokens: int | None = None,
) -> None:
    """Sets a model's prices for this process, in dollars per million tokens.

    `model` is the name that is sent to the provider. The cache prices default to `input`.
    `max_output_tokens` is the model's longest reply.
    """
    if max_output_tokens is not None and not (
        type(max_output_tokens) is int and max_output_tokens > 0
    ):
        raise ValueError(f"`max_output_tokens` must be a positive integer: {max_output_tokens!r}")
    given = {"input": input, "output": output, "cache_read": cache_read, "cache_write": cache_write}
    optional = [name for name in given if name.startswith("cache") and given[name] is None]
    prices = {f"{k}_mtok": _dollars(k, v) for k, v in given.items() if k not in optional}
    _overrides[model] = ModelPrice(**prices, **_SEARCH_PRICES)
    if max_output_tokens:
        output_overrides[model] = max_output_tokens
    else:
        output_overrides.pop(model, None)


def set_fee(tool: str, usd: Amount) -> None:
    """Sets the dollars per call of a tool that the provider runs, for this process.

    `tool` is `code_execution`, `image_generation`, `advisor` or `x_search`.
    """
    if tool not in _PAID_TOOLS:
        raise ValueError(f"`tool` must be one of {', '.join(_PAID_TOOLS)}, not {tool!r}")
    _fees[tool] = _dollars("usd", usd, "call, such as 0.03")


class Fees(NamedTuple):
    usd: Decimal
    #: A paid tool whose fee is not set, and so not included.
    missing: str | None


def find_fees(model: ModelName, calls: Iterable[tuple[str, int]] | None = None) -> Fees:
    """Without `calls`, returns the fees for the calls that the request is expected to make."""
    usd, missing = Decimal(0), None
    if "gemini-" in model.name:  # It bills these tools as tokens.
        return Fees(usd, missing)
    for name, count in model.terms.hosted if calls is None else calls:
        tool = next((it for it, names in _PAID_TOOLS.items() if re.search(names, name)), None)
        if tool in _fees:
            usd += _fees[tool] * count
        else:
            missing = missing or tool
    return Fees(usd, missing)


def _dollars(field: str, amount: object, unit: str = "million tokens, such as 2.5") -> Decimal:
    with contextlib.suppress(InvalidOperation):
        if (number := Decimal(str(amount))).is_finite() and number >= 0:
            return number
    raise ValueError(f"`{field}` must be dollars per {unit}, not {amount!r}")


def find_price(model: ModelName, context: Mapping[str, Any] | None = None) -> Price | None:
    """A known model behind an unknown address, such as a proxy, has its maker's price.

    `context` has what the response says about its price, such as the `service_tier`.
    """
    if override := _overrides.get(model.name):
        return functools.partial(_total, override)
    if model.provider == FAKE:
        return lambda _: Decimal(0)
    asked = {"service_tier": model.terms.service_tier, "speed": model.terms.speed}
    variant = {k: v for it in (asked, context or {}) for k, v in it.items() if isinstance(v, str)}
    hints: list[Any] = [{"provider_api_url": model.url}, {"provider_id": model.provider}, {}]
    name = model.name.removeprefix(f"{model.provider}:")  # Gateways accept such names.
    for hint in (hint for hint in hints if all(hint.values())):
        with contextlib.suppress(LookupError):
            found = genai_prices.calc_price(Usage(), name, price_context=variant, **hint)
            return functools.partial(_total, found.model_price)
    return None


def _total(price: ModelPrice, usage: Any) -> Decimal:
    """A paid reply must not fail because its detailed counts are ambiguous or inconsistent."""
    with contextlib.suppress(ValueError):
        return price.calc_price(usage)["total_price"]
    counts = {k: v for k, v in vars(Usage.from_raw(usage)).items() if "cache" not in k}
    with contextlib.suppress(ValueError):
        return price.calc_price(Usage(**counts))["total_price"]
    totals = Usage(input_tokens=usage.input_tokens, output_tokens=usage.output_tokens)
    return price.calc_price(totals)["total_price"]


def reported_units(response: Mapping[str, Any], provider: str, flavor: str) -> dict[str, Any]:
    """Returns the counts in a response's `usage`, by their names in `Usage`."""
    try:
        counts = {"usage": response.get("usage")}
        found = genai_prices.extract_usage(counts, provider_id=provider, api_flavor=flavor)
    except ValueError:
        return {}
    return dict(vars(found.usage))
