"""HTTP and WebSocket connections to one server, on one event loop."""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import os
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote, urlencode

import aiohttp
import certifi
from yarl import URL

from .._codec import dumps, encode
from ..errors import ApiError, StandfastError, Unreachable
from . import protocol
from .endpoint import Endpoint, Target
from .retries import (
    PATIENCE_SECONDS,
    ForeignResponse,
    Misconfigured,
    NoLocalServer,
    NotConnected,
    Retries,
    UnknownServer,
)

RESPONSE_SECONDS = 30.0
"""How long a response may take, in addition to the wait of a long poll."""

PROBE_SECONDS = 5.0
"""How long a local server may take to respond to a health check."""

UPGRADE_SECONDS = 10.0
"""How long the WebSocket handshake may take."""

UPLOAD_BYTES_PER_SECOND_MIN = 16 << 10
"""A slower upload is aborted and retried."""

CHUNK_BYTES = 64 << 10
"""A larger body is sent in chunks, so that it does not delay heartbeats."""

FRAME_BYTES_MAX = 32 << 20
"""The protocol's limit on a WebSocket frame."""

NETWORK_ERRORS = (aiohttp.ClientError, asyncio.TimeoutError, OSError)


@dataclass
class Call:
    """An HTTP request."""

    method: str
    path: str
    content: bytes | None = None
    params: Mapping[str, Any] | None = None
    media_type: str = "application/json"
    key: str | None = None
    headers: Mapping[str, str] | None = None
    timeout: float = RESPONSE_SECONDS
    #: If false, the call is retried only when the server cannot have processed it.
    idempotent: bool = True
    #: Return the response body as bytes instead of parsing it.
    raw: bool = False
    #: A file to send instead of `content`.
    upload: Path | None = None
    #: Write the response body to this file instead of returning it.
    save_to: Path | None = None

    @classmethod
    def post(cls, path: str, body: Any, **options: Any) -> Call:
        return cls("POST", path, dumps(encode(body, "request")), **options)


def path(*segments: str) -> str:
    """Builds an API path from unescaped segments."""
    for segment in segments:
        if not isinstance(segment, str):
            raise TypeError(f"an ID or name must be a string, not {type(segment).__name__}")
    return "/v1/" + "/".join(quote(segment, safe="") for segment in segments)


class Session:
    """A connection pool that follows a local server across restarts.

    Until Standfast has responded once, a bad certificate, a redirect or a login page is a
    configuration error. Afterwards it is an outage, and is retried.
    """

    def __init__(self, target: Target, patience: float = PATIENCE_SECONDS) -> None:
        self.patience = patience
        self._target = target
        self._proxy = target.proxy()
        self._endpoint: Endpoint | None = None
        self._locating = asyncio.Lock()
        #: The last endpoint at which Standfast responded.
        self._confirmed: Endpoint | None = None
        is_secure = target.address is not None and target.address.url.startswith("https:")
        connector = aiohttp.TCPConnector(limit=0, ssl=_tls_context() if is_secure else True)
        # Only a handshake has no timeout of its own. `asyncio.wait_for` could lose a cancellation.
        timeout = aiohttp.ClientTimeout(UPGRADE_SECONDS)
        self._http = aiohttp.ClientSession(connector=connector, timeout=timeout)

    async def close(self) -> None:
        await self._http.close()

    async def send(self, call: Call, retries: Retries | None = None) -> Any:
        """Sends a call, retrying while the server is unavailable."""
        retries = retries or Retries(self.patience, idempotent=call.idempotent)
        while True:
            try:
                return await self.request(call)
            except StandfastError as error:
                await retries.wait(error)

    async def request(self, call: Call) -> Any:
        """Sends a call once and returns the response body, or `None` if it is empty."""
        async with self._open(call) as response:
            if call.save_to:
                if response.content_type != "application/octet-stream":
                    raise self._foreign(response)
                return await _save(response, call.save_to)
            content = await response.read()
            if call.raw:
                return content
            return None if response.status == 204 else self._parse(content, response)

    async def stream(self, call: Call, receive: Callable[[Any], None]) -> None:
        """Sends a call once and passes on each line of the response as it arrives."""
        async with self._open_lines(call, "application/x-ndjson") as (response, lines):
            async for line in lines:
                receive(self._parse(line, response))

    @contextlib.asynccontextmanager
    async def lines(self, call: Call, media_type: str) -> AsyncIterator[AsyncIterator[bytearray]]:
        """Sends a call once and provides the response's non-empty lines as they arrive."""
        async with self._open_lines(call, media_type) as (_, lines):
            yield lines

    @contextlib.asynccontextmanager
    async def _open_lines(
        self, call: Call, media_type: str
    ) -> AsyncIterator[tuple[aiohttp.ClientResponse, AsyncIterator[bytearray]]]:
        async with self._open(call) as response:
            if response.content_type != media_type:
                raise self._foreign(response)
            self._confirmed = self._endpoint or self._confirmed
            async with contextlib.aclosing(_lines(response)) as lines:
                yield response, lines

    async def upgrade(
        self, path: str, endpoint: Endpoint | None = None
    ) -> aiohttp.ClientWebSocketResponse:
        """Opens a WebSocket."""
        endpoint = endpoint or self._endpoint or await self._locate()
        try:
            return await self._http.ws_connect(
                URL(endpoint.url + path, encoded=True),
                headers={**endpoint.headers, protocol.HEADER: protocol.VERSION},
                proxy=self._proxy,
                max_msg_size=FRAME_BYTES_MAX + 1,
            )
        except asyncio.TimeoutError:
            raise Unreachable("the handshake timed out") from None
        except NETWORK_ERRORS as error:
            raise self._unreachable(endpoint, error) from None

    @contextlib.asynccontextmanager
    async def _open(self, call: Call) -> AsyncIterator[aiohttp.ClientResponse]:
        if self._http.closed:
            raise StandfastError("the client was closed")
        endpoint = self._endpoint or await self._locate()
        headers = {**endpoint.headers, **(call.headers or {}), protocol.HEADER: protocol.VERSION}
        if call.key:
            headers["Idempotency-Key"] = call.key
        data: bytes | BinaryIO | None = call.content
        total = None
        if call.content is not None:
            headers["Content-Type"] = call.media_type
            if len(call.content) > CHUNK_BYTES:
                data = io.BytesIO(call.content)
                total = call.timeout + len(call.content) / UPLOAD_BYTES_PER_SECOND_MIN
        elif call.upload:
            headers["Content-Type"] = call.media_type
            total = call.timeout + call.upload.stat().st_size / UPLOAD_BYTES_PER_SECOND_MIN
            data = call.upload.open("rb")
        query = f"?{urlencode(call.params, doseq=True)}" if call.params else ""
        try:
            async with self._http.request(
                call.method,
                URL(endpoint.url + call.path + query, encoded=True),
                headers=headers,
                data=data,
                timeout=aiohttp.ClientTimeout(total, connect=call.timeout, sock_read=call.timeout),
                proxy=self._proxy,
                allow_redirects=False,
            ) as response:
                if response.status >= 300:
                    raise await self._rejection(endpoint, response)
                protocol.refuse_older_server(endpoint.url, response.status, response.headers)
                yield response
                self._confirmed = endpoint
        except NETWORK_ERRORS as error:
            # Not chained: aiohttp's exceptions can contain the token and the proxy's password.
            raise self._unreachable(endpoint, error) from None
        finally:
            if isinstance(data, io.BufferedReader):
                data.close()

    async def _locate(self) -> Endpoint:
        async with self._locating:
            self._endpoint = self._endpoint or await self._discover()
            return self._endpoint

    async def _discover(self) -> Endpoint:
        """Finds the server, never switching from one installation to another."""
        address = self._target.address
        if address and self._confirmed is address:
            return address
        found = self._target.read_folder()
        if found and await self._is_standfast(found.url):
            self._confirmed = found
            return found
        if address and not self._confirmed:
            return address
        kind = NotConnected if self._confirmed else NoLocalServer
        raise kind(f"no server is running in {self._target.folder}; start `standfast dev`")

    async def _is_standfast(self, url: str) -> bool:
        """Probes without the token: after a crash, another program may have the port."""
        try:
            timeout = aiohttp.ClientTimeout(PROBE_SECONDS)
            async with self._http.get(
                f"{url}/healthz", timeout=timeout, allow_redirects=False
            ) as response:
                return isinstance((await response.json())["version"], str)
        except (*NETWORK_ERRORS, ValueError, KeyError, TypeError):
            return False

    def _parse(self, content: bytes | bytearray, response: aiohttp.ClientResponse) -> Any:
        try:
            return json.loads(content)
        except ValueError:
            raise self._foreign(response) from None

    async def _rejection(
        self, endpoint: Endpoint, response: aiohttp.ClientResponse
    ) -> StandfastError:
        try:
            error = ApiError.of(response.status, json.loads(await response.read()))
        except (ValueError, TypeError, KeyError, AttributeError):
            return self._foreign(response)
        if not error.type.isidentifier():
            return self._foreign(response)
        return await self._interpret(endpoint, error)

    async def _interpret(self, endpoint: Endpoint, error: ApiError) -> StandfastError:
        """Returns the error to raise for a problem that Standfast has reported."""
        if error.type == "protocol_mismatch":
            return protocol.ProtocolMismatch(error.detail)
        if error.status == 401 and self._target.folder:
            self._endpoint = None
            if await self._locate() != endpoint:
                return NotConnected("the local server has restarted")
        return error

    def _foreign(self, response: aiohttp.ClientResponse) -> ApiError:
        self._endpoint = None
        status, url = response.status, response.url.with_query(None)
        detail = f"{url} returned status {status}, but not from Standfast; check the URL and proxy"
        is_redirect = 300 <= status < 400
        if is_redirect:
            location = response.headers.get("Location", "another URL").partition("?")[0]
            detail = f"{url} redirects to {location}; use the server's final URL"
        if status == 413:
            return ApiError(status, {"detail": f"the request is too large for the proxy at {url}"})
        if self._confirmed or status in (408, 409, 429) or status >= 500:
            return ForeignResponse(status, {"detail": detail})
        kind = ApiError if is_redirect or status in (400, 401, 403, 407) else UnknownServer
        return kind(status, {"detail": detail})

    def _unreachable(self, endpoint: Endpoint, error: BaseException) -> Unreachable:
        self._endpoint = None
        cause = str(error) or type(error).__name__
        if isinstance(error, aiohttp.ClientResponseError):
            cause = f"{error.message} ({error.status})"
        message = f"cannot reach {endpoint.url}: {cause}"
        if not self._confirmed:
            if isinstance(error, aiohttp.ClientConnectorCertificateError):
                return Misconfigured(f"{message}; to trust a private CA, set SSL_CERT_FILE")
            if isinstance(error, aiohttp.ClientSSLError):
                return Misconfigured(f"{message}; check that the server uses HTTPS")
            if isinstance(error, aiohttp.ClientHttpProxyError) and error.status in (403, 407):
                return Misconfigured(f"{message}; check the proxy settings")
            if self._target.folder:
                message += "; start `standfast dev` or set STANDFAST_URL"
        unsent = isinstance(error, (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError))
        return NotConnected(message) if unsent else Unreachable(message)


async def _lines(response: aiohttp.ClientResponse) -> AsyncGenerator[bytearray, None]:
    buffer = bytearray()
    async for chunk in response.content.iter_any():
        buffer += chunk
        if b"\n" in chunk:
            *lines, buffer = buffer.split(b"\n")
            for line in filter(None, lines):
                yield line


async def _save(response: aiohttp.ClientResponse, target: Path) -> None:
    async def on_disk(operation: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return await asyncio.to_thread(operation, *arguments)
        except OSError as error:  # It would otherwise be retried as a network error.
            raise StandfastError(f"cannot write {target}: {error.strerror}") from error

    def append(chunk: bytes) -> None:
        with target.open("r+b") as file:  # Unlike "ab", this does not recreate a deleted file.
            file.seek(0, os.SEEK_END)
            file.write(chunk)

    await on_disk(target.write_bytes, b"")
    async for chunk in response.content.iter_any():
        await on_disk(append, chunk)


def _tls_context() -> ssl.SSLContext:
    context = ssl.create_default_context()
    if not (os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")):
        context.load_verify_locations(certifi.where())  # Some systems ship no root certificates.
    return context
