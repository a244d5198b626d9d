"""Notices LangChain code that would bypass a task's steps or budget, even without the adapter."""

from __future__ import annotations

import contextlib
import functools
import logging
import sys
from contextvars import Context, ContextVar
from types import ModuleType
from typing import Any

from .._functions.execution import Execution
from .._worker.handoffs import owner
from .._worker.state import Returned
from ..errors import UsageError
from .imports import after_import

_ADAPTER = "standfast.langgraph._callbacks"
_EMBEDDING_METHODS = {"embed_query", "embed_documents", "aembed_query", "aembed_documents"}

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


def warn_if_budgeted(name: str, remedy: str = "it is wrapped in `durable(…)`") -> None:
    running = owner()
    attempt = running.attempt if isinstance(running, Execution) else running
    claim = getattr(attempt, "claim", {})
    if any(meter == "usd" or meter.endswith("tokens") for meter in claim.get("limited", ())):
        _warn(claim["task"], name, remedy)


@functools.lru_cache(maxsize=1024)
def _warn(task: str, name: str, remedy: str) -> None:
    message = "the budget of task %s does not count %s, unless it uses `standfast.httpx` or %s"
    log.warning(message, task, name, remedy)


def _refuse_in_task(subject: str, remedy: str) -> None:
    if isinstance(execution := owner(), Execution):
        error = UsageError(
            f"{subject} would bypass the task's budget and steps; install `standfast[langchain]` "
            f"and {remedy}, or run it in an @app.step"
        )
        fail_task(execution, error)
        raise error


def _add_guard(hooks: ModuleType) -> None:
    from langchain_core.callbacks import BaseCallbackHandler  # An optional dependency.

    class Guard(BaseCallbackHandler):
        """The adapter has more exact guards, which take over once it is imported."""

        run_inline = raise_error = True

        def on_llm_start(self, serialized: Any, prompts: Any, **fields: Any) -> None:
            if _ADAPTER not in sys.modules:
                name = (serialized or {}).get("name", "model")
                _refuse_in_task(f"a {name}", "wrap it in `standfast.langchain.durable(…)`")
                warn_if_budgeted(name)

        def on_chat_model_start(self, serialized: Any, messages: Any, **fields: Any) -> None:
            self.on_llm_start(serialized, messages)

    guard = Guard()
    hooks.register_configure_hook(ContextVar("standfast.langchain", default=guard), True)


def _watch_embeddings(module: ModuleType) -> None:
    """Embeddings have no callbacks and report no usage. Local ones are free, so this only warns."""
    base: Any = module.Embeddings

    def attribute(self: Any, name: str) -> Any:
        if name in _EMBEDDING_METHODS:
            warn_if_budgeted(type(self).__name__, "its step records the cost")
        return super(base, self).__getattribute__(name)

    base.__getattribute__ = attribute
