"""Charges a step for its calls to plain LangChain models.

A step may account for those calls itself, even after making them. So their cost stays unsettled,
and counts only on the meters that the step has neither estimated nor reported when it ends.
"""

from __future__ import annotations

import asyncio
import contextlib
import weakref
from collections.abc import Iterator, Mapping
from concurrent.futures import wait
from fractions import Fraction
from typing import Any

from langchain_core.language_models import fake_chat_models
from langchain_core.outputs import ChatResult, LLMResult

from .._worker.costs import Costs, amounts
from .._worker.handoffs import owner
from .._worker.state import AttemptState, Headroom
from ..ambient import current_attempt
from ..errors import LimitReached, UsageError
from .langchain_hook import EmbeddingMethod
from .langchain_usage import PROVIDERS, record_usage
from .metering import ModelCall, UnknownPrice, is_metered, limited_meters
from .prices import FAKE, ModelName, find_price
from .reservations import ONE
from .terms import terms_of

BYTES_PER_TOKEN = 4
"""Typical of English. An upper bound would stop steps whose embeddings fit their budget."""


class StepUsage(Mapping[str, Fraction]):
    """The amount by meter that one attempt owes."""

    def __init__(self, state: AttemptState) -> None:
        self._measured, self._own = Costs(), weakref.proxy(state.costs)
        self._estimate, self._name = _declared_estimate(state), state.claim.get("handler", "")
        self._has_effect = bool(state.claim.get("effect") or state.effect_key)
        self._reading = current_attempt()._submit(state.headroom({}))
        #: The unfinished chat calls, by run ID.
        self._calls: dict[Any, ModelName] = {}

    @staticmethod
    def current() -> StepUsage | None:
        """Returns `None` inside `metered`, which accounts for the call."""
        if is_metered():
            return None
        unsettled = owner().costs.unsettled
        if StepUsage not in unsettled:
            unsettled.setdefault(StepUsage, StepUsage(owner()))
        usage: StepUsage = unsettled[StepUsage]
        return usage

    def __iter__(self) -> Iterator[str]:
        room, measured = self._headroom(), self._measured.total()
        # A step without an estimate reserves all that is unspent.
        own = {meter for meter, it in room.reserved.items() if 0 < it < room.unspent[meter]}
        own |= {meter for meter, it in self._estimate.items() if float(it)} | {*self._own._total}
        return iter(measured.keys() - own)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __getitem__(self, meter: str) -> Fraction:
        return Fraction(str(self._measured.total()[meter]))

    def cost(self, *, usd: Any, **tokens: int) -> None:
        """Takes the place of the attempt's method for a `ModelCall`."""
        self._measured.add(amounts(usd, None, tokens))

    def start_chat(self, name: str, fields: Mapping[str, Any]) -> None:
        self._check_budget()
        traced, terms = fields.get("metadata") or {}, terms_of(fields.get("invocation_params", {}))
        provider = PROVIDERS.get(traced.get("ls_provider", ""), traced.get("ls_provider"))
        provider = FAKE if hasattr(fake_chat_models, name) else provider
        name = traced.get("ls_model_name") or name
        self._call(model := ModelName(name, provider, terms=terms))
        self._calls[fields["run_id"]] = model

    def end_chat(self, run_id: Any, result: LLMResult | None) -> None:
        if not (model := self._calls.pop(run_id, None)):
            return
        replies: list[Any] = [it for each in result.generations for it in each] if result else []
        usage = replies and getattr(getattr(replies[0], "message", None), "usage_metadata", None)
        if not (result and usage):
            if result and model.provider != FAKE:
                raise UsageError(
                    f"{model.name} reported no usage, so the task's budget cannot count it; wrap "
                    "it in `durable(…)`, which charges an estimate, or give it `stream_usage=True`"
                )
        elif usage.get("total_cost") != 0:  # LangChain marks a cache hit in this way.
            reply = ChatResult(generations=replies, llm_output=result.llm_output)
            record_usage(self._call(model), reply)

    @contextlib.contextmanager
    def embedding(self, method: EmbeddingMethod, texts: list[str]) -> Iterator[None]:
        self._check_budget()
        call = self._call(ModelName(*method.identity()))
        yield
        tokens = sum(-(-len(it.encode(errors="replace")) // BYTES_PER_TOKEN) for it in texts)
        call.record(input_tokens=tokens, output_tokens=0)

    def _call(self, model: ModelName) -> ModelCall:
        if "usd" in limited_meters() and "usd" not in self._estimate and not find_price(model):
            raise UnknownPrice(
                f"model `{model.name}` has no known price, so a `usd` limit cannot count it; "
                "call `standfast.usage.set_price` in the worker"
            )
        call = ModelCall([model], None)
        vars(call)["_attempt"] = self
        return call

    def _check_budget(self) -> None:
        if not asyncio._get_running_loop():
            wait([self._reading])
        if self._has_effect:
            return  # Stopping the step would leave its effect uncertain.
        unspent = self._headroom().unspent
        for meter, amount in self.items():
            if meter in unspent and amount * ONE > unspent[meter]:
                raise LimitReached(f"the step's LangChain calls have exceeded the `{meter}` limit")

    def _headroom(self) -> Headroom:
        """A callback cannot await, so an async step's first call overlaps this request."""
        reading = self._reading
        is_known = reading.done() and not (reading.cancelled() or reading.exception())
        return reading.result() if is_known else Headroom({}, {})


def _declared_estimate(state: Any) -> Mapping[str, Any]:
    """A claim has no estimate. A worker knows that of the definition."""
    fields = getattr(getattr(state, "_handler", None), "step_defaults", None) or {}
    return dict(fields.get("cost", {}).get("estimate", {}))
