"""Runs a model's requests as metered steps."""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
from collections.abc import AsyncIterator, Iterator
from typing import Any, cast

import agents
from agents import Model, ModelProvider, ModelResponse, ModelRetryAdviceRequest, Usage
from openai.types import responses
from pydantic import TypeAdapter

from .._agents.failures import is_permanent, model_failure
from .._agents.metering import ModelCall, metering
from .._agents.prices import ModelName
from .._agents.runs import ModelRequest
from .._codec import encode
from .._worker.state import current
from ..errors import StandfastError
from ..types import Json
from ._runs import AgentRun, current_run

_SIGNATURE = inspect.signature(Model.get_response)
_USAGE = TypeAdapter(Usage)
_DELTAS = {
    "response.output_text.delta": "text",
    "response.reasoning_text.delta": "reasoning",
    "response.reasoning_summary_text.delta": "reasoning",
}


class DurableProvider(ModelProvider):
    def __init__(self, provider: ModelProvider) -> None:
        self._provider = provider

    def get_model(self, model_name: str | None) -> Model:
        return durable_model(self._provider.get_model(model_name))

    async def aclose(self) -> None:
        await self._provider.aclose()


def durable_model(model: Model) -> Model:
    return model if isinstance(model, _DurableModel) else cast(Model, _DurableModel(model))


class _DurableModel:
    """A proxy rather than a subclass, so that the SDK still sees the model's type and defaults."""

    def __init__(self, model: Model) -> None:
        self._inner = model

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_inner"), name)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._inner.__class__

    async def get_response(self, *args: Any, **kwargs: Any) -> ModelResponse:
        if current.get() is None:
            return await self._inner.get_response(*args, **kwargs)
        request = _Request(self._inner, args, kwargs)
        if not (run := current_run()):
            return await request.send()

        async def send() -> Json:
            with request.classified():
                response = await request.send()
            return _store(response.response_id, response.output, response.usage)

        stored = await request.step(run, send)
        return ModelResponse(_load(stored).output, _usage(stored), stored["id"])

    async def stream_response(self, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        request, run = _Request(self._inner, args, kwargs), current_run()
        if not run:
            is_plain = current.get() is None
            events = self._inner.stream_response(*args, **kwargs) if is_plain else request.stream()
            async for event in events:
                yield event
            return

        async def send() -> Json:
            with request.classified():
                finals = [e.response async for e in request.stream() if _is_final(e)]
            if not finals:
                raise ConnectionError("the model's stream ended without a complete response")
            return _store(finals[-1].id, finals[-1].output, _stream_usage(finals[-1]))

        for event in _events(_load(await request.step(run, send))):
            yield event


class _Request:
    def __init__(self, model: Model, args: tuple[Any, ...], kwargs: Json) -> None:
        self._model = model
        self._given = _SIGNATURE.bind_partial(model, *args, **kwargs).arguments
        del self._given["self"]
        settings = self._given["model_settings"]
        self._described = ModelRequest([_name(model)], self._parts, settings.max_tokens)

    def _parts(self) -> Iterator[Any]:
        given = self._given
        items, schema = given["input"], given["output_schema"]
        yield given["system_instructions"]
        yield from encode([items] if isinstance(items, str) else items, "input", lossy=True)
        for tool in given["tools"]:
            yield [getattr(tool, k, None) for k in ("name", "description", "params_json_schema")]
        for handoff in given["handoffs"]:
            yield [handoff.tool_name, handoff.tool_description, handoff.input_json_schema]
        if schema and not schema.is_plain_text():
            yield schema.json_schema()

    async def step(self, run: AgentRun, send: Any) -> Json:
        stored: Json = await run.model(
            self._described, run.model_step, send, lambda output: _usage(output).input_tokens
        )
        calls = [item for item in stored["output"] if item.get("type") == "function_call"]
        run.expect_tools((call["name"], call["call_id"]) for call in calls)
        return stored

    @contextlib.asynccontextmanager
    async def _metering(self, **settings: Any) -> AsyncIterator[tuple[ModelCall, Json]]:
        request = self._described
        limit = request.max_output_tokens
        async with metering(request.models, request.input_tokens, limit) as call:
            settings["max_tokens"] = call.max_output_tokens
            sent = dataclasses.replace(self._given["model_settings"], **settings)
            try:
                yield call, {**self._given, "model_settings": sent}
            except agents.ModelBehaviorError as error:
                call._has_output |= _is_truncated(error)
                raise

    async def send(self) -> ModelResponse:
        async with self._metering() as (call, given):
            response = await self._model.get_response(**given)
            _record(call, response.usage)
            return response

    async def stream(self) -> AsyncIterator[Any]:
        # Chat Completions servers report the usage of a stream only on request.
        include_usage = self._given["model_settings"].include_usage is not False
        async with self._metering(include_usage=include_usage) as (call, given):
            async for event in self._model.stream_response(**given):
                if event.type in _DELTAS:
                    call._emit_text(_DELTAS[event.type], cast(Any, event).delta)
                elif event.type == "response.output_item.added":
                    if event.item.type == "function_call":
                        call._emit_tool_call(event.item.name)
                elif _is_final(event):
                    _record(call, _stream_usage(cast(Any, event).response))
                yield event

    @contextlib.contextmanager
    def classified(self) -> Iterator[None]:
        """Tells Standfast whether and when to retry an error."""
        try:
            yield
        except StandfastError:
            raise
        except Exception as error:
            advice = self._model.get_retry_advice(ModelRetryAdviceRequest(error, 1, False))
            permanent = is_permanent(getattr(error, "status_code", None))
            permanent |= isinstance(error, agents.UserError) or _is_truncated(error)
            permanent |= getattr(error, "code", None) == "insufficient_quota"
            delay = advice.retry_after if advice else None
            name = type(error).__name__
            raise model_failure(name, str(error), permanent=permanent, retry_after=delay) from error


def _name(model: Model) -> ModelName:
    name = str(getattr(model, "model", None) or type(model).__name__)
    return ModelName(name, "litellm" if "/" in name else None)


def _is_truncated(error: Exception) -> bool:
    """Whether the model used up its output limit, which the provider charges for."""
    signs = ("response.incomplete", "finish_reason='length'")
    return isinstance(error, agents.ModelBehaviorError) and any(s in str(error) for s in signs)


def _is_final(event: Any) -> bool:
    return bool(event.type == "response.completed")


def _record(call: ModelCall, usage: Usage) -> None:
    details = usage.input_tokens_details
    call.record(
        input_tokens=usage.input_tokens,
        output_tokens=usage.output_tokens,
        cache_read_tokens=details.cached_tokens or 0,
        cache_write_tokens=getattr(details, "cache_write_tokens", 0) or 0,
    )


def _stream_usage(response: responses.Response) -> Usage:
    if not (usage := response.usage):
        return Usage(requests=1)
    names = [field.name for field in dataclasses.fields(Usage)]
    return Usage(requests=1, **{k: v for k in names if (v := getattr(usage, k, None))})


def _store(id: str | None, output: list[Any], usage: Usage) -> Json:
    """Omits the rest of a response, which repeats the request's instructions and tools."""
    items = [item.model_dump(mode="json", by_alias=True, exclude_unset=True) for item in output]
    counts = _USAGE.dump_python(usage, mode="json", exclude={"request_usage_entries"})
    return {"id": id, "output": items, "usage": counts}


def _usage(stored: Json) -> Usage:
    return _USAGE.validate_python(stored["usage"])


def _load(stored: Json) -> responses.Response:
    """Like the OpenAI client, this does not validate, since compatible servers omit fields."""
    usage = {name: value for name, value in stored["usage"].items() if name != "requests"}
    fields = {**stored, "usage": usage, "object": "response", "status": "completed"}
    return responses.Response.model_construct(**fields)


def _events(response: responses.Response) -> Iterator[Any]:
    """Yields the events of a stream that has each part in one piece."""
    events: list[tuple[Any, str, Json]] = [
        (responses.ResponseCreatedEvent, "created", {"response": response})
    ]
    for index, item in enumerate(response.output):
        whole = {"item": item, "output_index": index}
        events.append((responses.ResponseOutputItemAddedEvent, "output_item.added", whole))
        for number, part in enumerate(item.content if item.type == "message" else ()):
            if part.type == "output_text":
                position = {"item_id": item.id, "output_index": index, "content_index": number}
                delta: Json = {**position, "delta": part.text, "logprobs": []}
                events.append((responses.ResponseTextDeltaEvent, "output_text.delta", delta))
        events.append((responses.ResponseOutputItemDoneEvent, "output_item.done", whole))
    events.append((responses.ResponseCompletedEvent, "completed", {"response": response}))
    for number, (kind, name, fields) in enumerate(events):
        yield kind.model_construct(type=f"response.{name}", sequence_number=number, **fields)
