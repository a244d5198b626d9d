"""Runs a model's requests as metered steps."""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
from collections.abc import AsyncIterator, Iterator
from typing import Any, cast

import agents
from agents import Model, ModelProvider, ModelResponse, ModelRetryAdviceRequest, Usage

from .._agents import wire
from .._agents.failures import StreamEnded, classified, restored, stored_failure
from .._agents.metering import ModelCall, metering
from .._agents.prices import ModelName
from .._agents.runs import ModelRequest
from .._agents.terms import terms_of
from .._codec import encode
from .._functions.branches import stream_ended
from .._worker.state import current
from ..errors import StepFailed
from ..types import Json
from . import _responses as responses
from ._replies import Reply, client_of
from ._runs import AgentRun, current_run

SUB_AGENT_EVENTS_MAX = 1000
"""`as_tool(on_stream=…)` fails if 1,024 events arrive at once, so longer streams are merged."""

_SIGNATURE = inspect.signature(Model.get_response)
_LIMITS = ("max_tokens", "max_completion_tokens", "max_output_tokens")


class DurableProvider(ModelProvider):
    def __init__(self, provider: ModelProvider) -> None:
        self._provider = provider

    def get_model(self, model_name: str | None) -> Model:
        return durable_model(self._provider.get_model(model_name))

    async def aclose(self) -> None:
        await self._provider.aclose()


def durable_model(model: Model, *, is_of_agent: bool = False) -> Model:
    inner = model._inner if isinstance(model, DurableModel) else model
    return cast(Model, DurableModel(inner, is_of_agent))


class DurableModel:
    """A proxy rather than a subclass, so that the SDK still sees the model's type and defaults."""

    def __init__(self, model: Model, is_of_agent: bool) -> None:
        self._inner = model
        #: True if it is in a `RunConfig` only to stand in for the current agent's own model.
        self.is_of_agent = is_of_agent

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_inner"), name)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._inner.__class__

    async def get_response(self, *args: Any, **kwargs: Any) -> ModelResponse:
        if current.get() is None:
            return await self._inner.get_response(*args, **kwargs)
        if not (run := current_run()):
            return await _Request(self._inner, args, kwargs).send()
        request = _Request(self._inner, args, kwargs)

        async def send() -> Json:
            return responses.store_response(await request.send())

        return responses.load_response(await request.step(run, send))

    async def stream_response(self, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        request, run = _Request(self._inner, args, kwargs), current_run()
        if not run:
            is_plain = current.get() is None
            live = self._inner.stream_response(*args, **kwargs) if is_plain else request.stream()
            async with _closing(live):
                async for event in live:
                    yield event
            return

        async def send() -> Json:
            recording = responses.Recording()
            async for event in request.stream():
                recording.add(event)
            return recording.stored()

        events = responses.load_events(stored := await request.step(run, send), request.given)
        if run.is_sub_agent and len(events) > SUB_AGENT_EVENTS_MAX:
            events = responses.whole_events(stored)
        for event in events[:-1]:
            yield event
        await stream_ended()  # The last event lets the run proceed to its tools.
        yield events[-1]


class _Request:
    def __init__(self, model: Model, args: tuple[Any, ...], kwargs: Json) -> None:
        self._model, self._reply = model, Reply(model)
        self.given = dict(zip(list(_SIGNATURE.parameters)[1:], args, strict=False)) | kwargs
        self._settings = settings = self.given["model_settings"]
        tools = (it for it in self.given["tools"] if not isinstance(it, agents.FunctionTool))
        options = {"max_tokens": settings.max_tokens, "tools": [{"type": t.name} for t in tools]}
        options |= {**(settings.extra_args or {}), **(settings.extra_body or {})}
        limit = next((options[name] for name in _LIMITS if options.get(name)), None)
        self._described = ModelRequest([_name(model, options)], self._parts, limit)

    def _parts(self) -> Iterator[Any]:
        given = self.given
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
        async def body() -> Any:
            with classified(lambda error: self._failure(error, "retry" in run.model_step)):
                return await send()

        run.note_model_call()
        self.given["input"] = run.order.sorted(self.given["input"])
        if run.transcript:
            await run.transcript.store()
        try:
            stored: Json = await run.model(self._described, run.model_step, body, _input_tokens)
        except StepFailed as failure:
            error = _with_usage(restored(failure) or failure)
            raise error from error.__cause__
        calls = [item for item in stored["output"] if item.get("type") == "function_call"]
        run.expect_tools((call["name"], call["call_id"]) for call in calls)
        run.order.add_response(stored["output"], {it.tool_name for it in self.given["handoffs"]})
        if run.transcript:
            run.transcript.add_response(stored["output"])
        return stored

    def _failure(self, error: Exception, has_own_retries: bool) -> Exception:
        """Tells Standfast whether and when to retry an error."""
        permanent = None
        if isinstance(error, agents.AgentsException):
            permanent = self._reply.is_whole or not self._reply.was_seen
        elif getattr(error, "code", None) == "conversation_locked":
            permanent = False
        # The provider may have called the server's tools, so the SDK does not retry either.
        has_effects = any(isinstance(it, agents.HostedMCPTool) for it in self.given["tools"])
        if has_effects and not has_own_retries and getattr(error, "status_code", None) != 429:
            permanent = True
        advice = self._model.get_retry_advice(ModelRetryAdviceRequest(error, 1, False))
        delay = advice.retry_after if advice else None
        return stored_failure(error, permanent=permanent, retry_after=delay)

    def _limited(self, limit: int | None) -> Json:
        """Returns the settings that add the budget's output limit."""
        extra = self._settings.extra_args or {}
        if limit and self._reply.api is wire.CHAT and "prediction" not in extra:
            if (name := wire.CHAT.limit_parameter(self._described.models[0])) != "max_tokens":
                return {"extra_args": {**extra, name: limit}}
        return {"max_tokens": limit} if limit else {}

    @contextlib.asynccontextmanager
    async def _metering(self, **settings: Any) -> AsyncIterator[tuple[ModelCall, Json]]:
        request, self._reply = self._described, Reply(self._model)
        limit = request.max_output_tokens
        async with metering(request.models, request.input_tokens, limit) as call:
            settings |= self._limited(call.added_limit)
            sent = dataclasses.replace(self._settings, **settings) if settings else self._settings
            try:
                yield call, {**self.given, "model_settings": sent}
            except (agents.ModelBehaviorError, StreamEnded) as error:
                self._record(call, None)
                if not (self._reply.was_seen or isinstance(error, StreamEnded)):
                    call.mark_truncated()  # Other causes cannot be told from this one.
                raise

    def _record(self, call: ModelCall, usage: Usage | None) -> None:
        """Prefers the provider's own figures, which have more of the details that set the price."""
        reply = self._reply
        reply.parse()
        reply.api.record(call, reply.fields)
        if usage and not reply.api.units(reply.fields):
            details = usage.input_tokens_details
            call.record(
                input_tokens=usage.input_tokens,
                output_tokens=usage.output_tokens,
                cache_read_tokens=details.cached_tokens or 0,
                cache_write_tokens=getattr(details, "cache_write_tokens", 0) or 0,
            )

    async def send(self) -> ModelResponse:
        async with self._metering() as (call, given):
            with self._reply.listening():
                response = await self._model.get_response(**given)
            self._record(call, response.usage)
        return response

    async def stream(self) -> AsyncIterator[Any]:
        # Chat Completions servers report the usage of a stream only on request.
        include_usage, final = self._settings.include_usage is not False, None
        async with self._metering(include_usage=include_usage) as (call, given):
            async with _closing(events := self._model.stream_response(**given)):
                while event := await self._next(events):
                    if event.type == "response.completed":
                        final = event
                        continue
                    wire.RESPONSES.emit(call, responses.dump(event, {"response"}))
                    yield event
            if not final:
                raise StreamEnded
            self._record(call, responses.stream_usage(final.response))
        if self._reply.was_seen and not self._reply.is_whole:
            raise StreamEnded
        yield final

    async def _next(self, events: AsyncIterator[Any]) -> Any:
        with self._reply.listening():
            return await anext(events, None)


def _with_usage(error: Exception) -> Exception:
    """The SDK adds a failed call's usage to the run's, and a stored error has only its JSON."""
    for name, value in vars(error).items() if isinstance(error, agents.AgentsException) else ():
        if isinstance(value, dict) and {"requests", "total_tokens"} <= value.keys():
            vars(error)[name] = responses.load_usage({"usage": value})
    return error


def _closing(events: Any) -> Any:
    return contextlib.aclosing(events) if hasattr(events, "aclose") else contextlib.nullcontext()


def _input_tokens(stored: Json) -> int:
    return responses.load_usage(stored).input_tokens


def _name(model: Model, options: Json) -> ModelName:
    name, client = str(getattr(model, "model", None) or type(model).__name__), client_of(model)
    url = str(client.base_url) if client else None
    return ModelName(name, "litellm" if "/" in name else None, url, terms=terms_of(options))
