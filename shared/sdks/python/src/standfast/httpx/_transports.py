"""Routes a request by where it is made: in a task's own code, in a step, or elsewhere."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Iterator
from typing import Any

import httpx2

from .._agents.metering import is_metered
from .._agents.runs import check_model_options
from .._direct import refuse_lost_call
from .._functions.execution import Execution
from .._worker.handoffs import handoff, owner
from .._worker.state import current
from ..errors import StandfastError, UsageError
from ..types import StepOptions
from ._exchanges import AsyncExchange, Exchange
from ._requests import ProviderRequest, has_json
from ._steps import RequestStep

_CLIENT_DEFAULTS: dict[str, Any] = {
    "follow_redirects": True,
    "limits": httpx2.Limits(max_connections=1000, max_keepalive_connections=100),
}
"""As in the providers' own clients, which also replace the default timeout."""


def model_client(*, model_step: StepOptions | None = None, **options: Any) -> httpx2.Client:
    """Returns an `http_client` for `OpenAI` or `Anthropic`. `options` go to `httpx2.Client`."""
    client = httpx2.Client(**_CLIENT_DEFAULTS | options)
    _wrap(client, functools.partial(ModelTransport, model_step=model_step))
    return client


def async_model_client(
    *, model_step: StepOptions | None = None, **options: Any
) -> httpx2.AsyncClient:
    """Like `model_client`, for `AsyncOpenAI` or `AsyncAnthropic`."""
    client = httpx2.AsyncClient(**_CLIENT_DEFAULTS | options)
    _wrap(client, functools.partial(AsyncModelTransport, model_step=model_step))
    return client


def _wrap(client: Any, wrapper: Any) -> None:
    """With the `transport` argument, httpx would ignore `verify` and the environment's proxies."""
    client._transport = wrapper(client._transport)
    client._mounts = {pattern: it and wrapper(it) for pattern, it in client._mounts.items()}


class ModelTransport(httpx2.BaseTransport):
    """Meters the requests of a step. Those of a task become steps with `model_step` options."""

    def __init__(
        self,
        transport: httpx2.BaseTransport | None = None,
        *,
        model_step: StepOptions | None = None,
    ) -> None:
        check_model_options("`model_step`", model_step or {})
        self._inner, self._options = transport or httpx2.HTTPTransport(), model_step or {}

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        with _unwrapped(request):
            if _passes_through(request):
                return self._inner.handle_request(request)
            if _is_durable() or has_json(request):
                request.read()
            described = ProviderRequest(request)
            described.check_budget()
            if _is_durable():
                return RequestStep(described, self._options).run(self._inner)
            if not described.api:
                return self._inner.handle_request(request)
            exchange = Exchange(described, self._inner)
            return exchange.open().response(exchange)

    def close(self) -> None:
        self._inner.close()


class AsyncModelTransport(httpx2.AsyncBaseTransport):
    """Like `ModelTransport`, for `httpx2.AsyncClient`."""

    def __init__(
        self,
        transport: httpx2.AsyncBaseTransport | None = None,
        *,
        model_step: StepOptions | None = None,
    ) -> None:
        check_model_options("`model_step`", model_step or {})
        self._inner, self._options = transport or httpx2.AsyncHTTPTransport(), model_step or {}

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        with _unwrapped(request):
            if _passes_through(request):
                return await self._inner.handle_async_request(request)
            if _is_durable() or has_json(request):
                await request.aread()
            described = ProviderRequest(request)
            described.check_budget()
            if _is_durable():
                return await RequestStep(described, self._options).run_async(self._inner)
            if not described.api:
                return await self._inner.handle_async_request(request)
            exchange = AsyncExchange(described, self._inner)
            return (await exchange.open()).response(exchange)

    async def aclose(self) -> None:
        await self._inner.aclose()


def _is_durable() -> bool:
    return isinstance(current.get(), Execution)


def _passes_through(request: httpx2.Request) -> bool:
    if request.url.path.endswith(("/token", "/client_secrets")):  # Credentials are never stored.
        return True
    if current.get() is None and (found := handoff()):
        refuse_lost_call(f"{request.method} {request.url.path}")
        if not found.owner():
            raise UsageError(
                "a model call in a child process, or after its step has ended, cannot be metered; "
                "make it in the step itself, or use a client without `standfast.httpx`"
            )
    return owner() is None or is_metered()


@contextlib.contextmanager
def _unwrapped(request: httpx2.Request) -> Iterator[None]:
    """Anthropic's client retries any exception but its own, and reports a connection error."""
    try:
        yield
    except StandfastError as error:
        own = getattr(sys.modules.get("anthropic"), "AnthropicError", None)
        if own and "anthropic-version" in request.headers and not isinstance(error, own):
            kind: type = type(error)
            error.__class__ = _combined(kind, own)
        raise


@functools.cache
def _combined(*bases: Any) -> Any:
    return type(bases[0].__name__, bases, {"__module__": bases[0].__module__})
