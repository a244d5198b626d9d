"""Runs the operations of Pydantic AI's durable execution interface as steps."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pydantic_ai import RunContext
from pydantic_ai import durable_exec as durable
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability, ModelFallback

from .._worker.state import AttemptState, current
from ..errors import StepFailed
from ._errors import classified, restored
from ._models import counted_tokens, describe, meter_afterwards
from ._runs import run_of
from ._tools import run_tool

Operation = durable.DurableOperation[Any, Any, Any]


class Backend(durable.DurableOperationBackend[dict[str, Any]]):
    def __init__(self, model_step: Mapping[str, Any]) -> None:
        self.model_step = model_step
        #: The IDs of the toolsets whose calls are steps.
        self.toolsets: set[str] = set()

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> Backend:
        capabilities: list[AbstractCapability[Any]] = []
        agent.root_capability.apply(capabilities.append)
        if any(isinstance(capability, ModelFallback) for capability in capabilities):
            # The error has to reach the agent for it to try the next model.
            return Backend({"retry": 1, "raise_on_failure": True, **self.model_step})
        return Backend(self.model_step)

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
        try:
            return self.operation.result_codec.load(await self._step(params))
        except StepFailed as failure:
            if error := restored(failure):
                raise error from failure
            raise

    async def _step(self, params: Any) -> Any:
        id, context = self.operation.operation_id, _context(params)
        run, body = run_of(context), functools.partial(self._body, params)
        if isinstance(id, durable.ToolsetCallToolId):
            return await run_tool(run, params, self._body, is_remote=id.toolset_kind == "mcp")
        if isinstance(id, durable.ModelRequestId):
            model = run.serving_model or context.model
            request = describe(
                model, params.messages, params.model_settings, params.model_request_parameters
            )
            return await run.model(request, self._backend.model_step, body, counted_tokens)
        return await run.framework(_name(id), body)

    async def _body(self, params: Any) -> Any:
        with durable.durable_unit_scope(), classified():
            result = await self.operation.handler(params)
        if self.operation.config_role == "model":
            meter_afterwards(getattr(result, "response", result))
        return self.operation.result_codec.dump(result)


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
    return durable.JournalOperationNamer("").operation_name(id).lstrip("_")
