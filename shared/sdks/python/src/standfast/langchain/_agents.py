"""Builds agents whose innermost middleware makes each model call and tool call a step."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

import langchain.agents
import langchain.chat_models
from langchain.agents.middleware import (
    AgentMiddleware,
    HumanInTheLoopMiddleware,
    ModelFallbackMiddleware,
    ModelRetryMiddleware,
)
from langchain_core.language_models import BaseChatModel
from langchain_core.runnables import Runnable
from langgraph.graph.state import CompiledStateGraph

from .._worker.state import setting
from ..definitions import Step, Task
from ..langgraph._builders import durable, take_settings
from ..langgraph._graphs import is_agent
from ..langgraph._internals import require
from ..langgraph._models import durable_models, has_fallback
from ..langgraph._reviews import note_proposals
from ..langgraph._tools import durable_tool


def create_agent(
    model: str | BaseChatModel,
    tools: Sequence[Any] | None = None,
    *,
    middleware: Sequence[AgentMiddleware[Any, Any, Any]] = (),
    **kwargs: Any,
) -> CompiledStateGraph[Any, Any, Any, Any]:
    """LangChain's `create_agent`, whose model calls and tool calls in a task are steps.

    It also takes `model_step`, `tool_steps`, `interrupts`, `editable`, `to_prompt` and `auxiliary`.
    """
    settings = take_settings(kwargs)
    if any(isinstance(tool, (Step, Task)) for tool in tools or ()):
        raise TypeError("a tool is a step already; pass a plain function, and use `tool_steps`")
    for layer in middleware:  # Such as the model that writes summaries.
        own = {k: durable_models(v) for k, v in vars(layer).items() if isinstance(v, Runnable)}
        vars(layer).update(own)
    model = init_chat_model(model) if isinstance(model, str) else durable_models(model)
    layers = [*middleware, Durability(middleware)]
    agent = langchain.agents.create_agent(model, tools, middleware=layers, **kwargs)
    guards = [it for it in middleware if type(it).before_agent is not AgentMiddleware.before_agent]
    hooks = [f"{it.name}.before_agent" for it in guards]
    require(is_agent(agent) and agent.nodes.keys() >= {*hooks}, "the nodes of `create_agent`")
    return durable(agent, **settings)


def init_chat_model(model: str, **kwargs: Any) -> BaseChatModel:
    """LangChain's `init_chat_model`, whose calls in a task are steps."""
    created: BaseChatModel = langchain.chat_models.init_chat_model(model, **kwargs)
    return durable(created)


class Durability(AgentMiddleware[Any, Any, Any]):
    """Covers the models and tools that other middleware chooses during a run."""

    def __init__(self, others: Sequence[object]) -> None:
        handlers = ModelFallbackMiddleware, ModelRetryMiddleware
        self._has_fallback = any(isinstance(layer, handlers) for layer in others)
        self._has_reviews = any(isinstance(it, HumanInTheLoopMiddleware) for it in others)

    def wrap_model_call(self, request: Any, handler: Any) -> Any:
        with self._model(request) as own:
            return self._note(request, handler(own), is_sync=True)

    async def awrap_model_call(self, request: Any, handler: Any) -> Any:
        with self._model(request) as own:
            return self._note(request, await handler(own), is_sync=False)

    def wrap_tool_call(self, request: Any, handler: Any) -> Any:
        return handler(request.override(tool=request.tool and durable_tool(request.tool)))

    async def awrap_tool_call(self, request: Any, handler: Any) -> Any:
        return await self.wrap_tool_call(request, handler)

    def _note(self, request: Any, response: Any, *, is_sync: bool) -> Any:
        if self._has_reviews:
            note_proposals(request, response.result, is_sync=is_sync)
        return response

    @contextlib.contextmanager
    def _model(self, request: Any) -> Iterator[Any]:
        with setting(has_fallback, self._has_fallback):
            yield request.override(model=durable_models(request.model))
