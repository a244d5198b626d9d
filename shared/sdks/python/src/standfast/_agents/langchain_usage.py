"""Reads usage, deltas and the finish reason from LangChain's provider-neutral messages."""

from __future__ import annotations

from typing import Any

from langchain_core.outputs import ChatGeneration, ChatGenerationChunk, ChatResult

from .metering import ModelCall

PROVIDERS = {"google_genai": "google", "google_vertexai": "google", "amazon_bedrock": "aws"}
"""LangChain's names of providers, where those of `genai-prices` differ."""

_FINISH_FIELDS = ("finish_reason", "stop_reason", "stopReason", "done_reason", "status")
_TRUNCATED = ("length", "max_tokens", "max_output_tokens")


def finish_reason(generation: ChatGeneration) -> str:
    fields = {**(generation.generation_info or {}), **generation.message.response_metadata}
    reasons = [
        (fields.get("incomplete_details") or {}).get("reason"),
        *map(fields.get, _FINISH_FIELDS),
    ]
    return str(next(filter(None, reasons), "")).lower()


def record_usage(call: ModelCall, result: ChatResult) -> None:
    message: Any = result.generations[0].message
    fields = {**(result.llm_output or {}), **message.response_metadata}
    fields |= fields.get("usage") or {}
    call.mark_billed()
    if usage := getattr(message, "usage_metadata", None):
        read, written = (usage.get(f"{side}_token_details") or {} for side in ("input", "output"))
        hosted = [
            it.get("name")
            for it in message.content_blocks
            if it["type"] == "server_tool_call"
            and it.get("args", {}).get("type", "search") == "search"
        ]
        # These calls have no provider-neutral block.
        kinds = (it.get("type") for it in message.content if isinstance(it, dict))
        hosted += [it for it in kinds if it in ("image_generation_call", "shell_call_output")]
        call.record(
            input_tokens=usage["input_tokens"],
            output_tokens=usage["output_tokens"],
            cache_read_tokens=_count(read, "cache_read"),
            cache_write_tokens=_count(read, "cache_creation") or _count(read, "ephemeral_"),
            cache_write_1h_tokens=_count(read, "ephemeral_1h"),
            input_audio_tokens=read.get("audio"),
            output_audio_tokens=written.get("audio"),
            web_searches=hosted.count("web_search"),
            storage_searches=hosted.count("file_search"),
            hosted=[str(it) for it in hosted],
            service_tier=fields.get("service_tier"),
            speed=fields.get("speed"),
        )
    if any(finish_reason(generation) in _TRUNCATED for generation in result.generations):
        call.mark_truncated()


def _count(details: dict[str, Any], name: str) -> int:
    """A key may have the service tier as its prefix."""
    return sum(count or 0 for key, count in details.items() if name in key)


def emit(call: ModelCall, chunk: ChatGenerationChunk) -> ChatGenerationChunk:
    call.mark_billed()
    blocks: list[Any] = chunk.message.content_blocks
    for block in blocks:
        if block["type"] in ("text", "reasoning"):
            call._emit_text(block["type"], block.get(block["type"]))
    for part in getattr(chunk.message, "tool_call_chunks", ()):
        if part.get("name"):
            call._emit_tool_call(part["name"])
    return chunk
