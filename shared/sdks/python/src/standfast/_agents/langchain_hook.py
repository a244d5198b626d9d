"""Notices LangChain code that would bypass a task's steps or budget, even without the adapter."""

from __future__ import annotations

import contextlib
import functools
import logging
import re
import sys
from collections.abc import Callable
from contextvars import Context, ContextVar
from types import ModuleType
from typing import Any

from .._functions.approvals.objects import instance_attributes
from .._functions.execution import Execution
from .._worker.handoffs import owner
from .._worker.state import Returned
from ..errors import UsageError
from .imports import after_import

_ADAPTER = "standfast.langgraph._callbacks"
_EMBEDDING_METHODS = {"embed_query", "embed_documents", "aembed_query", "aembed_documents"}
_CREDENTIAL = re.compile(r"api_?(key|token)|credentials")

CLIENT_DEPTH_MAX = 5
"""How many attributes lead from an embedding model to its key or its HTTP transport."""

#: Set by the adapter. In a graph, it returns a function that takes the place of the method.
durable_embedding: Callable[[EmbeddingMethod], Any] | None = None
#: True while that function calls the method, which may call the others.
is_embedding = ContextVar("standfast.langchain.is_embedding", default=False)

log = logging.getLogger("standfast")


@functools.cache
def cover_langchain() -> None:
    after_import("langchain_core.tracers.context", _add_guard)  # Every run imports it.
    after_import("langchain_core.embeddings.embeddings", _watch_embeddings)


def fail_task(execution: Execution, error: Exception) -> None:
    """Takes effect even if the task's code catches the error and returns at once."""

    def fail() -> None:
        if execution.returned and not execution.is_frozen:
            execution.returned.error = execution.returned.error or error
        execution.finish(Returned(error=error))

    with contextlib.suppress(RuntimeError):  # The worker has stopped.
        execution.loop.call_soon_threadsafe(fail, context=Context())


def _budgeted_task() -> str | None:
    running = owner()
    attempt = running.attempt if isinstance(running, Execution) else running
    claim = getattr(attempt, "claim", {})
    has_budget = any(it == "usd" or it.endswith("tokens") for it in claim.get("limited", ()))
    return claim["task"] if has_budget else None


def warn_if_budgeted(name: str, remedy: str = "it is wrapped in `durable(…)`") -> None:
    if task := _budgeted_task():
        _warn(
            f"the budget of task {task} does not count {name}, unless it uses `standfast.httpx` "
            f"or {remedy}"
        )


@functools.lru_cache(maxsize=1024)
def _warn(message: str) -> None:
    log.warning("%s", message)


def _refuse_in_task(advice: str) -> None:
    if isinstance(execution := owner(), Execution):
        fail_task(execution, error := UsageError(advice))
        raise error


def _check_model(name: str) -> None:
    """Without a budget, it is like any other I/O in a task's code, which earlier releases allow."""
    remedy = (
        "install `standfast[langchain]` and wrap it in `standfast.langchain.durable(…)`, "
        "or run it in an @app.step"
    )
    if _budgeted_task():
        _refuse_in_task(f"a {name} would bypass the task's budget and steps; {remedy}")
        warn_if_budgeted(name)
    elif isinstance(owner(), Execution):
        _warn(f"each replay calls a {name} in a task's own code again; {remedy}")


def _add_guard(hooks: ModuleType) -> None:
    from langchain_core.callbacks import BaseCallbackHandler  # An optional dependency.

    class Guard(BaseCallbackHandler):
        """The adapter has more exact guards, which take over once it is imported."""

        run_inline = raise_error = True

        def on_llm_start(self, serialized: Any, prompts: Any, **fields: Any) -> None:
            if _ADAPTER not in sys.modules:
                _check_model((serialized or {}).get("name", "model"))

        def on_chat_model_start(self, serialized: Any, messages: Any, **fields: Any) -> None:
            self.on_llm_start(serialized, messages)

    guard = Guard()
    hooks.register_configure_hook(ContextVar("standfast.langchain", default=guard), True)


def _watch_embeddings(module: ModuleType) -> None:
    """Embeddings have no callbacks and report no usage."""
    base: Any = module.Embeddings

    def attribute(self: Any, name: str) -> Any:
        found = super(base, self).__getattribute__(name)
        if name not in _EMBEDDING_METHODS or owner() is None or is_embedding.get():
            return found
        if getattr(type(self), name) is getattr(base, name):
            return found  # A default async method calls the synchronous one.
        method = EmbeddingMethod(self, name, found)
        durable = method.is_hosted and durable_embedding and durable_embedding(method)
        return durable or (method.guarded() if _budgeted_task() else found)

    base.__getattribute__ = attribute


class EmbeddingMethod:
    def __init__(self, model: Any, name: str, function: Any) -> None:
        self.model, self.name, self.function = model, name, function
        self.is_sync = not name.startswith("a")
        #: A model without credentials is probably local, and so free.
        self.is_hosted = self.has_metered_client = False
        holders, transport = [model], "ModelTransport" if self.is_sync else "AsyncModelTransport"
        for _ in range(CLIENT_DEPTH_MAX):
            members = [it for holder in holders for it in [*instance_attributes(holder).items()]]
            holders = [it for key, it in members if key.endswith(("client", "transport"))]
            self.is_hosted |= any(_CREDENTIAL.search(key) for key, _ in members)
            self.has_metered_client |= any(type(it).__name__ == transport for it in holders)

    def guarded(self) -> Any:
        """Checks the budget at the call, because a task may pass the method to a step."""

        def embed(*args: Any, **kwargs: Any) -> Any:
            self._check()
            return self.function(*args, **kwargs)

        async def aembed(*args: Any, **kwargs: Any) -> Any:
            return await embed(*args, **kwargs)

        return functools.update_wrapper(embed if self.is_sync else aembed, self.function)

    def _check(self) -> None:
        name = type(self.model).__name__
        if self.has_metered_client or not _budgeted_task():
            return
        if self.is_hosted:
            _refuse_in_task(
                f"{name} would bypass the task's budget; call it in a node or tool of a durable "
                'graph or in an @app.step(cost={"usd": …}), or give it a client from '
                "`standfast.httpx`"
            )
        warn_if_budgeted(name, "its step declares or records the cost")
