"""Notices LangChain code that would bypass a task's steps or budget, even without the adapter."""

from __future__ import annotations

import contextlib
import functools
import re
import sys
import weakref
from collections.abc import Callable, Iterator
from contextvars import Context, ContextVar
from types import ModuleType
from typing import TYPE_CHECKING, Any

from .._extras import install_command
from .._functions.execution import Execution
from .._functions.random_hooks import in_task, uuid7
from .._functions.redirects import redirect
from .._functions.versions import Since
from .._own_data.objects import instance_attributes
from .._worker.handoffs import owner
from .._worker.state import Returned
from ..errors import UsageError
from .imports import after_import

if TYPE_CHECKING:
    from .langchain_steps import StepUsage

_ADAPTER = "standfast.langgraph._callbacks"
_EMBEDDING_METHODS = {"embed_query", "embed_documents", "aembed_query", "aembed_documents"}
_CREDENTIAL = re.compile(r"api_?(key|token)|credentials")

CLIENT_DEPTH_MAX = 5
"""How many attributes lead from an embedding model to its key or its HTTP transport."""

#: Set by the adapter. In a graph, it returns a function that takes the place of the method.
durable_embedding: Callable[[EmbeddingMethod], Any] | None = None
#: True while that function calls the method, which may call the others.
is_embedding = ContextVar("standfast.langchain.is_embedding", default=False)

#: The unfinished calls to plain chat models in steps, by run ID.
_chats: weakref.WeakValueDictionary[Any, StepUsage] = weakref.WeakValueDictionary()


@functools.cache
def cover_langchain() -> None:
    after_import("langchain_core.tracers.context", _add_guard)  # Every run imports it.
    after_import("langchain_core.embeddings.embeddings", _watch_embeddings)
    after_import("langchain_core.utils.uuid", _cover_uuid7)


def _cover_uuid7(module: ModuleType) -> None:
    """LangChain's guides name threads with this function, whose generator is native code."""
    make = functools.partial(uuid7, kind="langchain uuid7")  # Run IDs must not shift `uuid.uuid7`.
    redirect(module.uuid7, functools.partial(in_task, make))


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


def _refuse_in_task(advice: str) -> None:
    if isinstance(execution := owner(), Execution):
        fail_task(execution, error := UsageError(advice))
        raise error


def _step_usage(name: str) -> StepUsage | None:
    if not _budgeted_task() or isinstance(owner(), Execution):
        return None
    try:
        from .langchain_steps import StepUsage  # Prices are an optional dependency.
    except ImportError as error:
        raise UsageError(
            f"the task's budget cannot count {name}; run `{install_command('usage')}`"
        ) from error
    return StepUsage.current()


def meter_chat(name: str, fields: dict[str, Any]) -> None:
    """Takes the arguments of the callback that precedes a plain model's call in a step."""
    if (usage := _step_usage(name)) is not None:
        usage.start_chat(name, fields)
        _chats[fields["run_id"]] = usage


def _check_model(name: str, fields: dict[str, Any]) -> None:
    remedy = (
        "install `langchain` and `genai-prices`, and wrap it in "
        "`standfast.langchain.durable(…)`, or run it in an @app.step"
    )
    if _budgeted_task():
        _refuse_in_task(f"a {name} would bypass the task's budget and steps; {remedy}")
        meter_chat(name, fields)
    elif getattr(owner(), "runtime", 0) >= Since.MODEL_CALLBACKS:
        _refuse_in_task(f"each replay would call a {name} in a task's own code again; {remedy}")


def _add_guard(hooks: ModuleType) -> None:
    from langchain_core.callbacks import BaseCallbackHandler  # An optional dependency.

    class Guard(BaseCallbackHandler):
        """The adapter has more exact guards, which take over once it is imported."""

        run_inline = raise_error = True

        def on_llm_start(self, serialized: Any, prompts: Any, **fields: Any) -> None:
            if _ADAPTER not in sys.modules:
                _check_model((serialized or {}).get("name", "model"), fields)

        def on_chat_model_start(self, serialized: Any, messages: Any, **fields: Any) -> None:
            self.on_llm_start(serialized, messages, **fields)

        def on_llm_end(self, response: Any, **fields: Any) -> None:
            if (usage := _chats.pop(fields["run_id"], None)) is not None:
                usage.end_chat(fields["run_id"], response)

        def on_llm_error(self, error: BaseException, **fields: Any) -> None:
            self.on_llm_end(fields.pop("response", None), **fields)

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

    def identity(self) -> tuple[str, str]:
        """Returns the names of the model and its provider."""
        names = (getattr(self.model, it, None) for it in ("model", "model_name", "model_id"))
        name = next((it for it in names if isinstance(it, str)), type(self.model).__name__)
        package = type(self.model).__module__.partition(".")[0].removeprefix("langchain_")
        return name, package.partition("_")[0]

    def read(self, args: Any, kwargs: Any) -> tuple[Any, Any, list[str]]:
        """Returns a call's arguments, with lists in place of iterators, and its texts."""
        args = [list(it) if isinstance(it, Iterator) else it for it in args]
        kwargs = {k: list(v) if isinstance(v, Iterator) else v for k, v in kwargs.items()}
        named = (it for key, it in kwargs.items() if key in ("text", "texts"))
        given = (*args, *named, *kwargs.values(), ())[0]
        return args, kwargs, [*map(str, [given] if self.name.endswith("query") else given)]

    def guarded(self) -> Any:
        """Checks the budget at the call, because a task may pass the method to a step."""

        def embed(*args: Any, **kwargs: Any) -> Any:
            with self._metering(args, kwargs) as (given, named):
                return self.function(*given, **named)

        async def aembed(*args: Any, **kwargs: Any) -> Any:
            with self._metering(args, kwargs) as (given, named):
                return await self.function(*given, **named)

        return functools.update_wrapper(embed if self.is_sync else aembed, self.function)

    @contextlib.contextmanager
    def _metering(self, args: Any, kwargs: Any) -> Iterator[tuple[Any, Any]]:
        with contextlib.ExitStack() as stack:
            if (usage := self._usage()) is not None:
                args, kwargs, texts = self.read(args, kwargs)
                stack.enter_context(usage.embedding(self, texts))
                stack.callback(is_embedding.reset, is_embedding.set(True))
            yield args, kwargs

    def _usage(self) -> StepUsage | None:
        name = type(self.model).__name__
        if self.has_metered_client or not _budgeted_task():
            return None
        if not self.is_hosted:
            return None
        _refuse_in_task(
            f"{name} would bypass the task's budget; call it in an @app.step, or in a node or tool "
            "of a durable graph, or give it a client from `standfast.httpx`"
        )
        return _step_usage(name)
