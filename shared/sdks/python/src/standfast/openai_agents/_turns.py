"""Substitutes the tools and the model of each agent in a run, without copying or changing it.

The SDK has no hook around a tool call, so this extends the public method `Agent.get_all_tools`,
which it calls at the start of each turn. Outside a worker, the method is unchanged.
"""

from __future__ import annotations

import dataclasses
import functools
import weakref
from contextvars import ContextVar
from typing import Any

from agents import Agent, Model, ModelRetrySettings, ModelSettings, RunConfig, Tool

from .._agents.runs import predates_coverage
from .._functions.execution import Execution
from .._worker.handoffs import owner
from .._worker.state import current
from ..errors import UsageError
from ..types import Json
from ._local_tools import durable_local_tool
from ._models import DurableModel, DurableProvider, durable_model
from ._runs import current_run
from ._tools import durable_tool, refused_outside_task

run_config: ContextVar[RunConfig | None] = ContextVar("standfast.run_config", default=None)

_extensions: weakref.WeakSet[Any] = weakref.WeakSet()


def configure(given: RunConfig | Json | None) -> RunConfig:
    """Returns a copy for one run."""
    config = RunConfig(**given) if isinstance(given, dict) else given or RunConfig()
    if config.sandbox is not None and current_run():
        raise UsageError("`run_config.sandbox` is not supported; use tools with `workspace=True`")
    extend(Agent)
    model, settings = _chosen_model(config), config.model_settings or ModelSettings()
    no_retries = ModelSettings(retry=ModelRetrySettings(max_retries=0))
    return dataclasses.replace(
        config,
        model=durable_model(model) if isinstance(model, Model) else model,
        model_provider=DurableProvider(config.model_provider),
        model_settings=settings.resolve(no_retries) if current_run() else config.model_settings,
    )


def _chosen_model(config: RunConfig) -> str | Model | None:
    """Returns the model that the application has set for all agents."""
    is_stand_in = isinstance(config.model, DurableModel) and config.model.is_of_agent
    return None if is_stand_in else config.model


def extend(cls: Any) -> None:
    if (original := cls.get_all_tools) not in _extensions:

        @functools.wraps(original)
        async def get_all_tools(agent: Agent[Any], *args: Any, **kwargs: Any) -> Any:
            tools, config = await original(agent, *args, **kwargs), run_config.get()
            if type(agent).get_all_tools is not get_all_tools:
                return tools
            if config:
                return _begin_turn(agent, tools, config)
            # A `RunState` that is loaded keeps these.
            if isinstance(current.get(), Execution) and not predates_coverage():
                return [durable_local_tool(tool) for tool in tools]
            return [refused_outside_task(tool) for tool in tools] if owner() is None else tools

        _extensions.add(get_all_tools)
        cls.get_all_tools = get_all_tools
    for subclass in cls.__subclasses__():
        extend(subclass)


def _begin_turn(agent: Agent[Any], tools: list[Tool], config: RunConfig) -> list[Tool]:
    if _chosen_model(config) is None:
        own = agent.model
        config.model = durable_model(own, is_of_agent=True) if isinstance(own, Model) else None
    if run := current_run():
        run.has_tools = True
    return [durable_tool(tool) for tool in tools]
