"""Makes the same request with the real OpenAI and Anthropic clients."""

from __future__ import annotations

import functools
import ssl
from typing import Any

import anthropic
import httpx2
import openai

from standfast.httpx import async_model_client, model_client

APIS = ("chat", "responses", "messages")
KEY = "sk-a-key-for-tests"

USD = {"chat": 0.00035, "responses": 0.00035, "messages": 0.00045}
"""The price of one scripted reply."""

# Loading certificates for each client would take most of a test's time.
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def connect(api: str, url: str, *, sync: bool = False, durable: bool = True, **options: Any) -> Any:
    options |= {"verify": _TLS, "trust_env": False}
    http: Any
    if durable:
        options.setdefault("model_step", {"retry": {"backoff": "1ms"}})
        http = model_client(**options) if sync else async_model_client(**options)
    else:
        http = httpx2.Client(**options) if sync else httpx2.AsyncClient(**options)
    kind: Any = openai.OpenAI if sync else openai.AsyncOpenAI
    if api == "messages":
        kind, url = anthropic.Anthropic if sync else anthropic.AsyncAnthropic, url[: -len("/v1")]
    return kind(base_url=url, api_key=KEY, http_client=http)


def send(api: str, client: Any, history: Any, method: str = "create", **fields: Any) -> Any:
    history = [{"role": "user", "content": history}] if isinstance(history, str) else history
    resource = client.chat.completions if api == "chat" else getattr(client, api)
    call = functools.partial(getattr(resource, method), model="gpt-4o")
    if api == "messages":
        call = functools.partial(call, model="claude-sonnet-4-6", max_tokens=1000)
    return call(**{"input" if api == "responses" else "messages": history}, **fields)


async def ask(api: str, client: Any, history: Any, **fields: Any) -> list[Any]:
    """Returns the response, or the events of a stream, as JSON."""
    response = await send(api, client, history, **fields)
    events = [it async for it in response] if fields.get("stream") else [response]
    return [it.to_dict() for it in events]


def ask_sync(api: str, client: Any, history: Any, **fields: Any) -> list[Any]:
    response = send(api, client, history, **fields)
    return [it.to_dict() for it in (response if fields.get("stream") else [response])]
