"""Adds steering messages to a run in a conversation's turn.

The SDK accepts new input only when it resumes a run. So the messages are inserted into each
request, and at the end into the result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from agents import (
    Agent,
    InputGuardrail,
    InputGuardrailTripwireTriggered,
    RunContextWrapper,
    RunResult,
    RunResultStreaming,
    TResponseInputItem,
)
from agents.items import InputItem

from .._agents.transcripts import WITHHELD, Kind, Taken, ToPrompt, Transcript, top_level_turn
from ..types import Json
from ._internals import item_lists
from ._sessions import DurableSession

PROVIDER_OPTIONS = ("conversation_id", "previous_response_id", "auto_previous_response_id")

REFUSED = "A guardrail refused this message, so it and the arguments of its calls were not kept."

_NO_RESULT = "The turn was stopped before this call returned a result."


@dataclass
class _Insertion:
    messages: list[Taken]
    #: The SDK's items that precede the messages, and the index of the response that follows them.
    after: list[Any]
    response: int


class AgentTranscript(Transcript):
    history_type = list[TResponseInputItem]
    how_to_save = "history[:] = result.to_input_list()"

    def __init__(
        self, agent: Agent[Any], input: Any, options: Json, to_prompt: ToPrompt | None
    ) -> None:
        turn, given = top_level_turn(), input if isinstance(input, list) else []
        assert turn
        super().__init__(turn, agent.name, given, to_prompt)
        self._starting_agent = agent
        self._session: DurableSession | None = options.get("session")
        self._is_at_provider = any(options.get(name) for name in PROVIDER_OPTIONS)
        self.is_external = self._session is not None or _names_provider(options)
        self._guardrails: list[InputGuardrail[Any]] = [
            *agent.input_guardrails,
            *(options["run_config"].input_guardrails or ()),
        ]
        self._insertions: list[_Insertion] = []
        self._requests = 0
        self._has_refused_steering = False
        context = options.get("context")
        is_wrapped = isinstance(context, RunContextWrapper)
        self._wrapper: Any = context if is_wrapped else RunContextWrapper(context)
        last = (n for n, it in enumerate(given) if self.earlier and it is self.earlier[-1])
        self._items: list[Any] = given[max(last, default=-1) + 1 :]
        #: The items of the tool calls' results, by call ID.
        self._results: dict[str, Json] = {}

    @staticmethod
    def applies(input: Any, options: Json) -> bool:
        has_history = isinstance(input, list) or options.get("session") is not None
        return bool(top_level_turn()) and (has_history or _names_provider(options))

    async def steer(self, items: list[Any], context: Any) -> list[Any]:
        """Returns the input of a request with all steering messages so far."""
        for item in items:  # These include the results of handoffs and of tool guardrails.
            if item.get("type") == "function_call_output":
                self._results.get(item["call_id"], {}).update(item)
        if messages := await self.take():
            await self._check(messages, context)
            self._insertions.append(_Insertion(messages, items, self._requests))
            self._items += (it.item for it in messages)
        merged, end = list(items), len(items)
        for insertion in reversed(self._insertions):
            if self._is_at_provider and insertion.response < self._requests:
                break
            if items[: len(insertion.after)] != insertion.after:  # A handoff has filtered them.
                insertion.after = items[:end]
            end = len(insertion.after)
            merged[end:end] = (it.item for it in insertion.messages)
        self._requests += 1
        return merged

    async def store(self) -> None:
        """Called just before the request, when the session has all earlier items."""
        new = [it for each in self._insertions for it in each.messages if not it.is_stored]
        if new and self._session:
            await self._session.add([it.item for it in new], self._wrapper)
        for message in new:
            message.is_stored = self.is_external

    def add_response(self, output: list[Json]) -> None:
        results = {
            id: {"type": "function_call_output", "call_id": id, "output": _NO_RESULT}
            for id in (it["call_id"] for it in output if it.get("type") == "function_call")
        }
        self._results = results
        self._items += [*output, *results.values()]

    def add_result(self, call_id: str, result: Any) -> None:
        self._results.get(call_id, {})["output"] = str(result)

    def complete(self, result: RunResult | RunResultStreaming) -> None:
        for insertion in self._insertions:
            later = [
                it for each in result.raw_responses[insertion.response :] for it in each.output
            ]
            new = [InputItem(self._starting_agent, it.item) for it in insertion.messages]
            for items in item_lists(result):
                following = (n for n, it in enumerate(items) if _is_among(it.raw_item, later))
                index = next(following, len(items))
                items[index:index] = new
        self.has_result = result.final_output is not None

    async def follow(self, result: RunResultStreaming, loop: asyncio.Task[Any]) -> None:
        try:
            await loop
        except Exception as error:
            self.error = error
            raise
        finally:
            self.complete(result)

    def item(self, prompt: Any) -> Json | None:
        if isinstance(prompt, dict):
            return prompt if prompt.get("role") == "user" and "content" in prompt else None
        is_content = isinstance(prompt, list) and all(
            isinstance(it, dict) and str(it.get("type")).startswith("input_") for it in prompt
        )
        return {"role": "user", "content": prompt} if is_content or type(prompt) is str else None

    def has(self, history: Sequence[Any], item: Any) -> bool:
        return item in history

    def additions(self) -> list[Any]:
        return self._items

    def additions_before(self, error: Exception | None) -> list[Any]:
        # Tools can finish while a parallel guardrail is still checking the turn's own message.
        if isinstance(error, InputGuardrailTripwireTriggered) and not self._has_refused_steering:
            return self._calls_without_content()
        return super().additions_before(error)

    def _calls_without_content(self) -> list[Any]:
        """Arguments and results may repeat the refused message."""
        items: list[Any] = []
        unfinished = {it["call_id"] for it in self._items if self.kind(it) == "placeholder"}
        for id, name in self._calls(self._items).items():
            output = _NO_RESULT if id in unfinished else WITHHELD
            items.append({"type": "function_call", "call_id": id, "name": name, "arguments": "{}"})
            items.append({"type": "function_call_output", "call_id": id, "output": output})
        return items and [{"role": "user", "content": REFUSED}, *items]

    def kind(self, item: Any) -> Kind:
        if item.get("type") == "function_call_output":
            return "placeholder" if item["output"] == _NO_RESULT else "result"
        return "prompt" if item.get("role") == "user" else "response"

    def called_tools(self, response: Any) -> dict[str, str]:
        is_call = response.get("type") == "function_call"
        return {response["call_id"]: response["name"]} if is_call else {}

    def withheld(self, result: Any) -> Any:
        return {**result, "output": WITHHELD}

    async def _check(self, messages: list[Taken], context: Any) -> None:
        """A steering message must pass the same guardrails as the turn's own."""
        for guardrail in self._guardrails:
            for message in messages:
                wrapper = RunContextWrapper(context)
                result = await guardrail.run(self._starting_agent, [message.item], wrapper)
                if result.output.tripwire_triggered:
                    self._has_refused_steering = True
                    raise InputGuardrailTripwireTriggered(result)


def _names_provider(options: Json) -> bool:
    """Also true for `previous_response_id=None`, which a first turn passes."""
    return any(name in options for name in PROVIDER_OPTIONS)


def _is_among(item: Any, outputs: list[Any]) -> bool:
    id = getattr(item, "call_id", None)
    return any(it is item or (id and getattr(it, "call_id", None) == id) for it in outputs)
