"""The capability that connects an agent's runs to the current task."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, ClassVar

from pydantic_ai import (
    AbstractToolset,
    AgentRunResult,
    DeferredToolRequests,
    DeferredToolResults,
    FunctionToolset,
    ModelResponse,
    RunContext,
    ToolCallPart,
    ToolDefinition,
    ToolDenied,
)
from pydantic_ai.agent import AbstractAgent, EventStreamHandler
from pydantic_ai.capabilities import AbstractCapability, WrapRunHandler, WrapToolExecuteHandler
from pydantic_ai.durable_exec import JSON_CODEC, BaseDurabilityCapability, DurabilityEngineSpec
from pydantic_ai.models import Model, ModelRequestContext
from pydantic_ai.tools import AgentDepsT

from .._agents.failures import REFUSALS, refusal
from .._agents.runs import ToolCall, admit, check_step_options, inside, options_by_name
from .._functions.execution import Execution
from .._worker.state import current
from ..durable import sleep
from ..errors import CodecError
from ..types import StepOptions
from ._backend import Backend
from ._models import MeteredModel
from ._runs import AgentRun, end_run, run_of
from ._tools import approved_args, executing, shown_args

METADATA_KEY = "standfast"


class Durability(BaseDurabilityCapability[AgentDepsT]):
    """Inside a task, runs each model call and tool call as a step.

    Inside a step, it only meters the model calls. Elsewhere it does nothing.

    `model_step` has the step options of model calls. A tool's options are in its metadata, as in
    `metadata={"standfast": {"effect": "irreversible"}}`, or in `tool_steps` under its name. With
    `stream`, `agent.run` streams too, so that clients can follow it with `handle.stream()`.
    `models` lists the model objects, other than the agent's own, that runs may switch to.
    """

    engine_spec: ClassVar[DurabilityEngineSpec] = DurabilityEngineSpec(
        engine_name="Standfast",
        durable_unit_noun="step",
        durable_container_noun="task",
        codec=JSON_CODEC,
        serialization_failure=lambda error: CodecError(f"cannot encode the result: {error}"),
        # A replay then connects to an MCP server only once it has a new call for it.
        toolset_lifecycles={
            "function": "enter-always",
            "mcp": "enter-in-durable-unit",
            "dynamic": "enter-never",
        },
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        tool_config_key=METADATA_KEY,
    )

    def __init__(
        self,
        *,
        model_step: StepOptions | None = None,
        tool_steps: Mapping[str, StepOptions] | None = None,
        stream: bool = False,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[AgentDepsT] | None = None,
        name: str | None = None,
    ) -> None:
        super().__init__(models=models, event_stream_handler=event_stream_handler, name=name)
        check_step_options("`model_step`", model_step or {})
        self._tool_steps, self._stream = dict(tool_steps or {}), stream
        self._backend = Backend(model_step or {})

    def for_agent(self, agent: AbstractAgent[AgentDepsT, Any]) -> AbstractCapability[AgentDepsT]:
        own = copy.copy(self)
        own.name = self.name or agent.name or "agent"
        own._backend = self._backend.for_agent(agent)
        return super(Durability, own).for_agent(agent)

    @property
    def in_durable_context(self) -> bool:
        return isinstance(current.get(), Execution)

    def get_durable_operation_backend(self) -> Backend:
        return self._backend

    def get_wrapper_model(self, model: Model) -> Model | None:
        return None if current.get() is None else MeteredModel(model, stream=self._stream)

    def get_wrapper_toolset(
        self, toolset: AbstractToolset[AgentDepsT]
    ) -> AbstractToolset[AgentDepsT] | None:
        def label(leaf: AbstractToolset[AgentDepsT]) -> AbstractToolset[AgentDepsT]:
            """Restores `toolset_id`, which the journaled tools of an MCP server lack."""
            if isinstance(leaf, FunctionToolset) or leaf.id not in self._backend.toolsets:
                return leaf
            return leaf.prepared(lambda _, tools: [replace(t, toolset_id=leaf.id) for t in tools])

        labelled = toolset.visit_and_replace(label) if self.in_durable_context else toolset
        return super().get_wrapper_toolset(labelled)

    async def durable_sleep(self, seconds: float) -> None:
        await sleep(seconds)

    async def wrap_run(
        self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        if not self.in_durable_context:
            return await handler()
        run_of(ctx)
        try:
            return await super().wrap_run(ctx, handler=handler)
        finally:
            end_run(ctx)

    async def prepare_model_request(
        self, ctx: RunContext[AgentDepsT], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        request_context = await super().prepare_model_request(ctx, request_context)
        if self.in_durable_context:
            run_of(ctx).serving_model = request_context.model
        return request_context

    async def after_model_request(
        self,
        ctx: RunContext[AgentDepsT],
        *,
        request_context: ModelRequestContext,
        response: ModelResponse,
    ) -> ModelResponse:
        if self.in_durable_context:
            run_of(ctx).expect_tools((c.tool_name, c.tool_call_id) for c in response.tool_calls)
        return response

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[AgentDepsT], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        """Lets the calls proceed to their steps, which wait for the approval."""
        if not self.in_durable_context or not requests.approvals:
            return None
        run_of(ctx).require_approval(requests.approvals)
        return DeferredToolResults(approvals={c.tool_call_id: True for c in requests.approvals})

    async def wrap_tool_execute(
        self,
        ctx: RunContext[AgentDepsT],
        *,
        call: ToolCallPart,
        tool_def: ToolDefinition,
        args: dict[str, Any],
        handler: WrapToolExecuteHandler,
    ) -> Any:
        if not self.in_durable_context:
            return await handler(args)
        planned = self._plan(run_of(ctx), call, tool_def)
        is_step = self._is_step(tool_def)
        try:
            if not is_step:
                assert ctx.tool_manager and ctx.tool_manager.tools
                tool = ctx.tool_manager.tools[call.tool_name]
                args = approved_args(args, await admit(planned, shown_args(args)), ctx, tool)
            with inside(planned), executing(planned if is_step else None):
                return await super().wrap_tool_execute(
                    ctx, call=call, tool_def=tool_def, args=args, handler=handler
                )
        except REFUSALS as error:
            if error.step != planned.id:
                raise
            return ToolDenied(refusal(error))

    def _plan(self, run: AgentRun, call: ToolCallPart, tool_def: ToolDefinition) -> ToolCall:
        name, key = call.tool_name, (call.tool_name, call.tool_call_id)
        declared = (tool_def.metadata or {}).get(METADATA_KEY) or {}
        check_step_options(f"tool {name}", declared)
        options = {**declared, **options_by_name(self._tool_steps, name)}
        return ToolCall(run.tool_id(*key), name, call.args_as_dict(), options, key in run.flagged)

    def _is_step(self, tool_def: ToolDefinition) -> bool:
        """Pydantic AI leaves custom toolsets, and tools that opt out, in the task's own code."""
        declared = (tool_def.metadata or {}).get(METADATA_KEY)
        opts_out = tool_def.durable is False if declared is None else declared is False
        return not opts_out and tool_def.toolset_id in self._backend.toolsets
