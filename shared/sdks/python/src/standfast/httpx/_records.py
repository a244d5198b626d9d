"""Stores a response as a step's output or failure, and turns that back into a response.

The client gets the original bytes, from `body`. The readable `response` is for operators.
"""

from __future__ import annotations

import base64
import itertools
import json
import zlib
from collections.abc import AsyncIterator, Iterator
from typing import Any

import httpx2

from .._agents.failures import restored
from .._codec import clip, encode
from .._codec.exceptions import FAILURE
from .._codec.stored_errors import ERROR_HEADERS_BYTES_MAX, safe_headers
from .._functions.branches import stream_ended
from .._functions.identity import canonical, digest
from ..errors import StepFailed, UsageError
from ..types import Json
from ._replies import Reply

ERROR_BYTES_MAX = 12 << 10
ERROR_FIELD_BYTES_MAX = 2 << 10
"""A failure's data has at most 16 KiB. A larger error keeps only its main fields."""

_NO_RETRY = {"x-should-retry": "false"}
"""Tells the provider's client not to add its own retries to those of the step."""

_SHOWN = ("id", "model", "choices", "output", "content", "stop_reason", "usage")


def store(reply: Reply, body: bytes) -> Json:
    """Returns the step's output, or raises its failure."""
    headers = {k: v for k, v in reply.headers.items() if reply.without_credentials(v) == v}
    headers = safe_headers(headers, ERROR_HEADERS_BYTES_MAX if reply.failure else None)
    if httpx2.codes.is_redirect(reply.status) and "location" in reply.headers:
        headers["location"] = reply.headers["location"]
    stored: Json = {"status": reply.status, "head": headers}
    if reply.failure:
        room = ERROR_BYTES_MAX - len(json.dumps(json.dumps(headers)))
        vars(reply.failure)["reply"] = json.dumps(stored | {"body": _error_body(reply, body, room)})
        raise reply.failure
    if reply.is_stream:
        stored["is_stream"] = True
    shown = encode(_readable(reply), "response", lossy=True)
    return {"response": shown, **stored, "body": _pack(body), "digest": _digest(shown)}


def load(stored: Any) -> httpx2.Response:
    if not isinstance(stored, dict) or stored.get("digest") != _digest(stored.get("response")):
        raise UsageError("the stored response of a model client cannot be edited; rewind instead")
    return _response(stored, {})


def load_failure(failure: StepFailed, request: httpx2.Request) -> httpx2.Response:
    """Returns a response from which the client raises its own exception."""
    request.extensions[FAILURE] = failure
    if stored := failure.data.get("reply"):
        return _response(json.loads(stored), _NO_RETRY)
    if error := restored(failure):
        return httpx2.Response(200, headers=_NO_RETRY, stream=_Broken(error))
    raise failure


class _Broken(httpx2.SyncByteStream, httpx2.AsyncByteStream):
    def __init__(self, error: Exception) -> None:
        self._error = error

    def __iter__(self) -> Iterator[bytes]:
        raise self._error

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for data in self:
            yield data


class _Stored(httpx2.ByteStream):
    """A client closes its stream once the reader has asked for more than the last event."""

    async def aclose(self) -> None:
        await stream_ended()


def _response(stored: Json, headers: dict[str, str]) -> httpx2.Response:
    body = zlib.decompress(base64.b64decode(stored["body"]))
    is_stream = stored.get("is_stream") or "paced_bytes" in stored  # The latter was its old mark.
    stream = _Stored(body) if is_stream else httpx2.ByteStream(body)
    return httpx2.Response(stored["status"], headers=stored["head"] | headers, stream=stream)


def _pack(body: bytes) -> str:
    """A stream repeats about 250 bytes with every token."""
    return base64.b64encode(zlib.compress(body)).decode()


def _digest(shown: Any) -> str:
    """Ignores fractions, whose last digit may not survive storage."""
    return digest(
        canonical("", json.loads(json.dumps(shown), parse_float=_whole, parse_int=_whole))
    )


def _whole(number: str) -> str:
    return f"{float(number):.0f}"


def _error_body(reply: Reply, body: bytes, bytes_max: int) -> str:
    packed = _pack(reply.without_credentials(body.decode(errors="replace")).encode())
    if len(packed) <= bytes_max:
        return packed
    fields = {k: v for k in ("type", "code", "param", "message") if (v := reply.error.get(k))}
    error = {k: clip(str(v), ERROR_FIELD_BYTES_MAX) for k, v in fields.items()}
    text = reply.without_credentials(json.dumps({"type": "error", "error": error}))
    return _pack((f"event: error\ndata: {text}\n\n" if reply.is_stream else text).encode())


def _readable(reply: Reply) -> Json:
    shown = {name: reply.fields[name] for name in _SHOWN if reply.fields.get(name)}
    if not reply.is_stream or "output" in shown:
        return shown
    content = []
    for kind, deltas in itertools.groupby(reply.deltas, key=lambda it: it[0]):
        if kind == "tool_call":
            content += [{"type": "tool_use", "name": name} for _, name in deltas]
        else:
            content.append({"type": kind, "text": "".join(text for _, text in deltas)})
    return shown | {"content": content}
