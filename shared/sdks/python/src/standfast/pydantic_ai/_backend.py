"""Runs the operations of Pydantic AI's durable execution interface as steps."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pydantic_ai import RunContext
from pydantic_ai import durable_exec as durable
from pydantic_ai.capabilities import AbstractCapability, ModelFallback, RetryOnModelErrors

from .._agents.failures import classified
from .._worker.state import AttemptState, current
from ..errors import StandfastError, StepFailed
from ._cancellation import await_cancellations
from ._errors import is_misuse, restored, step_failure
from ._models import (
    LIVE_MODEL,
    counted_tokens,
    describe,
    drop_context_window,
    meter_afterwards,
    restore_types,
)
from ._relay import NeedsTask
from ._runs import AgentRun, run_of
from ._stream_ends import report_stream_ends
from ._streams import Recording, recording, with_events, with_stream
from ._tools import kept_call, run_tool

Operation = durable.DurableOperation[Any, Any, Any]


class Backend(durable.DurableOperationBackend[dict[str, Any]]):
    def __init__(self, model_step: Mapping[str, Any]) -> None:
        self.model_step = model_step
        #: The IDs of the toolsets whose calls are steps.
        self.toolsets: set[str] = set()
        #: Those of them that stand in for an MCP server.
        self.servers: set[str] = set()

    def model_options(self, context: RunContext[Any]) -> Mapping[str, Any]:
        capabilities = _capabilities(context)
        if any(isinstance(it, (ModelFallback, RetryOnModelErrors)) for it in capabilities):
            # The error has to reach the agent for it to make the next attempt.
            return {"retry": 1, "raise_on_failure": True, **self.model_step}
        return self.model_step

    def bind(self, operation: Operation) -> _Bound:
        if isinstance(operation.operation_id, durable.ToolsetCallToolId):
            self.toolsets.add(operation.operation_id.toolset_id)
        return _Bound(self, operation)

    def config_for_tool(
        self, operation: Operation, *, tool: object | None, tool_name: str
    ) -> dict[str, Any]:
        return {}

    def registrations(self) -> Sequence[Any]:
        return ()

    def execution_attempt(self) -> int:
        state = current.get()
        return int(state.claim["attempt"]) if isinstance(state, AttemptState) else 1


@dataclass
class _Bound:
    _backend: Backend
    operation: Operation

    async def __call__(self, params: Any, *, config: object | None = None) -> Any:
        if kept_call.get() and isinstance(self.operation.operation_id, durable.ToolsetCallToolId):
            return await self.operation.handler(params)
        run = run_of(_context(params))
        try:
            return await self._step(run, params)
        except StandfastError as failure:
            if is_misuse(failure) and not isinstance(failure, NeedsTask):
                run.misuse = failure
            if not (isinstance(failure, StepFailed) and (error := restored(failure))):
                raise
            raise error from error.__cause__ or failure

    async def _step(self, run: AgentRun, params: Any) -> Any:
        id, context = self.operation.operation_id, _context(params)
        codec, body = self.operation.result_codec, functools.partial(self._body, params)
        if isinstance(id, durable.ToolsetCallToolId):
            is_remote = id.toolset_kind == "mcp" or id.toolset_id in self._backend.servers
            in_task = self.operation.handler
            return await run_tool(run, params, self._invoke, in_task, codec, is_remote=is_remote)
        if not isinstance(id, durable.ModelRequestId):
            return codec.load(await run.framework(_name(id), body, context=context.deps))
        model, options = run.serving_model or context.model, self._backend.model_options(context)
        request = describe(
            model, params.messages, params.model_settings, params.model_request_parameters
        )
        if id.streaming:
            report_stream_ends()
        output = await run.model(request, options, body, counted_tokens)
        result: Any = codec.load(with_events(output) if id.streaming else output)
        restore_types(response := result.response if hasattr(result, "response") else result)
        if not any("compact" in str(type(it).__mro__).lower() for it in _capabilities(context)):
            drop_context_window(response)
        return result

    async def _invoke(self, params: Any) -> Any:
        with durable.durable_unit_scope(), classified(step_failure):
            try:
                return await self.operation.handler(params)
            finally:
                await await_cancellations()

    async def _body(self, params: Any) -> Any:
        events = Recording() if getattr(self.operation.operation_id, "streaming", False) else None
        recording.set(events)
        result = await self._invoke(params)
        response = getattr(result, "response", result)
        if self.operation.config_role == "model":
            meter_afterwards(response)
        output: Any = self.operation.result_codec.dump(result)
        return with_stream(output, events, response) if events else output


def _capabilities(context: RunContext[Any]) -> list[AbstractCapability[Any]]:
    found: list[AbstractCapability[Any]] = []
    if context.root_capability:
        context.root_capability.apply(found.append)
    return found


def _context(params: Any) -> RunContext[Any]:
    context: RunContext[Any] = params.ctx if hasattr(params, "ctx") else params.run_context
    return context


def _name(id: durable.DurableOperationId) -> str:
    """These names are in the journals of open tasks, so they must not change."""
    match id:
        case durable.CapabilityOperationId():
            return f"{id.capability_id}.{id.operation}"
        case durable.ToolsetGetToolsId():
            return f"{id.toolset_id}.list_tools"
        case durable.ToolsetGetInstructionsId():
            return f"{id.toolset_id}.instructions"
        case durable.ToolsetValidateToolArgumentsId():
            return "validate_args"
        case durable.EventStreamHandlerId():
            return "event"
    name = durable.JournalOperationNamer("").operation_name(id).lstrip("_")
    return name.partition(f".{LIVE_MODEL}")[0]
