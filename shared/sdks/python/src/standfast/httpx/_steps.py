"""Makes a request of a task's own code a step."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import functools
import hashlib
import weakref
from collections.abc import Callable, Mapping
from typing import Any

import httpx2

from .._agents.failures import classified
from .._agents.metering import has_budget, upper_estimate
from .._agents.runs import FRAMEWORK, MODEL, MODEL_ATTEMPTS, PROMPT_BYTES_MAX, _estimated
from .._agents.tokens import Parts, most_tokens
from .._codec import clip, encode
from .._functions.calls import Call
from .._functions.context import execution_for, make
from .._functions.execution import Execution
from .._functions.handlers import InlineHandler
from .._functions.steps import step_fields
from ..ambient import current_attempt
from ..errors import AttemptEnded, StepFailed, UsageError
from ..types import Json
from ._exchanges import AsyncExchange, Exchange
from ._records import load, load_failure, store
from ._requests import ProviderRequest

_STORED_HISTORY = ("previous_response_id", "conversation", "thread")

# The latest request to each model, and its input tokens.
_counted: weakref.WeakKeyDictionary[Execution, dict[str, tuple[Parts, int]]] = (
    weakref.WeakKeyDictionary()
)


class RequestStep:
    """The request is not stored, because it repeats the results of earlier steps.

    Its conversation identifies it, so a deployment can change models, instructions and tools.
    """

    def __init__(self, request: ProviderRequest, options: Mapping[str, Any]) -> None:
        self._request, self._options = request, options
        self._counted = _counted.setdefault(execution_for(MODEL), {})
        self._parts = request.parts() if request.api and has_budget() else None

    def run(self, transport: httpx2.BaseTransport) -> httpx2.Response:
        if asyncio._get_running_loop():
            raise UsageError(
                "a synchronous model client cannot be used in a task's async code; use the async "
                "client with `async_model_client()`, or move the call to an @app.step"
            )

        def send(_: str) -> Json:
            attempt, body = current_attempt(), bytearray()
            with classified(), contextlib.closing(Exchange(self._request, transport)) as exchange:
                reply = exchange.open()
                for data in exchange:
                    body += data
                    if attempt.cancelled:
                        raise AttemptEnded("the attempt was cancelled")
            return store(reply, bytes(body))

        try:
            return self._response(make(self._call(send)))
        except StepFailed as failure:
            return load_failure(failure, self._request.http)
        except concurrent.futures.CancelledError:
            raise asyncio.CancelledError from None  # A client may retry an `Exception`.

    async def run_async(self, transport: httpx2.AsyncBaseTransport) -> httpx2.Response:
        async def send(_: str) -> Json:
            with classified():
                async with contextlib.aclosing(AsyncExchange(self._request, transport)) as exchange:
                    reply = await exchange.open()
                    body = b"".join([data async for data in exchange])
            return store(reply, body)

        try:
            return self._response(await make(self._call(send)))
        except StepFailed as failure:
            return load_failure(failure, self._request.http)

    def _call(self, send: Callable[[str], Any]) -> Call:
        request, http = self._request, self._request.http
        identity: Any
        if request.api:
            name = uses = MODEL
            shown = {
                "model": request.model.name,
                "prompt": clip(request.prompt(), PROMPT_BYTES_MAX),
            }
            history = [request.body.get(it) for it in _STORED_HISTORY]
            # A stored response fits only a request for the same format.
            form = [request.path.rpartition("/")[2], bool(request.body.get("stream"))]
            identity = encode([form, history, request.conversation()], "request", lossy=True)
        else:
            name, uses = "request", FRAMEWORK
            identity = shown = {"method": http.method, "path": request.path}
        step = {"uses": uses, "args": shown, **_estimated(self._fields())}
        call = Call(name, f"inline:{uses}", identity, step, lambda output: output, "inline")
        # A replay tells calls with one identity apart by the values that their closures capture.
        call.closure = InlineHandler(functools.partial(send, _digest(http)), uses)
        call.is_interruptible = self._options.get("interruptible", bool(request.api))
        call.is_model_call = bool(request.api)
        return call

    def _fields(self) -> Json:
        request, fields = self._request, step_fields({"retry": MODEL_ATTEMPTS, **self._options})
        if not request.api:
            fields.pop("cost", None)
        elif self._parts is not None:
            earlier = self._counted.get(request.model.name)
            if earlier and any(map(request.body.get, _STORED_HISTORY)):
                request.tokens = most_tokens(self._parts) + earlier[1]
            else:
                request.tokens = most_tokens(self._parts, earlier)
            estimate = upper_estimate([request.model], request.tokens, request.own_limit)
            fields.setdefault("cost", {"estimate": {k: float(v) for k, v in estimate.items()}})
        return fields

    def _response(self, stored: Json) -> httpx2.Response:
        response, api = load(stored), self._request.api
        if api and self._parts and (tokens := api.units(stored["response"]).get("input_tokens")):
            self._counted[self._request.model.name] = self._parts, tokens
        return response


def _digest(request: httpx2.Request) -> str:
    """Leaves out the random boundary of a multipart body."""
    boundary = request.headers.get("content-type", "").partition("boundary=")[2].encode()
    content = request.content.replace(boundary, b"")
    return hashlib.sha256(request.url.raw_path + content).hexdigest()
