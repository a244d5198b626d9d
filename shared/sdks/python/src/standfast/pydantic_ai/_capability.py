"""The capability that connects an agent's runs to the current task."""

from __future__ import annotations

import contextlib
import copy
import itertools
import weakref
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, ClassVar

from pydantic_ai import (
    AbstractToolset,
    AgentRunResult,
    DeferredToolRequests,
    DeferredToolResults,
    ModelResponse,
    RunContext,
    ToolCallPart,
    ToolDefinition,
    ToolDenied,
)
from pydantic_ai.agent import AbstractAgent, EventStreamHandler
from pydantic_ai.capabilities import AbstractCapability, WrapRunHandler, WrapToolExecuteHandler
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    conversation_id_from_run_id,
)
from pydantic_ai.models import Model, ModelRequestContext
from pydantic_ai.tools import AgentDepsT
from pydantic_ai.toolsets import DynamicToolset

from .._agents.failures import REFUSALS, refusal
from .._agents.nesting import in_agent
from .._agents.runs import ToolCall, admitted, check_model_options, inside, kept_in_task
from .._agents.transcripts import ToPrompt
from .._functions.context import execution_for
from .._functions.execution import Execution
from .._functions.versions import Since
from .._worker.state import current, setting
from ..durable import sleep
from ..errors import CodecError, UsageError
from ..types import StepOptions
from ._backend import Backend
from ._deferrals import DeferralCheck
from ._errors import is_misuse
from ._guards import METADATA_KEY, refuse_skipped_guards, runs_in_task, tool_options
from ._models import LIVE_MODEL, MeteredModel
from ._outputs import cover_output_functions, processing
from ._readers import note_sensitive_fields, with_code
from ._relay import RELAY_ID, Relay, approved_context, refuse_nested_call, relayed_call, relaying
from ._runs import AgentRun, date_requests, end_run, new_run_id, run_of
from ._tools import approved_args, executing, shown_args
from ._toolsets import (
    Choice,
    Choosing,
    Registration,
    StandIn,
    is_mcp,
    labelled,
    lists_with_io,
    registrable,
)
from ._transcripts import AgentTranscript

_FRAMEWORK_TOOLS = ("tool-search", "capability-load")
"""The kinds of tool that change the state of the run, so a replay has to repeat them."""


class Durability(BaseDurabilityCapability[AgentDepsT]):
    """Inside a task, runs each model call and tool call as a step.

    An agent that lacks it gets one with the defaults. Inside a step, it only meters the model
    calls. Elsewhere it does nothing.

    `model_step` has the step options of model calls. A tool's options are in its metadata, as in
    `metadata={"standfast": {"effect": "irreversible"}}`, or in `tool_steps` under its name. With
    `stream`, `agent.run` streams too, so that clients can follow it with `handle.stream()`.
    `models` names model objects, so that a run can select one with a string.

    In a conversation, a run with a `message_history` takes the steering messages, unless the agent
    is `auxiliary`. `to_prompt` converts a message that is not a prompt already.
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
        tool_config_key=METADATA_KEY,
        accepts_cancellation_token=True,  # See `cancellable`.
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
        to_prompt: ToPrompt | None = None,
        auxiliary: bool = False,
    ) -> None:
        super().__init__(models=models, event_stream_handler=event_stream_handler, name=name)
        check_model_options("`model_step`", model_step or {})
        self._tool_steps, self._stream = dict(tool_steps or {}), stream
        self._to_prompt, self._is_auxiliary = to_prompt, auxiliary
        self._backend = Backend(model_step or {})
        self._toolsets: dict[str, AbstractToolset[Any]] = {}
        self._live_models = weakref.WeakValueDictionary[str, Model]()
        #: Whether the agent lacks the capability, and whether its caller then decides approvals.
        self._is_implicit = self._returns_approvals = False

    def for_agent(self, agent: AbstractAgent[AgentDepsT, Any]) -> AbstractCapability[AgentDepsT]:
        own = copy.copy(self)
        own.name = self.name or agent.name or "agent"
        own._backend = Backend(self._backend.model_step)
        own._toolsets = {**registrable(agent), RELAY_ID: Relay(id=RELAY_ID)}
        return super(Durability, own).for_agent(Registration(agent, own._toolsets.values()))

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
        numbers = itertools.count(1)

        def prepare(leaf: AbstractToolset[AgentDepsT]) -> AbstractToolset[AgentDepsT]:
            registered = self._toolsets.get(leaf.id or "")
            if registered is leaf and not isinstance(leaf, DynamicToolset):
                return labelled(leaf) if is_mcp(leaf) else leaf
            if not (registered or lists_with_io(leaf)):
                return leaf
            kind = "mcp" if is_mcp(leaf) else "toolset"
            id = str(leaf.id) if registered is leaf else f"{kind}.{next(numbers)}"
            is_old = execution_for(id).runtime < Since.TOOLSET_CHOICES
            if is_old or not isinstance(leaf, DynamicToolset):
                return self._register_late(leaf, id)
            choice = Choice(leaf)
            return Choosing(self._register_late(choice.toolset, id), choice)

        prepared = toolset.visit_and_replace(prepare) if self.in_durable_context else toolset
        return super().get_wrapper_toolset(prepared)

    def _register_late(self, leaf: AbstractToolset[Any], id: str) -> AbstractToolset[Any]:
        """Records the listing and the calls of a toolset for one run."""
        if is_mcp(leaf):
            self._backend.servers.add(id)
        else:
            leaf = DeferralCheck(leaf)
        dynamic = StandIn(leaf, id)
        assert self.agent
        parts: list[Any] = []
        super().for_agent(Registration(self.agent, [dynamic])).apply(parts.append)
        return labelled(next(it for it in parts if isinstance(it, Durability))._recorded(dynamic))

    def _recorded(self, registered: AbstractToolset[Any]) -> AbstractToolset[Any]:
        return super().get_wrapper_toolset(registered) or registered

    # Steps run in the task's process, so they can use any model object. The public
    # `register_model` would keep each one forever.
    def _find_model_id(self, model: Model) -> str | None:
        is_durable = type(model).__module__.startswith("pydantic_ai.durable_exec")
        if not is_durable and all(it is not model for it in self._registered_models.values()):
            self._live_models[f"{LIVE_MODEL}{id(model)}"] = model
        return super()._find_model_id(model)

    @property
    def _registered_models(self) -> dict[str, Model]:
        return {**super()._registered_models, **dict(self._live_models.items())}

    def get_default_run_id(self) -> str | None:
        return new_run_id() if self.in_durable_context else None

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return conversation_id_from_run_id(run_id) if self.in_durable_context else None

    async def durable_sleep(self, seconds: float) -> None:
        await sleep(seconds)

    async def wrap_run(
        self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        if not self.in_durable_context:
            return await handler()
        transcript = None
        if not self._is_auxiliary:
            transcript = AgentTranscript.begin(ctx, self.name, self._to_prompt)
        run_of(ctx).transcript = transcript
        token = in_agent.set(True)
        try:
            result = await super().wrap_run(ctx, handler=handler)
            run_of(ctx).raise_misuse()
        except Exception as error:
            if transcript:
                transcript.error = error
            raise
        finally:
            in_agent.reset(token)
            end_run(ctx)
        if transcript:
            transcript.has_result = True
        messages = result.new_messages()
        if responses := [it for it in messages if isinstance(it, ModelResponse)]:
            date_requests(messages, ctx.run_id, responses[-1])
        return result

    async def before_model_request(
        self, ctx: RunContext[AgentDepsT], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        if self.in_durable_context and (transcript := run_of(ctx).transcript):
            await transcript.steer(ctx)
        return await super().before_model_request(ctx, request_context)

    async def prepare_model_request(
        self, ctx: RunContext[AgentDepsT], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        request_context = await super().prepare_model_request(ctx, request_context)
        if self.in_durable_context:
            run_of(ctx).raise_misuse()
            run_of(ctx).serving_model = request_context.model
            note_sensitive_fields(ctx, self._tool_steps)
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
            date_requests(ctx.messages, ctx.run_id, response)
        return response

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[AgentDepsT], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        """Lets the calls proceed to their steps, which wait for the approval."""
        if not self.in_durable_context or not requests.approvals or self._returns_approvals:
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
            refuse_nested_call(ctx, call.tool_name)
            refuse_skipped_guards(tool_def, self._tool_steps)
            return await handler(args)
        run = run_of(ctx)
        planned = self._plan(run, call, tool_def)
        planned.may_move = self._is_implicit
        (step, relay), kept = self._route(planned, tool_def), None
        if step and (kept := kept_in_task(planned)):
            planned, step, relay = kept, None, None
        try:
            async with contextlib.AsyncExitStack() as stack:
                copy = None
                if not step:
                    assert ctx.tool_manager and ctx.tool_manager.tools
                    tool = ctx.tool_manager.tools[call.tool_name]
                    own = replace(planned, context=ctx.deps, metadata=ctx.metadata)
                    admission = admitted(with_code(own, ctx, None, own.name), shown_args(args))
                    approved, copy = await stack.enter_async_context(admission)
                    args = approved_args(args, approved, ctx, tool)
                stack.callback(approved_context.reset, approved_context.set(copy))
                with inside(planned), executing(step, is_kept=bool(kept)), relaying(relay, ctx):
                    return await super().wrap_tool_execute(
                        ctx, call=call, tool_def=tool_def, args=args, handler=handler
                    )
        except UsageError as error:
            run.misuse = error
            raise
        except REFUSALS as error:
            if error.step != planned.id:
                raise
            return ToolDenied(refusal(error))

    async def wrap_output_process(
        self, ctx: RunContext[AgentDepsT], *, output_context: Any, output: Any, handler: Any
    ) -> Any:
        cover_output_functions()
        with setting(processing, ctx if self.in_durable_context else None):
            return await handler(output)

    async def on_tool_execute_error(
        self, ctx: RunContext[AgentDepsT], *, error: Exception, **call: Any
    ) -> Any:
        if self.in_durable_context and is_misuse(error):
            run_of(ctx).misuse = error
        raise error

    def _plan(self, run: AgentRun, call: ToolCallPart, tool_def: ToolDefinition) -> ToolCall:
        name, key = call.tool_name, (call.tool_name, call.tool_call_id)
        try:
            options = tool_options(tool_def, name, self._tool_steps)
        except UsageError as error:
            run.misuse = error
            raise
        return ToolCall(run.tool_id(*key), name, call.args_as_dict(), options, key in run.flagged)

    def _route(
        self, call: ToolCall, tool_def: ToolDefinition
    ) -> tuple[ToolCall | None, AbstractToolset[Any] | None]:
        """Returns the call's step unless it runs in the task's code, and its relay, if any."""
        if runs_in_task(tool_def):
            return None, None
        if tool_def.toolset_id in self._backend.toolsets:
            return call, None
        if tool_def.tool_kind in _FRAMEWORK_TOOLS or not (step := relayed_call(call)):
            return None, None
        return step, self._recorded(self._toolsets[RELAY_ID])
