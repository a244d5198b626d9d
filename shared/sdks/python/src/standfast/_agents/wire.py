"""Reads the requests, responses and stream events of the providers' HTTP APIs."""

from __future__ import annotations

from collections import Counter
from typing import Any, Protocol

from ..types import Json
from .metering import ModelCall
from .output_limits import OUTPUT_TOKENS_DEFAULT, chat_limit_parameter
from .prices import ModelName, reported_units


class Chunks(Protocol):
    def _emit_text(self, kind: str, text: str | None) -> None: ...

    def _emit_tool_call(self, name: str) -> None: ...


class Api:
    """An endpoint that reports its usage in tokens."""

    def __init__(self, provider: str, flavor: str, *limits: str) -> None:
        self.provider, self._flavor, self._limits = provider, flavor, limits

    def own_limit(self, request: Json) -> int | None:
        limits = (request.get(name) for name in self._limits)
        return next((it for it in limits if isinstance(it, int) and it > 0), None)

    def limit_parameter(self, model: ModelName) -> str:
        return self._limits[0]

    def units(self, response: Json) -> dict[str, Any]:
        return reported_units(response, self.provider, self._flavor)

    def hosted(self, response: Json) -> list[str]:
        """Returns a name for each call of a tool that the provider ran."""
        return []

    def record(self, call: ModelCall, response: Json) -> None:
        """Records a response's usage, and whether it reached its output limit."""
        call.mark_billed()
        if units := self.units(response):
            if self is CHAT:  # It does not report the search that `web_search_options` asks for.
                units["web_searches"] = min(call._models[0].terms.web_searches, 1)
            fields = response | response["usage"]
            context = {name: fields.get(name) for name in ("service_tier", "speed")}
            context["hosted"] = self.hosted(response)
            model = response.get("model") or ""
            call.record(**{"output_tokens": 0, **units, **context, "model": model})
        if self.is_truncated(response):
            call.mark_truncated()

    def is_truncated(self, response: Json) -> bool:
        return False

    def emit(self, call: Chunks, event: Json) -> None:
        """Sends an event's deltas to the task's clients."""

    def collect(self, response: Json, event: Json) -> bool:
        """Adds an event to the fields that `record` reads. Returns whether the reply is whole."""
        response |= event
        return bool(response.get("usage"))


class _Chat(Api):
    def limit_parameter(self, model: ModelName) -> str:
        return chat_limit_parameter(model)

    def is_truncated(self, response: Json) -> bool:
        return any(it.get("finish_reason") == "length" for it in response.get("choices") or ())

    def emit(self, call: Chunks, event: Json) -> None:
        for choice in event.get("choices") or ():
            delta = {} if choice.get("index") else choice.get("delta") or {}
            call._emit_text("reasoning", delta.get("reasoning_content") or delta.get("reasoning"))
            call._emit_text("text", delta.get("content"))
            for tool in delta.get("tool_calls") or ():
                if name := (tool.get("function") or tool.get("custom") or {}).get("name"):
                    call._emit_tool_call(name)

    def collect(self, response: Json, event: Json) -> bool:
        choices = {it.get("index"): it for it in response.get("choices", ())}
        for choice in event.get("choices") or ():
            if not choices.get(choice.get("index"), {}).get("finish_reason"):
                choices[choice.get("index")] = choice
        response |= {k: v for k, v in event.items() if v} | {"choices": list(choices.values())}
        return bool(choices) and all(it.get("finish_reason") for it in choices.values())


class _Responses(Api):
    def hosted(self, response: Json) -> list[str]:
        return [str(item.get("type")) for item in response.get("output") or ()]

    def units(self, response: Json) -> dict[str, Any]:
        # Opening a page and searching within it are free.
        calls = Counter(
            item.get("type")
            for item in response.get("output") or ()
            if not isinstance(action := item.get("action"), dict) or action.get("type") == "search"
        )
        units = super().units(response)
        web, files = calls["web_search_call"], calls["file_search_call"]
        return units and units | {"web_searches": web, "storage_searches": files}

    def is_truncated(self, response: Json) -> bool:
        return (response.get("incomplete_details") or {}).get("reason") == "max_output_tokens"

    def emit(self, call: Chunks, event: Json) -> None:
        match event:
            case {"type": "response.output_text.delta"}:
                call._emit_text("text", event.get("delta"))
            case {
                "type": "response.reasoning_text.delta" | "response.reasoning_summary_text.delta"
            }:
                call._emit_text("reasoning", event.get("delta"))
            case {"type": "response.output_item.added", "item": {"name": str(name)}}:
                call._emit_tool_call(name)

    def collect(self, response: Json, event: Json) -> bool:
        response |= event.get("response") or {}
        return event.get("type") in ("response.completed", "response.incomplete")


class _Messages(Api):
    def hosted(self, response: Json) -> list[str]:
        blocks = response.get("content") or ()
        return [str(it.get("name")) for it in blocks if it.get("type") == "server_tool_use"]

    def units(self, response: Json) -> dict[str, Any]:
        units = Counter(super().units(response))
        for usage in (response.get("usage") or {}).get("iterations") or ():
            if usage.get("type") == "compaction":  # The totals leave it out.
                units.update(super().units({"usage": usage}))
        return dict(units)

    def is_truncated(self, response: Json) -> bool:
        return response.get("stop_reason") == "max_tokens"

    def emit(self, call: Chunks, event: Json) -> None:
        match event.get("delta") or event.get("content_block"):
            case {"text": text}:
                call._emit_text("text", text)
            case {"thinking": text}:
                call._emit_text("reasoning", text)
            case {"type": "tool_use", "name": name}:
                call._emit_tool_call(name)

    def collect(self, response: Json, event: Json) -> bool:
        if event.get("type") == "message_start":
            response |= event["message"]
        elif (block := event.get("content_block") or {}).get("type") == "server_tool_use":
            response["content"] = [*(response.get("content") or ()), block]
        elif event.get("type") == "message_delta":
            counts = {k: v for k, v in (event.get("usage") or {}).items() if v is not None}
            response |= event["delta"] | {"usage": (response.get("usage") or {}) | counts}
        return bool(response.get("stop_reason")) or event.get("type") == "message_stop"


class _Embeddings(Api):
    def own_limit(self, request: Json) -> int:
        return 1  # There is no output, and 0 would mean no limit.


class _Compaction(Api):
    def own_limit(self, request: Json) -> int:
        return OUTPUT_TOKENS_DEFAULT  # It accepts no limit, so the estimate has to do.


CHAT = _Chat("openai", "chat", "max_completion_tokens", "max_tokens")
RESPONSES = _Responses("openai", "responses", "max_output_tokens")
MESSAGES = _Messages("anthropic", "default", "max_tokens")
EMBEDDINGS = _Embeddings("openai", "embeddings")
COMPACTION = _Compaction("openai", "responses")
