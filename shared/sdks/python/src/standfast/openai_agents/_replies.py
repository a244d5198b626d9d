"""Observes a model's HTTP response, because the SDK drops its finish reason and service tier."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncIterator
from contextvars import ContextVar
from typing import Any

from agents import Model, OpenAIChatCompletionsModel, OpenAIResponsesModel
from openai import AsyncOpenAI

from .._agents import wire
from .._worker.state import setting
from ..types import Json

_listener: ContextVar[Reply | None] = ContextVar("standfast.reply", default=None)


def client_of(model: Model) -> AsyncOpenAI | None:
    if not isinstance(model, (OpenAIChatCompletionsModel, OpenAIResponsesModel)):
        return None
    return next((it for it in vars(model).values() if isinstance(it, AsyncOpenAI)), None)


class Reply:
    """It stays empty for a model that does not use an OpenAI client over HTTP."""

    def __init__(self, model: Model) -> None:
        is_chat = isinstance(model, OpenAIChatCompletionsModel)
        self.api: wire.Api = wire.CHAT if is_chat else wire.RESPONSES
        #: The fields that `api` reads.
        self.fields: Json = {}
        self.was_seen = self.is_whole = False
        self.content = bytearray()
        for http in getattr(client_of(model), "__dict__", {}).values():
            hooks = getattr(http, "event_hooks", None)
            if isinstance(hooks, dict) and _copy_content not in hooks["response"]:
                hooks["response"].insert(0, _copy_content)

    def listening(self) -> setting[Any]:
        return setting(_listener, self)

    def parse(self) -> None:
        if self.content.lstrip().startswith(b"{"):
            with contextlib.suppress(ValueError):
                self.fields = json.loads(self.content)
                self.is_whole = not self.fields.get("error")
            return
        for event in self.content.replace(b"\r\n", b"\n").split(b"\n\n"):
            data = b"".join(it[5:] for it in event.splitlines() if it.startswith(b"data:"))
            with contextlib.suppress(ValueError):
                self.is_whole |= self.api.collect(self.fields, json.loads(data))


async def _copy_content(response: Any) -> None:
    if not (reply := _listener.get()) or not response.is_success:
        return
    content = bytearray(response.content if response.is_stream_consumed else b"")
    reply.was_seen, reply.content, read = True, content, response.aiter_bytes

    async def aiter_bytes(*args: Any, **kwargs: Any) -> AsyncIterator[bytes]:
        content.clear()
        async for chunk in read(*args, **kwargs):
            content.extend(chunk)
            yield chunk

    response.aiter_bytes = aiter_bytes
