"""Runs copies of agents whose models, tools and sessions make steps."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any, cast

import agents
from agents import (
    Agent,
    FunctionTool,
    Handoff,
    Model,
    ModelRetrySettings,
    ModelSettings,
    RunConfig,
    RunContextWrapper,
    RunResult,
    RunResultStreaming,
    RunState,
    Tool,
    TResponseInputItem,
)

from .._functions.execution import Execution
from .._worker.state import current
from ..definitions import Step, Task
from ..errors import StandfastError, UsageError
from ..types import Json, StepOptions
from ._models import DurableProvider, durable_model
from ._runs import AgentRun, active
from ._sessions import DurableSession
from ._tools import definition_tool, durable_tool, mark_sub_agent

Input = str | list[TResponseInputItem] | RunState[Any]

_ORIGINAL = "_standfast_original"


class Runner:
    """A replacement for `agents.Runner`, with the same arguments and two more.

    Inside a task, each model call and tool call is a step. Inside a step, the model calls are only
    metered. Elsewhere nothing changes.

    `model_step` has the step options of model calls. `tool_steps` has those of tools by name, for
    tools that cannot use `step_options`, such as those of MCP servers.
    """

    @staticmethod
    async def run(
        starting_agent: Agent[Any],
        input: Input,
        *,
        model_step: StepOptions | None = None,
        tool_steps: Mapping[str, StepOptions] | None = None,
        **options: Any,
    ) -> RunResult:
        run = _begin(starting_agent, input, model_step, tool_steps)
        with _activated(run), _unwrapped(), _ending(run):
            agent, options = _prepare(starting_agent, options)
            return await agents.Runner.run(agent, input, **options)

    @staticmethod
    def run_sync(starting_agent: Agent[Any], input: Input, **options: Any) -> RunResult:
        if current.get() is None:
            own = {k: v for k, v in options.items() if k not in ("model_step", "tool_steps")}
            return agents.Runner.run_sync(starting_agent, input, **own)
        return asyncio.run(Runner.run(starting_agent, input, **options))

    @staticmethod
    def run_streamed(
        starting_agent: Agent[Any],
        input: Input,
        *,
        model_step: StepOptions | None = None,
        tool_steps: Mapping[str, StepOptions] | None = None,
        **options: Any,
    ) -> RunResultStreaming:
        """Clients get the deltas from `handle.stream()`. The task gets each response whole."""
        agent, options = _prepare(starting_agent, options)
        run = _begin(starting_agent, input, model_step, tool_steps)
        with _activated(run):
            result = agents.Runner.run_streamed(agent, input, **options)
        if run and result.run_loop_task:
            result.run_loop_task.add_done_callback(lambda _: run.end())
        return result


def as_tool(
    target: Agent[Any] | Step[..., Any] | Task[..., Any],
    tool_name: str | None = None,
    tool_description: str | None = None,
    **options: Any,
) -> FunctionTool:
    """Makes a tool of an agent, an `@app.step`, or an `@app.task`, which runs as a child task.

    An agent's calls are steps of the calling task, and `options` are those of `Agent.as_tool`.
    Otherwise they are those of `function_tool`.
    """
    if not isinstance(target, Agent):
        return definition_tool(target, tool_name, tool_description, options)
    if options.get("run_config") is not None:
        options["run_config"] = _configure(options["run_config"])
    if options.get("session") is not None:
        options["session"] = DurableSession(options["session"])
    return mark_sub_agent(_durable(target).as_tool(tool_name, tool_description, **options))


def _begin(agent: Agent[Any], input: Input, model_step: Any, tool_steps: Any) -> AgentRun | None:
    if not isinstance(current.get(), Execution):
        return None
    if isinstance(input, RunState):
        raise UsageError("`input` cannot be a RunState in a task; pass a string or a list of items")
    return AgentRun(agent.name, input, model_step or {}, tool_steps or {})


@contextlib.contextmanager
def _activated(run: AgentRun | None) -> Iterator[None]:
    token = active.set(run)
    try:
        yield
    finally:
        active.reset(token)


@contextlib.contextmanager
def _ending(run: AgentRun | None) -> Iterator[None]:
    try:
        yield
    finally:
        if run:
            run.end()


@contextlib.contextmanager
def _unwrapped() -> Iterator[None]:
    """The SDK wraps a tool's exception, whose class decides whether the task is retried."""
    try:
        yield
    except agents.UserError as error:
        if isinstance(cause := error.__cause__, StandfastError):
            raise cause from cause.__cause__
        raise


def _prepare(agent: Agent[Any], options: Json) -> tuple[Agent[Any], Json]:
    if current.get() is None:
        return agent, options
    options = {**options, "run_config": _configure(options.get("run_config") or RunConfig())}
    if options.get("session") is not None:
        options["session"] = DurableSession(options["session"])
    return _durable(agent), options


def _configure(given: RunConfig | Json) -> RunConfig:
    config = RunConfig(**given) if isinstance(given, dict) else given
    if config.sandbox is not None:
        raise UsageError("`run_config.sandbox` is not supported; use tools with `workspace=True`")
    no_retries = ModelSettings(retry=ModelRetrySettings(max_retries=0))
    return dataclasses.replace(
        config,
        model=durable_model(config.model) if isinstance(config.model, Model) else config.model,
        model_provider=DurableProvider(config.model_provider),
        model_settings=(config.model_settings or ModelSettings()).resolve(no_retries),
    )


def _durable(agent: Agent[Any], copies: dict[int, Agent[Any]] | None = None) -> Agent[Any]:
    """Copies an agent and the agents that it hands off to, which may form a cycle."""
    original: Agent[Any] = vars(agent).get(_ORIGINAL, agent)
    known = {} if copies is None else copies
    if id(original) in known:
        return known[id(original)]
    own = known[id(original)] = copy.copy(original)

    async def get_all_tools(run_context: RunContextWrapper[Any]) -> list[Tool]:
        return [durable_tool(tool) for tool in await original.get_all_tools(run_context)]

    def durable_handoff(handoff: Handoff[Any, Any]) -> Handoff[Any, Any]:
        async def invoke(context: RunContextWrapper[Any], arguments: str) -> Agent[Any]:
            return _durable(await handoff.on_invoke_handoff(context, arguments), known)

        copied = copy.copy(handoff)
        copied.on_invoke_handoff = invoke
        return copied

    vars(own).update({_ORIGINAL: original, "get_all_tools": get_all_tools})
    if isinstance(original.model, Model):
        own.model = durable_model(original.model)
    own.handoffs = [
        durable_handoff(item) if isinstance(item, Handoff) else cast(Any, _durable(item, known))
        for item in original.handoffs
    ]
    return own
