"""Reserves budget before a model call, and records its usage afterwards."""

from __future__ import annotations

import contextlib
import weakref
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from decimal import ROUND_CEILING, Decimal
from typing import Any

from .._functions.execution import Execution
from .._worker.state import AttemptState, current
from ..ambient import current_attempt
from ..attempt import AsyncAttempt
from ..errors import Permanent, UsageError
from .prices import ModelName, Usage, find_price

METERS = frozenset({"usd", "tokens", "input_tokens", "output_tokens"})

OUTPUT_TOKENS_MAX = 8192
"""The output limit of a call that has a budget but no limit. Most models accept this much."""

CHUNK_CHARS_MAX = 32 << 10
"""Keeps a chunk below the server's limit, even if every character is escaped."""

CAUSES_MAX = 8
"""How many causes of an exception are examined. They can form a cycle."""

_MICRO = Decimal("0.000001")

# An attempt has one reservation, which must cover all of its unfinished calls, in millionths.
_unfinished: weakref.WeakKeyDictionary[AttemptState, Counter[str]] = weakref.WeakKeyDictionary()


class UnknownPrice(Permanent):
    """A model has no price, so a dollar limit could not be enforced."""


def limited_meters() -> frozenset[str]:
    """Returns the meters that the leases of the current step or task limit."""
    owner = current.get()
    state = owner.attempt if isinstance(owner, Execution) else owner
    return frozenset(state.claim.get("limited", ()) if isinstance(state, AttemptState) else ())


def has_budget() -> bool:
    return bool(limited_meters() & METERS)


def upper_estimate(
    models: Sequence[ModelName], input_tokens: int, output_tokens: int | None
) -> dict[str, Decimal]:
    """Returns the most that a call to one of `models` costs. Unknown prices are left out."""
    output_tokens = output_tokens or OUTPUT_TOKENS_MAX
    counts = {"input_tokens": input_tokens, "output_tokens": output_tokens}
    # Writing to a cache can cost more than plain input.
    usages = [Usage(**counts, cache_write_tokens=n) for n in (0, input_tokens)]
    costs = [price(usage) for model in models if (price := find_price(model)) for usage in usages]
    amounts = {meter: Decimal(count) for meter, count in counts.items()}
    amounts["tokens"] = Decimal(input_tokens + output_tokens)
    return amounts | ({"usd": max(costs).quantize(_MICRO, ROUND_CEILING)} if costs else {})


class ModelCall:
    """One request to a model."""

    def __init__(
        self, attempt: AsyncAttempt, models: Sequence[ModelName], max_output_tokens: int | None
    ) -> None:
        self._attempt, self._models = attempt, models
        #: The output limit to send. Under a budget, it is never `None`.
        self.max_output_tokens = max_output_tokens or (OUTPUT_TOKENS_MAX if has_budget() else None)
        self._is_recorded = self._has_output = False

    def record(
        self,
        *,
        input_tokens: int,
        output_tokens: int,
        cache_read_tokens: int = 0,
        cache_write_tokens: int = 0,
    ) -> None:
        """Records the usage that the provider reported. `input_tokens` includes cached tokens."""
        usage = Usage(
            input_tokens=input_tokens,
            output_tokens=output_tokens,
            cache_read_tokens=cache_read_tokens,
            cache_write_tokens=cache_write_tokens,
        )
        self._record(usage)

    def _record(self, usage: Any, served_by: str = "") -> None:
        """`served_by` selects one of several models. Providers append versions to the name."""
        if not (tokens := usage.input_tokens + usage.output_tokens):
            return
        named = [model for model in self._models if served_by.startswith(model.name)]
        models = [max(named, key=lambda model: len(model.name))] if named else self._models
        usd = max((price(usage) for model in models if (price := find_price(model))), default=None)
        self._attempt.cost(
            usd=usd,
            tokens=tokens,
            input_tokens=usage.input_tokens,
            output_tokens=usage.output_tokens,
        )
        self._is_recorded = True

    def _emit_text(self, kind: str, text: str | None) -> None:
        self._has_output = True
        for start in range(0, len(text or ""), CHUNK_CHARS_MAX):
            self._attempt.emit({"type": kind, "text": str(text)[start : start + CHUNK_CHARS_MAX]})

    def _emit_tool_call(self, name: str) -> None:
        self._has_output = True
        self._attempt.emit({"type": "tool_call", "name": name})


@contextlib.asynccontextmanager
async def metering(
    models: Sequence[ModelName], input_tokens: Callable[[], int], max_output_tokens: int | None
) -> AsyncIterator[ModelCall]:
    """Under a budget, a call that may be billed but reported no usage costs its estimate."""
    state, attempt = current.get(), current_attempt()
    if isinstance(state, Execution):
        raise UsageError("a model call must be in a step; move it to an @app.step")
    call = ModelCall(attempt, models, max_output_tokens)
    if not isinstance(state, AttemptState) or not has_budget():
        yield call
        return
    _require_prices(models)
    estimate: dict[str, Any] = upper_estimate(models, input_tokens(), max_output_tokens)
    own = Counter({meter: int(amount / _MICRO) for meter, amount in estimate.items()})
    unfinished = _unfinished.setdefault(state, Counter())
    unfinished.update(own)
    try:
        total: dict[str, Any] = {meter: count * _MICRO for meter, count in unfinished.items()}
        await attempt.reserve(**total)
        try:
            yield call
        except BaseException as error:
            call._has_output |= _was_abandoned(error)
            raise
        call._has_output = True
    finally:
        unfinished.subtract(own)
        if call._has_output and not call._is_recorded:
            attempt.cost(**estimate)
        else:  # A request that the provider refused must not cost its reservation.
            attempt.cost(**dict.fromkeys(estimate, 0))


def _was_abandoned(error: BaseException | None) -> bool:
    """Whether the caller stopped waiting for a response, which the provider may still bill."""
    names: list[str] = []
    while error and len(names) < CAUSES_MAX:
        names.append(type(error).__name__)
        error = error.__cause__
    was_sent = not {"ConnectTimeout", "PoolTimeout"}.intersection(names)
    return was_sent and any(name == "CancelledError" or "Timeout" in name for name in names)


def record_unreserved(model: ModelName, usage: Any) -> None:
    ModelCall(current_attempt(), [model], None)._record(usage)
    _require_prices([model])


def _require_prices(models: Sequence[ModelName]) -> None:
    for model in models:
        if "usd" in limited_meters() and not find_price(model):
            raise UnknownPrice(
                f"model `{model.name}` has no known price, and the task has a `usd` limit; call "
                f"`standfast.usage.set_price({model.name!r}, input=…, output=…)` in the worker, "
                "with dollars per million tokens"
            )
