"""Follows a response as it arrives: records its usage, emits its deltas and notes its errors."""

from __future__ import annotations

import re
from typing import Any

import httpx2

from .._agents.failures import StreamEnded, is_refused, model_failure, retry_delay
from .._agents.metering import ModelCall
from .._codec.exceptions import FAILURE
from .._codec.stored_errors import ENCODING_HEADERS
from ..types import Json
from ._requests import ProviderRequest, json_object

_EVENT_END = re.compile(rb"\r?\n\r?\n|\r\r")
_REFUSAL = re.compile(r"invalid|authentication|permission|not_found|billing|context_length|policy")
_CREDENTIALS = ("authorization", "x-api-key", "api-key")

KEY_CHARS_MIN = 12
"""A shorter API key is a placeholder, and may be an ordinary word."""


class Reply:
    def __init__(
        self, request: ProviderRequest, http: httpx2.Response, call: ModelCall | None
    ) -> None:
        self._request, self._http, self._call = request, http, call
        self.status = http.status_code
        self.headers = httpx2.Headers(http.headers)
        for name in ENCODING_HEADERS:  # The body is passed on decoded.
            self.headers.pop(name, None)
        kind = http.headers.get("content-type", "")
        is_asked = bool(request.body.get("stream")) and "json" not in kind
        self.is_stream = http.is_success and ("event-stream" in kind or is_asked)
        #: The response, or the fields of it that a stream has reported.
        self.fields: Json = {}
        #: The deltas of a stream, each with its chunk type.
        self.deltas: list[tuple[str, str]] = []
        #: The provider's error, and the exception that stands for it.
        self.error: Json = {}
        self.failure: Exception | None = None
        #: The bytes that the caller gets only when the call has been accounted for.
        self.withheld = bytearray()
        self._unparsed = bytearray()
        self._is_whole = False
        if call:
            call._answered(is_billed=http.is_success)

    def response(self, stream: Any) -> httpx2.Response:
        extensions = self._http.extensions
        return httpx2.Response(
            self.status, headers=self.headers, stream=stream, extensions=extensions
        )

    def feed(self, data: bytes) -> bytes:
        """Returns the bytes that the caller can have now."""
        if not self.is_stream:
            self.withheld += data
            return b""
        start, ready = max(len(self._unparsed) - len(b"\r\n\r"), 0), bytearray()
        self._unparsed += data
        while end := _EVENT_END.search(self._unparsed, start):
            frame, start = bytes(self._unparsed[: end.end()]), 0
            del self._unparsed[: len(frame)]
            ready += self._take(frame)
        return bytes(ready)

    def finish(self) -> None:
        api = self._request.api
        if self.is_stream:
            self._take(bytes(self._unparsed))
            if api and not (self._is_whole or self.failure):
                raise httpx2.RemoteProtocolError(str(StreamEnded()))
        else:
            self.fields = json_object(bytes(self.withheld))
            # Gateways report some errors with status 200.
            if self._http.is_error or (api and self.fields.get("error")):
                self._fail(self.fields.get("error") or self.withheld.decode(errors="replace"))
        # The usage of a stream that has failed may be that of its start.
        if api and self._call and self._http.is_success and not (self.failure and self.deltas):
            api.record(self._call, self.fields)
            if self.failure:
                self._call._answered(is_billed=False)

    def without_credentials(self, text: str) -> str:
        """An authentication error may quote the key."""
        for name in _CREDENTIALS:
            key = self._request.http.headers.get(name, "").rpartition(" ")[2]
            text = text.replace(key, "***") if len(key) >= KEY_CHARS_MIN else text
        return text

    def _take(self, frame: bytes) -> bytes:
        lines = (it.removeprefix(b"data:") for it in frame.splitlines() if it.startswith(b"data:"))
        if (api := self._request.api) and (event := json_object(b"\n".join(lines))):
            self._is_whole |= api.collect(self.fields, event)
            api.emit(self, event)
            error = event.get("error") or self.fields.get("error")
            if error or event.get("type") in ("error", "response.failed"):
                self._fail(error or event)
            elif self._request.adds_usage and event.get("usage") and not event.get("choices"):
                return b""  # The caller did not ask for it, and may read `choices[0]`.
        if not (self._is_whole or self.failure):
            return frame
        self.withheld += frame
        return b""

    def _fail(self, error: Any) -> None:
        self.error = error if isinstance(error, dict) else {"message": error}
        code, status = self.error.get("code"), self.status
        if self._http.is_success:
            is_invalid = _REFUSAL.search(f"{code} {self.error.get('type')}")
            status = code if isinstance(code, int) else 400 if is_invalid else 500
        message = f"{self._request.path} returned {self.status}: {self.error.get('message')}"
        self.failure = self._request.http.extensions[FAILURE] = model_failure(
            "ProviderError",
            self.without_credentials(message),
            permanent=is_refused(status, code, self.headers),
            retry_after=retry_delay(self.headers),
        )

    def _emit_text(self, kind: str, text: str | None) -> None:
        if self._call and text and isinstance(text, str):
            self.deltas.append((kind, text))
            self._call._emit_text(kind, text)

    def _emit_tool_call(self, name: str) -> None:
        if self._call:
            self.deltas.append(("tool_call", name))
            self._call._emit_tool_call(name)
