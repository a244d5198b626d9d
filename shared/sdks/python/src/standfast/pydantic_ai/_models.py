"""Meters and streams the requests that a model makes inside a step."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any, cast

from pydantic_ai import (
    ModelMessage,
    ModelResponse,
    ModelSettings,
    PartDeltaEvent,
    PartStartEvent,
    RunContext,
    TextPart,
    TextPartDelta,
    ThinkingPart,
    ThinkingPartDelta,
    ToolCallPart,
)
from pydantic_ai.models import Model, ModelRequestParameters, StreamedResponse
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_core import to_jsonable_python

from .._agents.metering import ModelCall, metering, record_unreserved
from .._agents.prices import ModelName
from .._agents.runs import ModelRequest
from .._worker.state import AttemptState, current


def _senders(model: Any) -> list[Model]:
    """Returns the models that may serve a request."""
    if isinstance(model, FallbackModel):
        return [sender for member in model.models for sender in _senders(member)]
    return _senders(model.wrapped) if isinstance(model, WrapperModel) else [model]


def describe(
    model: Any,
    messages: Sequence[ModelMessage],
    settings: ModelSettings | None,
    parameters: ModelRequestParameters,
) -> ModelRequest:
    def parts() -> Iterator[Any]:
        instructions = [part.content for part in parameters.instruction_parts or ()]
        tools = [*parameters.function_tools, *parameters.output_tools]
        definitions = [(t.name, t.description, t.parameters_json_schema) for t in tools]
        history = [part for message in messages for part in message.parts]
        for part in (*instructions, *definitions, parameters.output_object, *history):
            yield to_jsonable_python(part, bytes_mode="base64", fallback=lambda _: None)

    senders = _senders(model)
    names = [ModelName(sender.model_name, sender.system, sender.base_url) for sender in senders]
    limits = [{**(s.settings or {}), **(settings or {})}.get("max_tokens") for s in senders]
    return ModelRequest(names, parts, max(cast(list[int], limits)) if all(limits) else None)


def counted_tokens(output: Any) -> int:
    return int(output.get("response", output).get("usage", {}).get("input_tokens", 0))


def meter_afterwards(response: Any) -> None:
    """Covers the requests that bypass `MeteredModel`, such as batches and compaction."""
    state = current.get()
    assert isinstance(state, AttemptState)
    if isinstance(response, ModelResponse) and not state.costs.total():
        name = ModelName(response.model_name or "", response.provider_name, response.provider_url)
        record_unreserved(name, response.usage)


class MeteredModel(WrapperModel):
    def __init__(self, wrapped: Model, *, stream: bool) -> None:
        super().__init__(wrapped)
        self._stream = stream

    @contextlib.asynccontextmanager
    async def _metering(
        self,
        messages: list[ModelMessage],
        settings: ModelSettings | None,
        parameters: ModelRequestParameters,
    ) -> AsyncIterator[tuple[ModelCall, ModelSettings]]:
        request = describe(self.wrapped, messages, settings, parameters)
        sent = ModelSettings(**settings or {})
        if not any("max_retries" in s.unsupported_settings for s in _senders(self.wrapped)):
            sent["max_retries"] = 0
        limit = request.max_output_tokens
        async with metering(request.models, request.input_tokens, limit) as call:
            if call.max_output_tokens and not limit:
                sent["max_tokens"] = call.max_output_tokens
            yield call, sent

    async def request(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
    ) -> ModelResponse:
        parameters = model_request_parameters
        if self._stream:
            async with self.request_stream(messages, model_settings, parameters) as stream:
                async for _ in stream:
                    pass
            return stream.get()
        async with self._metering(messages, model_settings, parameters) as (call, settings):
            response = await self.wrapped.request(messages, settings, parameters)
            call._record(response.usage, response.model_name or "")
            return response

    @contextlib.asynccontextmanager
    async def request_stream(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
        run_context: RunContext[Any] | None = None,
    ) -> AsyncIterator[StreamedResponse]:
        parameters = model_request_parameters
        async with (
            self._metering(messages, model_settings, parameters) as (call, settings),
            self.wrapped.request_stream(messages, settings, parameters, run_context) as stream,
        ):
            yield cast(StreamedResponse, _Emitting(stream, call))
            response = stream.get()
            call._record(response.usage, response.model_name or "")


class _Emitting:
    """A stream that also sends its deltas to the task's clients."""

    def __init__(self, stream: StreamedResponse, call: ModelCall) -> None:
        self._source, self._call = stream, call

    def __getattr__(self, name: str) -> Any:
        return getattr(self._source, name)

    async def __aiter__(self) -> AsyncIterator[Any]:
        async for event in self._source:
            match event:
                case PartStartEvent(part=TextPart(content=text)):
                    self._call._emit_text("text", text)
                case PartDeltaEvent(delta=TextPartDelta(content_delta=text)):
                    self._call._emit_text("text", text)
                case PartStartEvent(part=ThinkingPart(content=text)):
                    self._call._emit_text("reasoning", text)
                case PartDeltaEvent(delta=ThinkingPartDelta(content_delta=thought)):
                    self._call._emit_text("reasoning", thought)
                case PartStartEvent(part=ToolCallPart(tool_name=name)):
                    self._call._emit_tool_call(name)
            yield event
