"""Sees every LangChain run in a task, to stop those that would bypass its steps."""

from __future__ import annotations

import functools
from contextvars import ContextVar
from typing import Any

from langchain_core.callbacks import BaseCallbackHandler, BaseCallbackManager
from langchain_core.tracers.context import register_configure_hook

from .._agents.langchain_hook import meter_chat
from .._functions.execution import Execution
from .._worker.handoffs import owner
from ..errors import CodecError
from ..types import Json
from ._restarts import is_durable_node
from ._runs import GraphRun, recordings, tool_steps
from ._scopes import active, can_call, refuse
from ._values import pack

#: The names of the functions with the adapter's `@task`.
task_names: set[str] = set()

#: The callback arguments of the model call that has just begun.
model_start: ContextVar[Json | None] = ContextVar("standfast.langgraph.model", default=None)


def note(kind: str, value: Any) -> None:
    """Stores an event with the code that caused it, because a replay skips that code."""
    if found := list(recordings(in_this_graph=kind != "store")):
        try:
            event = {kind: pack(value)}
        except CodecError as error:
            refuse(f"{found[0].owner} wrote a value that cannot be stored: {error}")
        for recording in found:
            recording.events.append(event)


class _Handler(BaseCallbackHandler):
    run_inline = raise_error = True


class Covered(_Handler):
    """Marks a model or tool as durable. LangChain adds no guard beside it."""

    def on_chat_model_start(self, serialized: Any, messages: Any, **fields: Any) -> None:
        model_start.set(fields)


class _Guard(_Handler):
    def on_chat_model_start(self, serialized: Any, messages: Any, **fields: Any) -> None:
        name = (serialized or {}).get("name", "model")
        if active.get() or isinstance(owner(), Execution):
            refuse(
                f"a {name} would bypass the task's budget and steps; create it as "
                f"`durable({name}(…))`, with `durable` from `standfast.langgraph`"
            )
        meter_chat(name, fields)

    def on_llm_start(self, serialized: Any, prompts: Any, **fields: Any) -> None:
        if active.get() or isinstance(owner(), Execution):
            refuse("a text completion model cannot be metered; use a chat model")
        meter_chat((serialized or {}).get("name", "model"), fields)

    def on_tool_start(self, serialized: Any, input_str: str, **fields: Any) -> None:
        name, scope = serialized["name"], active.get()
        has_options = (fields.get("metadata") or {}).get("standfast") or tool_steps().get(name)
        if (scope and has_options) or (can_call() and not any(recordings(in_this_graph=True))):
            refuse(f"tool {name} would not run as a step; call `durable({name})` instead")


class _GraphGuard(BaseCallbackHandler):
    """Nodes only get the handlers that they inherit."""

    run_inline = raise_error = True

    @property
    def ignore_llm(self) -> bool:
        return True

    @property
    def ignore_chat_model(self) -> bool:
        return True

    def on_chain_start(self, serialized: Any, inputs: Any, **fields: Any) -> None:
        metadata, scope = fields.get("metadata") or {}, active.get()
        node, path = metadata.get("langgraph_node"), metadata.get("langgraph_path", ())
        if node and not (scope or can_call()) and isinstance(owner(), Execution):
            refuse("a graph was called from a thread without a context; use `graph.batch(…)`")
        if not can_call() or node is None or fields.get("name") != node:
            return
        if any(isinstance(part, tuple) for part in path):
            if node not in task_names:
                refuse(f"a replay would repeat {node}; import `task` from `standfast.langgraph`")
        elif isinstance(scope, GraphRun):
            scope.is_guarded |= bool(path)
        elif not is_durable_node(metadata):
            refuse(
                f"the graph with node `{node}` is not durable; import `StateGraph` from "
                "`standfast.langgraph` or `create_agent` from `standfast.langchain`, or wrap the "
                "graph in `durable(…)`"
            )

    def on_custom_event(self, name: str, data: Any, **fields: Any) -> None:
        note("event", [name, data])


def covered(original: Any, mixin: type) -> Any:
    """Copies a model or tool as an instance of a subclass, so that its type still matches."""
    callbacks = original.callbacks
    if isinstance(callbacks, BaseCallbackManager):
        callbacks = callbacks.handlers
    copy = original.model_copy(update={"callbacks": [*(callbacks or ()), Covered()]})
    object.__setattr__(copy, "__class__", subclass(mixin, original.__class__))
    return copy


@functools.cache
def subclass(mixin: Any, base: Any) -> Any:
    members: Json = getattr(mixin, "_members_for", lambda _: {})(base)
    return type(base)(base.__name__, (mixin, base), {"__module__": base.__module__, **members})


def _install(handler: Any, kind: type[BaseCallbackHandler], *, inheritable: bool) -> None:
    everywhere = ContextVar("standfast.langgraph.guard", default=handler)
    register_configure_hook(everywhere, inheritable, kind)


_install(_Guard(), _Handler, inheritable=False)
_install(_GraphGuard(), _GraphGuard, inheritable=True)
