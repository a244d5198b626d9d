"""Runs a graph's requests to a hosted embedding model as metered steps."""

from __future__ import annotations

import base64
import contextlib
import struct
from collections.abc import Callable
from contextvars import copy_context
from dataclasses import dataclass
from typing import Any

from .._agents.failures import classified
from .._agents.langchain_hook import EmbeddingMethod, is_embedding
from .._agents.metering import metering, metering_sync
from .._agents.prices import ModelName
from .._agents.runs import MODEL, MODEL_ATTEMPTS, inline
from .._functions.steps import step_fields
from .._worker.handoffs import owner
from .._worker.state import current, setting
from ..errors import CallError
from ..types import Json
from ._events import is_restoring
from ._journal import Journal, original_error
from ._scopes import active, can_call, drive, finished, in_thread, on_task


def durable_embedding(method: EmbeddingMethod) -> Callable[..., Any] | None:
    if not active.get():
        return None
    context = copy_context()

    async def aembed(*args: Any, **kwargs: Any) -> Any:
        return await _Request(method, args, kwargs).vectors()

    def embed(*args: Any, **kwargs: Any) -> Any:
        # `InMemoryStore` passes the method to a thread without a context.
        is_lost = current.get() is None and owner() is not None
        return (context.copy() if is_lost else copy_context()).run(drive, aembed(*args, **kwargs))

    return embed if method.is_sync else aembed


@dataclass
class _Request:
    method: EmbeddingMethod
    args: Any
    kwargs: Json

    def __post_init__(self) -> None:
        self.args, self.kwargs, self._texts = self.method.read(self.args, self.kwargs)
        self._is_query = self.method.name.endswith("query")
        self._name, self._provider = self.method.identity()

    async def vectors(self) -> Any:
        if not active.get():  # The application has kept the method.
            result = self.method.guarded()(*self.args, **self.kwargs)
            return await finished(result, self.method.is_sync)
        if is_restoring.get() or not can_call():
            return await self._send()
        stored = map(base64.b64decode, await on_task(self._step, self.method.is_sync))
        vectors = [list(struct.unpack(f"<{len(it) // 8}d", it)) for it in stored]
        return vectors[0] if self._is_query else vectors

    async def _step(self) -> Any:
        slot = await Journal.current().slot("embedding", request=repr(self._texts))
        fields = step_fields({"retry": MODEL_ATTEMPTS, "raise_on_failure": True})
        call = inline(MODEL, [slot.id, self._texts], {"model": self._name}, fields)
        call.is_interruptible = call.is_model_call = True
        try:
            return await slot.step(call, self._attempt)
        except CallError as failure:
            error = original_error(failure)
        raise error

    async def _attempt(self, _: Any) -> list[str]:
        with classified():
            work = self._send()
            result = await (in_thread(lambda: drive(work)) if self.method.is_sync else work)
        vectors = [result] if self._is_query else result
        return [base64.b64encode(struct.pack(f"<{len(it)}d", *it)).decode() for it in vectors]

    async def _send(self) -> Any:
        if self.method.has_metered_client:
            return await self._original()
        # LangChain reports no usage, but a token has at least one byte.
        tokens = sum(len(it.encode(errors="replace")) for it in self._texts)
        terms = [ModelName(self._name, self._provider)], lambda: tokens, 1
        async with contextlib.AsyncExitStack() as stack:
            if self.method.is_sync:
                call = stack.enter_context(metering_sync(*terms))
            else:
                call = await stack.enter_async_context(metering(*terms))
            result = await self._original()
            call.record(input_tokens=tokens, output_tokens=0)
            return result

    async def _original(self) -> Any:
        with setting(is_embedding, True):
            result = self.method.function(*self.args, **self.kwargs)
            return await finished(result, self.method.is_sync)
