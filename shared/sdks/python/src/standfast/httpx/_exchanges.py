"""Sends one request inside a step. Its reservation lasts until the response has been read."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Generator
from typing import Any

import httpx2

from .._agents.metering import metering, metering_sync
from ._replies import Reply
from ._requests import ProviderRequest


class Exchange(httpx2.SyncByteStream):
    """`open` waits for the headers of a stream, and for the whole of any other response."""

    def __init__(self, request: ProviderRequest, transport: httpx2.BaseTransport) -> None:
        self._items = _relay(request, transport)

    def open(self) -> Reply:
        reply: Reply = next(self._items)
        return reply

    def __iter__(self) -> Generator[bytes, None, None]:
        return self._items

    def close(self) -> None:
        self._items.close()


class AsyncExchange(httpx2.AsyncByteStream):
    def __init__(self, request: ProviderRequest, transport: httpx2.AsyncBaseTransport) -> None:
        self._items = _relay_async(request, transport)
        self._response: httpx2.Response | None = None

    async def open(self) -> Reply:
        reply: Reply = await anext(self._items)
        self._response = reply._http
        return reply

    async def __aiter__(self) -> AsyncGenerator[bytes, None]:
        async for data in self._items:
            yield data

    async def aclose(self) -> None:
        if self._response and getattr(self._items, "ag_running", False):
            await self._response.aclose()  # Interrupts the task that is reading it.
        else:
            await self._items.aclose()


def _meter(meter: Any, request: ProviderRequest) -> Any:
    if not request.api:
        return contextlib.nullcontext()
    return meter([request.model], request.input_tokens, request.own_limit)


def _relay(request: ProviderRequest, transport: httpx2.BaseTransport) -> Generator[Any, None, None]:
    """Yields the `Reply`, and then its bytes."""
    with _meter(metering_sync, request) as call:
        response = transport.handle_request(request.outgoing(call and call.added_limit))
        with contextlib.closing(response):
            reply = Reply(request, response, call)
            if reply.is_stream:
                yield reply
            yield from filter(None, map(reply.feed, response.iter_bytes()))
            reply.finish()
    if not reply.is_stream:
        yield reply
    yield bytes(reply.withheld)


async def _relay_async(
    request: ProviderRequest, transport: httpx2.AsyncBaseTransport
) -> AsyncGenerator[Any, None]:
    async with _meter(metering, request) as call:
        response = await transport.handle_async_request(request.outgoing(call and call.added_limit))
        async with contextlib.aclosing(response):
            reply = Reply(request, response, call)
            if reply.is_stream:
                yield reply
            async for data in response.aiter_bytes():
                if ready := reply.feed(data):
                    yield ready
            reply.finish()
    if not reply.is_stream:
        yield reply
    yield bytes(reply.withheld)
