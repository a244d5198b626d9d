"""Stores a model's reply, and turns it back into a result or a stream."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator
from typing import Any

from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessageChunk
from langchain_core.outputs import ChatGeneration, ChatGenerationChunk, ChatResult

from .._codec.stored_errors import safe_headers
from .._functions.identity import digest
from ..types import Json
from ._values import pack, unpack

FOR_EVENTS = "standfast_for_events"


def store_reply(result: ChatResult, chunks: list[ChatGenerationChunk]) -> Json:
    id = f"lc_run--{uuid.uuid4()}"  # LangChain would choose another one in each replay.
    for index, generation in enumerate(result.generations):
        generation.message.id = generation.message.id or (id if chunks else f"{id}-{index}")
    first, *others = map(_store, result.generations)
    stored = {**first, "others": others, "llm_output": pack(result.llm_output)}
    if chunks:
        stored["stream"] = {"of": _digest(stored), "id": id, "chunks": list(_compact(chunks))}
    return {key: item for key, item in stored.items() if item}


def load_result(stored: Json) -> ChatResult:
    generations = [ChatGeneration(**_load(it)) for it in (stored, *stored.get("others", ()))]
    return ChatResult(generations=generations, llm_output=unpack(stored.get("llm_output")))


def load_chunks(stored: Json, for_events: bool = False) -> Iterator[ChatGenerationChunk]:
    """As in LangChain, the events of `version="v3"` never have the provider's ID."""
    id = for_events and stored.get("stream", {}).get("id")
    for chunk in _chunks(stored):
        chunk.message.id = id or chunk.message.id or stored["message"].get("id")
        yield chunk


def with_stored_id(arguments: Json) -> Json:
    """Changes a call of `_iter_v2_events`, which would give each replay another message ID."""
    arguments["stream"].set_message_id(None)
    return {**arguments, FOR_EVENTS: True}


def _chunks(stored: Json) -> Iterator[ChatGenerationChunk]:
    """A reply that was corrected, or was not streamed, is a single chunk."""
    if stored.get("stream", {}).get("of") != _digest(stored):
        whole = _load(stored)
        fields = {name: item for name, item in whole["message"] if name != "type"}
        yield ChatGenerationChunk(**{**whole, "message": AIMessageChunk(**fields)})
        return
    last: Json = {}
    for item in stored["stream"]["chunks"]:
        last = item if isinstance(item, dict) else _with_content(last, item)
        yield ChatGenerationChunk(**_load(last))


def _store(generation: ChatGeneration) -> Json:
    stored = {"message": pack(generation.message), "info": pack(generation.generation_info)}
    for metadata in (stored["info"], stored["message"].get("response_metadata")):
        if metadata and metadata.get("headers"):
            metadata["headers"] = safe_headers(metadata["headers"])
    return stored


def _load(stored: Json) -> Json:
    return {"message": unpack(stored["message"]), "generation_info": unpack(stored.get("info"))}


def _compact(chunks: list[ChatGenerationChunk]) -> Iterator[Any]:
    """A chunk that differs from the last one only in its content is stored as that."""
    last = None
    for stored in map(_store, chunks):
        content = stored["message"]["content"]
        yield content if last and _with_content(last, content) == stored else stored
        last = stored


def _with_content(stored: Json, content: Any) -> Json:
    return {**stored, "message": {**stored["message"], "content": content}}


def _digest(stored: Json) -> str:
    said = json.dumps([stored["message"].get(key) for key in ("content", "tool_calls")])
    return digest(json.dumps(json.loads(said, parse_int=float), sort_keys=True).encode())


class RecordedModel(BaseChatModel):
    """Sends a stored reply to the run's callbacks, which feed its streams."""

    reply: Any
    #: The `ls_` fields of the original call's metadata.
    parameters: Any
    streaming: bool

    @property
    def _llm_type(self) -> str:
        return "recorded"

    def _get_ls_params(self, *args: Any, **kwargs: Any) -> Any:
        return dict(self.parameters)

    def _generate(self, *args: Any, **kwargs: Any) -> ChatResult:
        return load_result(self.reply)

    def _stream(self, *args: Any, **kwargs: Any) -> Iterator[ChatGenerationChunk]:
        return load_chunks(self.reply, FOR_EVENTS in kwargs)

    async def _astream(self, *args: Any, **kwargs: Any) -> Any:
        for chunk in load_chunks(self.reply, FOR_EVENTS in kwargs):
            yield chunk

    def _iter_v2_events(self, *args: Any, **kwargs: Any) -> Any:
        return super()._iter_v2_events(*args, **with_stored_id(kwargs))

    def _aiter_v2_events(self, *args: Any, **kwargs: Any) -> Any:
        return super()._aiter_v2_events(*args, **with_stored_id(kwargs))
