"""Runs a chat model's requests as metered steps, through the methods that providers implement."""

from __future__ import annotations

import contextlib
import functools
import inspect
import weakref
from collections.abc import AsyncIterator, Iterator, Mapping
from contextvars import ContextVar
from typing import Any

from langchain_core.caches import BaseCache
from langchain_core.globals import get_llm_cache
from langchain_core.language_models import BaseChatModel, GenericFakeChatModel
from langchain_core.language_models.chat_models import generate_from_stream
from langchain_core.outputs import ChatGenerationChunk, ChatResult
from langchain_core.runnables import RunnableSequence, RunnableWithFallbacks, ensure_config
from langchain_core.runnables.base import RunnableBindingBase, RunnableParallel
from pydantic import ValidationError

from .._agents import wire
from .._agents.failures import StreamEnded, stored_failure
from .._agents.langchain_usage import PROVIDERS, emit, finish_reason, record_usage
from .._agents.metering import ModelCall, has_budget, metering, metering_sync, upper_estimate
from .._agents.prices import FAKE, ModelName
from .._agents.runs import MODEL, MODEL_ATTEMPTS, PROMPT_BYTES_MAX, inline
from .._agents.terms import terms_of
from .._agents.tokens import Parts, measure, most_tokens
from .._codec import clip
from .._functions.branches import stream_ended
from .._functions.steps import step_fields
from .._sensitive import with_names
from .._worker.handoffs import owner
from .._worker.state import current, setting
from ..errors import CallError, StandfastError
from ..types import Json
from ._callbacks import covered, model_start, note
from ._journal import Journal, original_error
from ._replies import FOR_EVENTS, load_chunks, load_result, store_reply, with_stored_id
from ._runs import graph_runs
from ._scopes import active, can_call, drive, in_thread, on_task, refuse
from ._tools import refuse_lost_options, sensitive_fields
from ._values import shown

_SENSITIVE = "_sensitive_tool_fields"
_LIMITS = (
    "max_tokens",
    "max_completion_tokens",
    "max_output_tokens",
    "max_new_tokens",
    "num_predict",
)
_EVENT_SOURCES = ("_stream_chat_model_events", "_astream_chat_model_events")
"""LangChain prefers these methods to `_stream`, so they would bypass the step."""

_STRICT_PROVIDERS = ("openai", "azure", "anthropic")
"""Their streams always have a finish reason."""

#: True where the application retries or replaces a failed model itself.
has_fallback = ContextVar("standfast.langgraph.has_fallback", default=False)
_is_sending = ContextVar("standfast.langgraph.is_sending", default=False)

#: The parts and the input tokens of each model's last request.
_counted: weakref.WeakKeyDictionary[Journal, dict[ModelName, tuple[Parts, int]]]
_counted = weakref.WeakKeyDictionary()


class DurableModel:
    """Precedes a provider's class in the bases of its durable subclass."""

    __slots__ = ()

    @staticmethod
    def _members_for(base: Any) -> Json:
        """LangChain streams from a model only if its class overrides these methods."""
        names = ["_stream", "_astream"]
        missing = [it for it in names if getattr(base, it) is getattr(BaseChatModel, it)]

        @functools.wraps(base.bind_tools)
        def bind_tools(self: Any, tools: Any, *args: Any, **kwargs: Any) -> Any:
            if fields := sensitive_fields(tools := list(tools)):
                self = self.model_copy()
                vars(self)[_SENSITIVE] = fields
            return base.bind_tools(self, tools, *args, **kwargs)

        inherited = {it: getattr(base, it) for it in missing if "_stream" in missing}
        native = {it: _outside_tasks(it) for it in _EVENT_SOURCES if getattr(base, it, None)}
        return inherited | native | {"bind_tools": bind_tools}

    def _generate(self, messages: Any, stop: Any = None, run_manager: Any = None, **kw: Any) -> Any:
        request = _Request(self, "_generate", messages, stop, run_manager, kw)
        return request.original(self) if _is_plain() else load_result(drive(request.reply()))

    async def _agenerate(
        self, messages: Any, stop: Any = None, run_manager: Any = None, **kw: Any
    ) -> Any:
        request = _Request(self, "_agenerate", messages, stop, run_manager, kw)
        return await request.original(self) if _is_plain() else load_result(await request.reply())

    def _stream(self, messages: Any, stop: Any = None, run_manager: Any = None, **kw: Any) -> Any:
        request = _Request(self, "_stream", messages, stop, run_manager, kw)
        return request.original(self) if _is_plain() else request.blocking_chunks()

    def _astream(self, messages: Any, stop: Any = None, run_manager: Any = None, **kw: Any) -> Any:
        request = _Request(self, "_astream", messages, stop, run_manager, kw)
        return request.original(self) if _is_plain() else request.chunks()

    def _iter_v2_events(self, *args: Any, **kw: Any) -> Any:
        base: Any = super()
        return base._iter_v2_events(*args, **(kw if _is_plain() else with_stored_id(kw)))

    def _aiter_v2_events(self, *args: Any, **kw: Any) -> Any:
        base: Any = super()
        return base._aiter_v2_events(*args, **(kw if _is_plain() else with_stored_id(kw)))


def _outside_tasks(method: str) -> property:
    return property(lambda it: getattr(super(DurableModel, it), method) if _is_plain() else None)


def _is_fake(model: Any) -> bool:
    """A subclass that produces its own replies may get them from a provider."""
    methods = {"_call", "_generate", "_agenerate", "_stream", "_astream"}
    bases = type(model).__mro__
    first = next(it for it in bases[bases.index(DurableModel) + 1 :] if methods & vars(it).keys())
    return first.__module__ == GenericFakeChatModel.__module__


def _is_plain() -> bool:
    return _is_sending.get() or owner() is None


def durable_models(value: Any, options: Mapping[str, Any] | None = None) -> Any:
    """Returns a model, or a chain of them, in its durable form. Other values stay as they are."""
    convert = functools.partial(durable_models, options=options)
    if isinstance(value, BaseChatModel):
        model: Any = value if isinstance(value, DurableModel) else covered(value, DurableModel)
        if options:
            model = model.model_copy()
            vars(model)["_step_options"] = {**vars(model).get("_step_options", {}), **options}
        return model
    if isinstance(value, RunnableBindingBase):
        return value.model_copy(update={"bound": convert(value.bound)})
    if isinstance(value, RunnableWithFallbacks):
        parts = {"runnable": convert(value.runnable), "fallbacks": [*map(convert, value.fallbacks)]}
        return value.model_copy(update=parts)
    if isinstance(value, RunnableSequence):
        return RunnableSequence(*map(convert, value.steps), name=value.name)
    if isinstance(value, RunnableParallel):
        return RunnableParallel({key: convert(step) for key, step in value.steps__.items()})
    return value


class _Request:
    def __init__(
        self, model: Any, method: str, messages: Any, stop: Any, manager: Any, settings: Json
    ) -> None:
        self._model, self._method, self._messages = model, method, messages
        self._stop, self._manager, self._settings = stop, manager, settings
        self._is_sync, self._streams = not method.startswith("_a"), method.endswith("stream")
        self._tokens: int | None = None
        self._for_events = settings.pop(FOR_EVENTS, False)

    def original(self, model: Any) -> Any:
        method = getattr(super(DurableModel, model), self._method)
        takes_manager = self._manager and "run_manager" in inspect.signature(method).parameters
        manager = {"run_manager": self._manager} if takes_manager else {}
        return method(self._messages, stop=self._stop, **manager, **self._settings)

    async def chunks(self) -> AsyncIterator[ChatGenerationChunk]:
        for chunk in load_chunks(await self.reply(), self._for_events):
            yield chunk
        scope = active.get()
        await (scope.stream_ended() if scope else stream_ended())

    def blocking_chunks(self) -> Iterator[ChatGenerationChunk]:
        yield from load_chunks(drive(self.reply()), self._for_events)
        if scope := active.get():
            scope.note_overtaken_calls()

    async def reply(self) -> Json:
        self._describe()
        if not can_call():  # The request is part of another step.
            if current.get() is None:
                refuse("a model was called from a thread without a context; use `model.batch(…)`")
            refuse_lost_options(f"model {self._name.name}", self._options())
            return self._send_sync() if self._is_sync else await self._send_async()
        cache = self._model.cache
        if isinstance(cache, BaseCache) or (cache is not False and get_llm_cache() is not None):
            refuse("a replay would see other cache hits; create the model with `cache=False`")
        id, stored = await on_task(self._step, self._is_sync)
        self._note(id)
        return stored

    def _describe(self) -> None:
        model = self._model
        self._traced = model._get_ls_params(stop=self._stop, **self._settings)
        sent = {**vars(model), **(getattr(model, "model_kwargs", None) or {}), **self._settings}
        sent |= sent.get("extra_body") or {}
        self._limit = next(filter(None, map(sent.get, _LIMITS)), None)
        self._provider = self._traced.get("ls_provider")
        name = self._traced.get("ls_model_name") or type(model).__name__
        provider = FAKE if _is_fake(model) else PROVIDERS.get(self._provider, self._provider)
        self._name = ModelName(name, provider, sent.get("openai_api_base"), terms=terms_of(sent))

    @functools.cached_property
    def _parts(self) -> list[Any]:
        settings = self._settings.values()
        schemas = [it.model_json_schema() for it in settings if hasattr(it, "model_json_schema")]
        return list(shown([*self._messages, *settings, *schemas]))

    def _input_tokens(self) -> int:
        return self._tokens or most_tokens(measure(self._parts))

    def _options(self) -> Json:
        options = {"retry": MODEL_ATTEMPTS, "raise_on_failure": True, "interruptible": True}
        for run in reversed(graph_runs()):
            options.update(run.settings.model_step)
        return {**options, **vars(self._model).get("_step_options", {})}

    async def _step(self) -> tuple[str, Json]:
        journal, scope, options = Journal.current(), active.get(), self._options()
        names = {name for run in graph_runs() for name in run.sensitive}
        options = with_names(options, names.union(vars(self._model).get(_SENSITIVE, ())))
        request = "" if scope and scope.is_sequential else repr([self._name.name, self._parts])
        slot, fields = await journal.slot(MODEL, request=request), step_fields(options)
        counted, parts = _counted.setdefault(journal, {}), None
        if has_budget():
            self._tokens = most_tokens(parts := measure(self._parts), counted.get(self._name))
            estimate = upper_estimate([self._name], self._tokens, self._limit)
            fields.setdefault("cost", {"estimate": {k: float(v) for k, v in estimate.items()}})
        prompt = next((it.text for it in reversed(self._messages) if it.type == "human"), "")
        args = {"model": self._name.name, "prompt": clip(str(prompt), PROMPT_BYTES_MAX)}
        call = inline(MODEL, slot.id, args, fields)
        call.is_interruptible = options["interruptible"]
        try:
            stored = await slot.step(call, self._attempt)
        except CallError as failure:
            error = original_error(failure)
        else:
            if parts and (
                tokens := stored["message"].get("usage_metadata", {}).get("input_tokens")
            ):
                counted[self._name] = parts, tokens
            return slot.id, stored
        raise error

    def _note(self, id: str) -> None:
        start, inherited = model_start.get() or {}, ensure_config().get("metadata", {})
        own = {k: v for k, v in (start.get("metadata") or {}).items() if k not in inherited}
        parameters = {key: own.pop(key) for key in list(own) if key.startswith("ls_")}
        name = start.get("name") or self._model.get_name()
        call = {"step": id, "name": name, "tags": start.get("tags") or []}
        note("model", shown({**call, "parameters": parameters, "metadata": own}))

    async def _attempt(self, _: Any) -> Json:
        try:
            return await (in_thread(self._send_sync) if self._is_sync else self._send_async())
        except StandfastError:
            raise
        except Exception as error:
            is_final = isinstance(error, (ValueError, TypeError)) or hasattr(error, "completion")
            is_final = has_fallback.get() or not getattr(error, "is_retryable", not is_final)
            raise stored_failure(error, permanent=is_final or None) from error

    def _send_sync(self) -> Json:
        with metering_sync([self._name], self._input_tokens, self._limit) as call:
            with self._sending(call) as model:
                if not self._streams:
                    return self._end(call, self.original(model), [])
                chunks = [emit(call, it) for it in self.original(model)]
                return self._end(call, None, chunks)

    async def _send_async(self) -> Json:
        async with metering([self._name], self._input_tokens, self._limit) as call:
            with self._sending(call) as model:
                if not self._streams:
                    return self._end(call, await self.original(model), [])
                chunks = [emit(call, it) async for it in self.original(model)]
                return self._end(call, None, chunks)

    @contextlib.contextmanager
    def _sending(self, call: ModelCall) -> Iterator[Any]:
        """Yields the model with the budget's output limit."""
        model = self._model
        field = next((it for it in _LIMITS if it in type(model).model_fields), None)
        if call.added_limit and not field:
            call.added_limit = None  # Its reply is still charged, and stops the next call.
        if call.added_limit:  # A bound `max_tokens=None` would override it.
            self._settings = {k: v for k, v in self._settings.items() if k not in _LIMITS}
            model = model.model_copy(update={field: call.added_limit})
        try:
            with setting(_is_sending, True), setting(active, None):
                yield model
        except Exception as error:
            # The OpenAI client raises these for structured output that it cannot parse.
            if completion := getattr(error, "completion", None):
                wire.CHAT.record(call, completion.model_dump(warnings=False))
            elif isinstance(error, ValidationError):
                is_cut = any(it["type"] == "json_invalid" for it in error.errors())
                call.mark_truncated() if is_cut else call.mark_billed()
            raise

    def _end(self, call: ModelCall, result: ChatResult | None, chunks: list[Any]) -> Json:
        is_strict = getattr(self._model, "require_finish_signal", None) is not False
        if not result and is_strict and self._provider in _STRICT_PROVIDERS:
            if not any(map(finish_reason, chunks)):
                call.mark_billed()
                raise StreamEnded
        result = result or generate_from_stream(iter(chunks))
        record_usage(call, result)
        return store_reply(result, chunks)
