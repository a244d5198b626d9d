"""Finds the price of a model: the application's own, or else that of `genai-prices`."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from decimal import Decimal, InvalidOperation
from typing import Any, NamedTuple

from .._worker.costs import Amount

try:
    import genai_prices
    from genai_prices import Usage as Usage
    from genai_prices.types import ModelPrice
except ImportError as error:
    raise ImportError(
        "model prices need Python 3.11 and an extra: pip install 'standfast[usage]'"
    ) from error

Price = Callable[[object], Decimal]
"""Returns the dollars for an object with the attributes of `genai_prices.Usage`."""

_overrides: dict[str, ModelPrice] = {}


class ModelName(NamedTuple):
    name: str
    provider: str | None = None
    url: str | None = None


def set_price(
    model: str,
    *,
    input: Amount,
    output: Amount,
    cache_read: Amount | None = None,
    cache_write: Amount | None = None,
) -> None:
    """Sets a model's prices for this process, in dollars per million tokens.

    `model` is the name that is sent to the provider. The cache prices default to `input`.
    """
    given = {"input": input, "output": output, "cache_read": cache_read, "cache_write": cache_write}
    optional = [name for name in given if name.startswith("cache") and given[name] is None]
    prices = {f"{k}_mtok": _dollars(k, v) for k, v in given.items() if k not in optional}
    _overrides[model] = ModelPrice(**prices)


def _dollars(field: str, amount: object) -> Decimal:
    with contextlib.suppress(InvalidOperation):
        if (number := Decimal(str(amount))).is_finite() and number >= 0:
            return number
    raise ValueError(f"`{field}` must be dollars per million tokens, such as 2.5, not {amount!r}")


def find_price(model: ModelName) -> Price | None:
    """A known model behind an unknown address, such as a proxy, has its maker's price."""
    if override := _overrides.get(model.name):
        return lambda usage: override.calc_price(usage)["total_price"]
    hints = [{"provider_api_url": model.url}, {"provider_id": model.provider}]
    for hint in [*(hint for hint in hints if all(hint.values())), {}]:
        with contextlib.suppress(LookupError):
            return _listed(model.name, hint)
    return None


def _listed(name: str, hint: dict[str, Any]) -> Price:
    found = genai_prices.calc_price(Usage(), name, **hint)
    return lambda usage: Decimal(found.model_price.calc_price(usage)["total_price"])
