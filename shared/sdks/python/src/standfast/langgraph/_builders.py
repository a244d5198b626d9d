"""Makes graphs, models and tools durable."""

from __future__ import annotations

import copy
import dataclasses
import functools
import inspect
from collections.abc import Callable
from typing import Any, TypeVar, cast

import langgraph.func
import langgraph.graph
import langgraph.prebuilt
from langchain_core.language_models import BaseChatModel
from langchain_core.tools import BaseTool
from langgraph.config import get_config
from langgraph.graph.state import CompiledStateGraph
from langgraph.prebuilt import ToolNode
from langgraph.pregel import Pregel
from langgraph.runtime import Runtime
from langgraph.typing import ContextT, InputT, OutputT, StateT

from .._agents import langchain_hook
from .._agents.covers import Copy
from .._agents.runs import check_model_options
from ..types import Json
from ._callbacks import subclass, task_names
from ._clocks import start_branch
from ._covers import copied, is_config
from ._embeddings import durable_embedding
from ._events import watching
from ._graphs import DurableGraph, is_agent
from ._internals import check_internals
from ._messages import message_keys
from ._models import durable_models
from ._nodes import Node, Role, unit_of
from ._restarts import starting
from ._runs import Settings, check_options, recordings
from ._scopes import can_call, drive, finished, refuse
from ._subgraphs import register
from ._tools import durable_tool, refuse_lost_options
from ._values import digests, value_digest

T = TypeVar("T")

langchain_hook.durable_embedding = durable_embedding


def durable(target: T, /, **options: Any) -> T:
    """Returns a copy of a chat model, tool or compiled graph whose calls in a task are steps.

    A model or tool takes step options. A graph takes the options of `StateGraph.compile`.
    """
    check_internals()
    if isinstance(target, Pregel):
        return cast(T, _durable_graph(target, options))
    if isinstance(target, BaseTool):
        return cast(T, durable_tool(target, options))
    check_model_options("a model", options)
    converted: T = durable_models(target, options)
    if converted is target and not isinstance(target, BaseChatModel):
        kind = type(target).__name__
        raise TypeError(f"`durable` takes a chat model, a tool or a compiled graph, not a {kind}")
    return converted


def take_settings(arguments: Json) -> Json:
    names = [field.name for field in dataclasses.fields(Settings)]
    return {name: arguments.pop(name) for name in names if name in arguments}


class StateGraph(langgraph.graph.StateGraph[StateT, ContextT, InputT, OutputT]):
    """LangGraph's `StateGraph`. In a task, its nodes are steps."""

    def compile(
        self, *args: Any, **kwargs: Any
    ) -> CompiledStateGraph[StateT, ContextT, InputT, OutputT]:
        """Also takes `model_step`, `tool_steps`, `interrupts` and `editable`."""
        settings = take_settings(kwargs)
        return durable(super().compile(*args, **kwargs), **settings)


def create_react_agent(model: Any, tools: Any, **kwargs: Any) -> Any:
    """LangGraph's `create_react_agent`. It also takes the options of `StateGraph.compile`."""
    if isinstance(model, str):
        from langchain.chat_models import init_chat_model  # An optional dependency.

        model = init_chat_model(model)
    settings = take_settings(kwargs)
    agent = langgraph.prebuilt.create_react_agent(durable_models(model), tools, **kwargs)
    return durable(agent, **settings)


class entrypoint(langgraph.func.entrypoint[ContextT]):
    """LangGraph's `entrypoint`. It also takes the options of `StateGraph.compile`."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._settings = take_settings(kwargs)
        super().__init__(*args, **kwargs)

    def __call__(self, func: Callable[..., Any]) -> Any:
        return durable(super().__call__(func), **self._settings)


def task(function: Any = None, /, *, step: Json | None = None, **kwargs: Any) -> Any:
    """LangGraph's `task`. In a Standfast task, it is a step with the options in `step`."""
    if function is None:
        return functools.partial(task, step=step, **kwargs)
    name, options = kwargs.get("name") or function.__name__, step or {}
    is_sync = not inspect.iscoroutinefunction(function)
    check_options(f"task {name}", options)
    task_names.add(name)
    source = function if can_call() else None

    async def run(*args: Any, **named: Any) -> Any:
        if not can_call():
            refuse_lost_options(f"task {name}", options)
            return await finished(function(*args, **named), is_sync)
        if kwargs.get("timeout"):
            refuse(f'a replay cannot repeat the timeout of {name}; use `step={{"timeout": …}}`')
        for recording in recordings():
            recording.has_subgraph = True
        bound = inspect.signature(function).bind(*args, **named)
        injected = {k: v for k, v in bound.arguments.items() if _is_injected(k, v)}
        given = {k: v for k, v in bound.arguments.items() if k not in injected}

        def call(arguments: Any, own: Copy | None) -> Any:
            bound.arguments = arguments | {k: copied(v, own) for k, v in injected.items()}
            return function(*bound.args, **bound.kwargs)

        with watching(get_config()) as config, starting(name, config):
            unit = unit_of(name, call, given, is_sync, config, options)
            unit.source, unit.function = source, function
            unit.digests = digests(given, value_digest) if unit.args is None else None
            return await unit.run(is_sync)

    wrapper: Any = (lambda *args, **named: drive(run(*args, **named))) if is_sync else run
    decorated: Any = langgraph.func.task(functools.wraps(function)(wrapper), **kwargs)
    branching = object.__new__(subclass(_Branching, decorated.__class__))
    vars(branching).update(vars(decorated))
    return branching


class _Branching:
    """Precedes the class of LangGraph's `@task` functions in the bases of a subclass."""

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return start_branch(functools.partial(cast(Any, super()).__call__, *args, **kwargs))


def _is_injected(name: str, argument: Any) -> bool:
    return isinstance(argument, Runtime) or (name == "config" and is_config(argument))


def _durable_graph(original: Any, settings: Json) -> Any:
    graph = copy.copy(original)
    if not isinstance(original, DurableGraph):
        graph = object.__new__(subclass(DurableGraph, original.__class__))
        vars(graph).update(vars(original))
        graph.nodes = {name: _durable_node(original, name) for name in original.nodes}
        if isinstance(original, CompiledStateGraph):
            _record_routers(graph)
        # A steering message would bypass the guardrails of `before_agent`.
        if is_agent(original) and not any(it.endswith(".before_agent") for it in graph.nodes):
            first = next((it for it in graph.nodes if it.endswith(".before_model")), "model")
            graph.nodes[first].bound.steers = True
    graph.settings = dataclasses.replace(graph.settings, **settings)
    register(graph)
    return graph


def _durable_node(graph: Any, name: str) -> Any:
    node = graph.nodes[name]
    bound, metadata = node.bound, dict(node.metadata or {})
    options, role = metadata.pop("standfast", {}), Role.NODE
    if name == langgraph.graph.START:
        return node.copy({})
    if isinstance(bound, (Pregel, ToolNode)) and options:
        raise TypeError(f"node {name} is not one step; put the options on its nodes or tools")
    if isinstance(bound, Pregel):
        bound = _durable_graph(bound, {})
        return node.copy({"bound": bound, "subgraphs": [bound] if node.subgraphs else []})
    if isinstance(inner := getattr(bound, "runnable", getattr(bound, "bound", bound)), ToolNode):
        inner.tools_by_name.update({k: durable_tool(v) for k, v in inner.tools_by_name.items()})
        role = Role.NODE if options else Role.TOOLS
    elif is_agent(graph):
        role = Role.MODEL if name == "model" else Role.HOOK
    elif "__previous__" in graph.channels:  # An entrypoint, which LangGraph repeats too.
        options = {"durable": False}
    own = Node(name, durable_models(bound), role, message_keys(graph.channels), options)
    return node.copy({"bound": own, "metadata": metadata or None})


def _record_routers(graph: Any) -> None:
    """A router may call a model or choose at random. Those of the framework do neither."""
    for start, branches in graph.builder.branches.items():
        node = graph.nodes[start]
        node.writers = node.writers[: len(node.writers) - len(branches)]
        for name, branch in branches.items():
            module = getattr(getattr(branch.path, "func", None), "__module__", None) or ""
            if not module.startswith(("langchain.", "langgraph.")):
                branch = branch._replace(path=Node(name, branch.path, Role.ROUTER))
            graph.attach_branch(start, name, branch)
