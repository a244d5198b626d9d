"""Reserves budget before a model call, and records its usage afterwards."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from decimal import ROUND_CEILING, Decimal
from typing import Any, TypeVar

from .._functions.execution import Execution
from .._worker.handoffs import owner
from .._worker.outcomes import mark_incidental
from .._worker.state import AttemptState
from ..ambient import current_attempt
from ..errors import LimitReached, Permanent, UsageError
from .output_limits import OUTPUT_TOKENS_DEFAULT, OUTPUT_TOKENS_UNKNOWN, longest_reply
from .prices import ModelName, Usage, find_fees, find_price
from .reservations import Micros, Share

METERS = frozenset({"usd", "tokens", "input_tokens", "output_tokens"})

CHUNK_CHARS_MAX = 32 << 10
"""Keeps a chunk below the server's limit, even if every character is escaped."""

CAUSES_MAX = 8
"""How many causes of an exception are examined. They can form a cycle."""

T = TypeVar("T")

_MICRO = Decimal("0.000001")

_latest: ContextVar[ModelCall | None] = ContextVar("standfast.model_call", default=None)


class UnknownPrice(Permanent):
    """A model or hosted tool has no price, so a dollar limit could not be enforced."""


class ReplyCut(LimitReached):
    """A reply reached the output limit that the budget imposed. It is charged, but not returned."""


def limited_meters() -> frozenset[str]:
    """Returns the meters that the leases of the current step or task limit."""
    running = owner()
    state = running.attempt if isinstance(running, Execution) else running
    return frozenset(state.claim.get("limited", ()) if isinstance(state, AttemptState) else ())


def has_budget() -> bool:
    return bool(limited_meters() & METERS)


def upper_estimate(
    models: Sequence[ModelName], input_tokens: int, output_tokens: int | None
) -> dict[str, Decimal]:
    """Returns the most that a call to one of `models` costs. Unknown prices are left out."""
    output_tokens = output_tokens or OUTPUT_TOKENS_DEFAULT
    output_tokens *= max(model.terms.choices for model in models)
    counts = {"input_tokens": input_tokens, "output_tokens": output_tokens}
    costs = [cost for model in models for cost in _possible_costs(model, **counts)]
    amounts = {meter: Decimal(count) for meter, count in counts.items()}
    amounts["tokens"] = Decimal(input_tokens + output_tokens)
    return amounts | ({"usd": max(costs).quantize(_MICRO, ROUND_CEILING)} if costs else {})


def _possible_costs(model: ModelName, input_tokens: int, output_tokens: int) -> list[Decimal]:
    terms, price = model.terms, find_price(model)
    counts = {"input_tokens": input_tokens, "output_tokens": output_tokens}
    counts |= {"web_searches": terms.web_searches, "storage_searches": terms.storage_searches}
    # Writing to a cache can cost more than plain input.
    for_an_hour = input_tokens if terms.long_cache else 0
    cases = [{}, {"cache_write_tokens": input_tokens, "cache_write_1h_tokens": for_an_hour}]
    if terms.audio or "audio" in model.name:
        spoken = output_tokens if terms.audio else 0
        cases.append({"input_audio_tokens": input_tokens, "output_audio_tokens": spoken})
    fees = find_fees(model).usd
    return [price(Usage(**counts, **case)) + fees for case in cases] if price else []


def is_metered() -> bool:
    """Whether an adapter or `metered` accounts for the request that is about to be sent."""
    call = _latest.get()
    # The code that consumes a stream shares its context, but makes requests of its own.
    return bool(call and call._is_open and not call._is_streaming)


class ModelCall:
    """One request to a model."""

    def __init__(self, models: Sequence[ModelName], max_output_tokens: int | None) -> None:
        if isinstance(owner(), Execution):
            raise UsageError("a model call must be in a step; move it to an @app.step")
        self._attempt, self._models = current_attempt(), models
        self._own_limit = max_output_tokens
        #: The output limit that the budget adds to a request without one.
        self.added_limit: int | None = None
        self._share: Share | None = None
        self._is_open, self._is_refused = True, False
        self._is_recorded = self._has_output = self._is_streaming = self._is_truncated = False

    @property
    def max_output_tokens(self) -> int | None:
        """The output limit to send."""
        return self._own_limit or self.added_limit

    def record(
        self,
        *,
        input_tokens: int,
        output_tokens: int,
        cache_read_tokens: int = 0,
        cache_write_tokens: int = 0,
        service_tier: str | None = None,
        speed: str | None = None,
        model: str = "",
        hosted: Sequence[str] | None = None,
        **units: int | None,
    ) -> None:
        """Records the usage that the provider reported. `input_tokens` includes cached tokens.

        `units` are other counts of `genai_prices.Usage`, such as `web_searches`. `hosted` names
        the tool of each call that the provider ran. Without it, their fees are estimated.
        """
        usage = Usage(
            input_tokens=input_tokens,
            output_tokens=output_tokens,
            cache_read_tokens=cache_read_tokens,
            cache_write_tokens=cache_write_tokens,
            **{name: count for name, count in units.items() if count},
        )
        self._record(usage, model, {"service_tier": service_tier, "speed": speed}, hosted)

    def mark_billed(self) -> None:
        """Reports that the model replied. Unless usage is recorded, the call costs its estimate."""
        self._has_output = True

    def mark_truncated(self) -> None:
        """Reports that the reply reached its output limit. If the budget set it, the call fails."""
        self._has_output = self._is_truncated = True

    def _answered(self, *, is_billed: bool) -> None:
        """Notes the headers of an HTTP response, which is not an exception even if it refuses."""
        self._has_output, self._is_refused, self._is_streaming = is_billed, not is_billed, True

    def _record(
        self,
        usage: Any,
        served_by: str = "",
        context: Mapping[str, Any] | None = None,
        hosted: Sequence[str] | None = None,
    ) -> None:
        """`served_by` selects one of several models. Providers append versions to the name."""
        if not (tokens := usage.input_tokens + usage.output_tokens):
            return
        named = [model for model in self._models if served_by.startswith(model.name)]
        models = [max(named, key=lambda model: len(model.name))] if named else self._models
        fees = find_fees(models[0], None if hosted is None else Counter(hosted).items())
        costs = [price(usage) + fees.usd for it in models if (price := find_price(it, context))]
        self._attempt.cost(
            usd=max(costs, default=None),
            tokens=tokens,
            input_tokens=usage.input_tokens,
            output_tokens=usage.output_tokens,
        )
        if self._share:
            self._share.release()
        self._is_recorded = True
        self._is_truncated |= usage.output_tokens == self.max_output_tokens
        if fees.missing and "usd" in limited_meters():  # The request has not declared the tool.
            raise UnknownPrice(_unknown_fee(fees.missing))

    def _emit_text(self, kind: str, text: str | None) -> None:
        self._has_output = self._is_streaming = True
        text = text if isinstance(text, str) else ""
        for start in range(0, len(text), CHUNK_CHARS_MAX):
            self._attempt.emit({"type": kind, "text": text[start : start + CHUNK_CHARS_MAX]})

    def _emit_tool_call(self, name: str) -> None:
        self._has_output = self._is_streaming = True
        self._attempt.emit({"type": "tool_call", "name": name})

    def _reserve(self, input_tokens: Callable[[], int]) -> Future[int | None] | None:
        """Under a budget, returns the future value of `added_limit`."""
        if not has_budget():
            return None
        _require_prices(self._models)
        tokens, own = input_tokens(), self._own_limit

        def cost(limit: int) -> Micros:
            amounts = upper_estimate(self._models, tokens, limit)
            return Counter({meter: int(amount / _MICRO) for meter, amount in amounts.items()})

        longest = [longest_reply(model) for model in self._models]
        most = own or max(it or OUTPUT_TOKENS_UNKNOWN for it in longest)
        self._share = Share(owner(), cost, own or OUTPUT_TOKENS_DEFAULT, most)
        accepted = min(it or OUTPUT_TOKENS_DEFAULT for it in longest)
        return self._attempt._submit(_for_model(self._share.acquire(accepted)))

    @contextlib.contextmanager
    def _sending(self) -> Iterator[None]:
        _latest.set(self)  # It is not reset, because a stream can end in another context.
        try:
            yield
        except BaseException as error:
            self._has_output |= _was_abandoned(error)
            if not (isinstance(error, Exception) and self.added_limit and self._is_truncated):
                raise
        self._has_output = not self._is_refused

    def _close(self) -> None:
        """Under a budget, a call that may be billed but reported no usage costs its estimate."""
        self._is_open = False
        if share := self._share:
            # Reporting 0 keeps a request that the provider refused from costing its reservation.
            unit = _MICRO if self._has_output and not self._is_recorded else 0
            owed: dict[str, Any] = {meter: it * unit for meter, it in share.estimate.items()}
            self._attempt.cost(**owed)
            share.release()

    def _reject_cut_reply(self) -> Future[None] | None:
        async def reject(share: Share) -> None:
            await share.request_bound()
            raise ReplyCut(
                f"the budget cut the reply of `{self._models[0].name}` at {self.added_limit} "
                "tokens; grant more budget, or set an output limit to accept shorter replies"
            )

        if self._share and self.added_limit and self._is_truncated:
            return self._attempt._submit(_for_model(reject(self._share)))
        return None


@contextlib.asynccontextmanager
async def metering(
    models: Sequence[ModelName], input_tokens: Callable[[], int], max_output_tokens: int | None
) -> AsyncIterator[ModelCall]:
    """Raises `LimitReached` on entry if the call does not fit, and `ReplyCut` on exit."""
    call = ModelCall(models, max_output_tokens)
    try:
        if limit := call._reserve(input_tokens):
            call.added_limit = await asyncio.wrap_future(limit)
        with call._sending():
            yield call
    finally:
        call._close()
    if rejection := call._reject_cut_reply():
        await asyncio.wrap_future(rejection)


@contextlib.contextmanager
def metering_sync(
    models: Sequence[ModelName], input_tokens: Callable[[], int], max_output_tokens: int | None
) -> Iterator[ModelCall]:
    call = ModelCall(models, max_output_tokens)
    try:
        if limit := call._reserve(input_tokens):
            call.added_limit = limit.result()
        with call._sending():
            yield call
    finally:
        call._close()
    if rejection := call._reject_cut_reply():
        rejection.result()


async def _for_model(request: Awaitable[T]) -> T:
    """Unlike an explicit `reserve`, a model call does not promise to precede the step's effect."""
    try:
        return await request
    except LimitReached as error:
        mark_incidental(error)
        raise


def _was_abandoned(error: BaseException | None) -> bool:
    """Whether the caller stopped waiting for a response, which the provider may still bill."""
    names: list[str] = []
    while error and len(names) < CAUSES_MAX:
        names.append(type(error).__name__)
        error = error.__cause__
    was_sent = not {"ConnectTimeout", "PoolTimeout"}.intersection(names)
    return was_sent and any(name == "CancelledError" or "Timeout" in name for name in names)


def record_unreserved(
    model: ModelName, usage: Any, context: Mapping[str, Any] | None = None
) -> None:
    ModelCall([model], None)._record(usage, context=context)
    _require_prices([model])


def _require_prices(models: Sequence[ModelName]) -> None:
    for model in models:
        if "usd" in limited_meters() and not find_price(model):
            raise UnknownPrice(
                f"model `{model.name}` has no known price, and the task has a `usd` limit; call "
                f"`standfast.usage.set_price({model.name!r}, input=…, output=…)` in the worker, "
                "with dollars per million tokens"
            )
        if "usd" in limited_meters() and (tool := find_fees(model).missing):
            raise UnknownPrice(_unknown_fee(tool))


def _unknown_fee(tool: str) -> str:
    return (
        f"hosted tool `{tool}` has no known fee, and the task has a `usd` limit; call "
        f"`standfast.usage.set_fee({tool!r}, …)` in the worker, with dollars per call"
    )
