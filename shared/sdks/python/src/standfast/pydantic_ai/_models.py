"""Meters and streams the requests that a model makes inside a step."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from datetime import datetime, timezone
from typing import Any, cast

from pydantic import TypeAdapter
from pydantic_ai import (
    FallbackExceptionGroup,
    ModelMessage,
    ModelResponse,
    ModelSettings,
    NativeToolCallPart,
    PartDeltaEvent,
    PartStartEvent,
    RunContext,
    TextPart,
    TextPartDelta,
    ThinkingPart,
    ThinkingPartDelta,
    ToolCallPart,
    UnexpectedModelBehavior,
)
from pydantic_ai.models import Model, ModelRequestParameters, StreamedResponse
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.test import TestModel
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_core import to_jsonable_python

from .._agents.failures import StreamEnded
from .._agents.metering import ModelCall, metering, record_unreserved
from .._agents.prices import FAKE, ModelName
from .._agents.runs import ModelRequest
from .._agents.terms import terms_of
from .._agents.wire import CHAT, RESPONSES
from .._worker.state import AttemptState, current
from ._streams import recording

LIVE_MODEL = "standfast-object-"
"""Starts the ID of a model object that was not registered. It is only valid in this process."""

_DATETIME = TypeAdapter(datetime)

_REQUIRES_FINISH = "openai_chat_streaming_requires_finish_reason"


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

    hosted = [
        {"type": tool.kind, "max_uses": getattr(tool, "max_uses", None)}
        for tool in parameters.native_tools
    ]
    names, limits = [], []
    for sender in _senders(model):
        merged = {**(sender.settings or {}), **(settings or {})}
        terms = terms_of({**merged, "tools": hosted})
        provider = FAKE if type(sender) is TestModel else sender.system
        names.append(ModelName(sender.model_name, provider, sender.base_url, terms=terms))
        limits.append(_own_limit(merged))
    return ModelRequest(names, parts, max(limits) if all(limits) else None)


def _own_limit(settings: Mapping[str, Any]) -> int:
    body = dict(extra) if isinstance(extra := settings.get("extra_body"), Mapping) else {}
    return CHAT.own_limit(body) or RESPONSES.own_limit(body) or settings.get("max_tokens") or 0


def counted_tokens(output: Any) -> int:
    return int(output.get("response", output).get("usage", {}).get("input_tokens", 0))


def restore_types(response: ModelResponse) -> None:
    """Reverts the changes that a round trip through JSON makes."""
    response.usage.audio_seconds = response.usage.audio_seconds or 0
    # The clock's readings have Python's UTC, and the provider's parsed timestamp has Pydantic's.
    for name in ("timestamp", "request_timestamp"):
        if (time := getattr(response, name)) and time.tzinfo == timezone.utc:
            setattr(response, name, time.replace(tzinfo=timezone.utc))
    details = response.provider_details or {}
    if isinstance(text := details.get("timestamp"), str) and "T" in text:  # Not a bare number.
        with contextlib.suppress(ValueError):
            details["timestamp"] = _DATETIME.validate_python(text)


def drop_context_window(response: ModelResponse) -> None:
    """Removes metadata that only a durable run adds, and that only compaction reads."""
    metadata = response.metadata or {}
    if (own := metadata.get("__pydantic_ai__")) and own.pop("context_window", None) and not own:
        del metadata["__pydantic_ai__"]
        response.metadata = metadata or None


def meter_afterwards(response: Any) -> None:
    """Covers the requests that bypass `MeteredModel`, such as batches and compaction."""
    state = current.get()
    assert isinstance(state, AttemptState)
    if isinstance(response, ModelResponse) and not state.costs.total():
        name = ModelName(response.model_name or "", response.provider_name, response.provider_url)
        record_unreserved(name, response.usage, response.provider_details)


def _record_attempts(call: ModelCall, attempts: Sequence[Any] | None) -> None:
    """`FallbackModel` can reject a response that was paid for."""
    for attempt in attempts or ():
        if attempt.usage:
            call._record(attempt.usage, attempt.model_name)


def _record(call: ModelCall, response: ModelResponse) -> None:
    _record_attempts(call, response.failed_attempts)
    hosted = [it.tool_name for it in response.parts if isinstance(it, NativeToolCallPart)]
    call._record(response.usage, response.model_name or "", response.provider_details, hosted)
    if response.finish_reason == "length":
        call.mark_truncated()


def _ended_early(stream: StreamedResponse, model: Model) -> bool:
    """Pydantic AI takes the end of the connection for the end of the reply."""
    response = stream.get()
    is_built_in = type(stream).__module__.startswith("pydantic_ai.") and response.provider_url
    if not is_built_in or stream.cancelled or response.state == "suspended":
        return False
    if {"finish_reason", "refusal"} & (response.provider_details or {}).keys():
        return False
    if any(dict(sender.profile).get(_REQUIRES_FINISH) is False for sender in _senders(model)):
        return False
    # It makes up a finish reason for Chat Completions, whose last chunk has the usage.
    is_made_up = response.finish_reason in ("stop", "tool_call") and not response.usage.total_tokens
    return response.finish_reason is None or is_made_up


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
            if call.added_limit:
                own = (_own_limit(sender.settings or {}) for sender in _senders(self.wrapped))
                sent["max_tokens"] = min([call.added_limit, *filter(None, own)])
            try:
                yield call, sent
            except FallbackExceptionGroup as error:
                _record_attempts(call, error.attempts)
                raise
            except UnexpectedModelBehavior:
                call.mark_billed()
                raise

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
            _record(call, response)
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
            emitting = _Emitting(stream, call, self.wrapped)
            yield cast(StreamedResponse, emitting)
            if emitting.is_exhausted:  # Otherwise the usage is partial, so it costs its estimate.
                _record(call, stream.get())


class _Emitting:
    """A stream that also sends its deltas to the task's clients."""

    def __init__(self, stream: StreamedResponse, call: ModelCall, model: Model) -> None:
        self._source, self._call, self._model = stream, call, model
        self.is_exhausted = False
        self._recording = recording.get()
        recording.set(None)  # An event handler may run another agent.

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
            if self._recording:
                self._recording.add(event)
            yield event
        if _ended_early(self._source, self._model):
            self._call.mark_billed()
            raise StreamEnded
        self.is_exhausted = not self._source.cancelled
