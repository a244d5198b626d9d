"""Recognises a request to a model, and finds what bounds its cost."""

from __future__ import annotations

import contextlib
import json
import re
from typing import Any

import httpx2

from .._agents import wire
from .._agents.metering import has_budget
from .._agents.prices import ModelName
from .._agents.terms import terms_of
from .._agents.tokens import Parts, measure, most_tokens
from ..errors import UsageError
from ..types import Json

_APIS = {
    "/chat/completions": wire.CHAT,
    "/responses": wire.RESPONSES,
    "/responses/compact": wire.COMPACTION,
    "/messages": wire.MESSAGES,
    "/embeddings": wire.EMBEDDINGS,
}
_FREE = re.compile(
    r"/(count_tokens|input_tokens|moderations|cancel|vector_stores|file_batches)$"
    r"|/(files|uploads|conversations|skills)(/|$)"
)


def json_object(text: str | bytes) -> Json:
    """Returns an empty object for anything else."""
    with contextlib.suppress(ValueError):
        if isinstance(value := json.loads(text), dict):
            return value
    return {}


def has_json(request: httpx2.Request) -> bool:
    return "json" in request.headers.get("content-type", "")


class ProviderRequest:
    """A JSON body must have been read."""

    def __init__(self, http: httpx2.Request) -> None:
        self.http, self.path = http, http.url.path.rstrip("/")
        self.body = json_object(http.content) if has_json(http) else {}
        name = self.body.get("model")
        is_call = http.method == "POST" and name and not self.body.get("background")
        apis = (api for suffix, api in _APIS.items() if is_call and self.path.endswith(suffix))
        #: `None` unless the response will report the request's usage.
        self.api = next(apis, None)
        url = f"{http.url.scheme}://{http.url.netloc.decode()}{self.path}"
        provider = self.api.provider if self.api else None
        self.model = ModelName(str(name), provider, url, terms_of(self.body))
        self.own_limit = self.api.own_limit(self.body) if self.api else None
        self._options = self.body.get("stream_options") or {}
        is_chat_stream = self.api is wire.CHAT and bool(self.body.get("stream"))
        #: Chat Completions reports the usage of a stream only on request.
        self.adds_usage = is_chat_stream and "include_usage" not in self._options
        #: A closer estimate, from the usage of an earlier request.
        self.tokens: int | None = None

    def check_budget(self) -> None:
        if self.api or self.http.method != "POST" or _FREE.search(self.path) or not has_budget():
            return
        reason = " with `background` or without `model`" if self.path.endswith("/responses") else ""
        raise UsageError(
            f"the task has a budget, but POST {self.path}{reason} cannot be metered; send it in an "
            '@app.step(cost={"usd": …}), with a client that does not use `standfast.httpx`'
        )

    def parts(self) -> Parts:
        return measure(part for value in self.body.values() for part in _items(value))

    def input_tokens(self) -> int:
        return self.tokens or most_tokens(self.parts())

    def conversation(self) -> list[Any]:
        """Returns the messages without the instructions."""
        items = _items(self.body.get("messages") or self.body.get("input") or [])
        roles = ("system", "developer")
        return [it for it in items if not (isinstance(it, dict) and it.get("role") in roles)]

    def prompt(self) -> str:
        """Returns the text of the last user message."""
        for item in reversed(self.conversation()):
            match item:
                case str(text) | {"role": "user", "content": str(text) | [{"text": str(text)}, *_]}:
                    return text
        return ""

    def outgoing(self, added_limit: int | None) -> httpx2.Request:
        http = self.http
        added: Json = {}
        if self.api and added_limit:
            added[self.api.limit_parameter(self.model)] = added_limit
        if self.adds_usage:
            added["stream_options"] = self._options | {"include_usage": True}
        if not added:
            return http
        headers, content = http.headers.copy(), json.dumps(self.body | added)
        for name in ("content-length", "transfer-encoding"):
            headers.pop(name, None)
        return httpx2.Request(
            http.method, http.url, headers=headers, content=content, extensions=http.extensions
        )


def _items(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
