"""Runs a tool call as a step whose input is its arguments and whose output is its result."""

from __future__ import annotations

import copy
import functools
import inspect
import json
from collections.abc import Callable
from typing import Any

import agents
import jsonschema
from agents import FunctionTool, ModelBehaviorError, Tool, ToolOriginType
from agents.tool import (
    get_function_tool_origin,
    invoke_function_tool,
    maybe_invoke_function_tool_failure_error_function,
    set_function_tool_failure_error_function,
)
from agents.tool_context import ToolContext
from typing_extensions import Unpack

from .._agents.failures import REFUSALS, Declined, refusal, renamed
from .._agents.runs import (
    ToolCall,
    admit,
    call_definition,
    call_tool,
    check_step_options,
    inside,
    options_by_name,
)
from .._codec import encode
from ..definitions import Step, Task
from ..errors import CodecError, Permanent, StandfastError, StepFailed, UsageError
from ..types import Json, StepOptions
from ._runs import AgentRun, active, current_run

_OPTIONS, _SUB_AGENT = "_standfast_options", "_standfast_sub_agent"
_DEFINITION = "_standfast_definition"
_INVALID_ARGUMENTS = "InvalidArguments"

_LOCAL_TOOLS = (
    agents.ApplyPatchTool,
    agents.ComputerTool,
    agents.CustomTool,
    agents.LocalShellTool,
)


def step_options(**options: Unpack[StepOptions]) -> Callable[[FunctionTool], FunctionTool]:
    """Sets a tool's step options, such as `effect` and `undo`. Put it above `@function_tool`."""

    def decorate(tool: FunctionTool) -> FunctionTool:
        if not isinstance(tool, FunctionTool):
            raise TypeError("`step_options` takes a FunctionTool; put it above @function_tool")
        check_step_options(f"tool {tool.name}", options)
        copied = copy.copy(tool)
        vars(copied)[_OPTIONS] = options
        return copied

    return decorate


def mark_sub_agent(tool: FunctionTool) -> FunctionTool:
    vars(tool)[_SUB_AGENT] = True
    return tool


def definition_tool(
    definition: Step[..., Any] | Task[..., Any],
    name: str | None,
    description: str | None,
    options: Json,
) -> FunctionTool:
    if not isinstance(definition, (Step, Task)):
        raise TypeError("`as_tool` takes an Agent, an @app.step or an @app.task")

    @functools.wraps(definition.function)
    async def call(*args: Any, **kwargs: Any) -> Any:
        result = await definition.aio(*args, **kwargs)
        return await result if inspect.isawaitable(result) else result

    tool = agents.function_tool(
        call, name_override=name or definition.name, description_override=description, **options
    )
    vars(tool)[_DEFINITION] = definition
    return tool


def durable_tool(tool: Tool) -> Tool:
    if not (run := current_run()):
        return tool
    if isinstance(tool, _LOCAL_TOOLS) or (isinstance(tool, agents.ShellTool) and tool.executor):
        raise UsageError(f"a replay would repeat a {type(tool).__name__}; use a @function_tool")
    if not isinstance(tool, FunctionTool):
        return tool  # The provider runs it within the model call.
    origin = get_function_tool_origin(tool)
    if origin and origin.type is ToolOriginType.AGENT_AS_TOOL and _SUB_AGENT not in vars(tool):
        raise UsageError(
            f"tool {tool.name} would bypass the task's budget and approvals; replace "
            "`agent.as_tool(…)` with `standfast.openai_agents.as_tool(agent, …)`"
        )

    async def invoke(context: ToolContext[Any], arguments: str) -> Any:
        return await _Invocation(run, tool, context, arguments).result()

    # The approval and the timeout apply to the step instead.
    own = copy.copy(tool)
    own.on_invoke_tool, own.needs_approval, own.timeout_seconds = invoke, False, None
    return own


class _Invocation:
    def __init__(
        self, run: AgentRun, tool: FunctionTool, context: ToolContext[Any], arguments: str
    ) -> None:
        self._run, self._tool, self._context, self._arguments = run, tool, context, arguments
        named = options_by_name(run.tool_steps, tool.qualified_name)
        options = {**vars(tool).get(_OPTIONS, {}), **named}
        id = run.tool_id(tool.name, context.tool_call_id)
        self._call = ToolCall(id, tool.qualified_name, {}, options)

    async def result(self) -> Any:
        call, definition = self._call, vars(self._tool).get(_DEFINITION)
        try:
            call.sent = _parse(self._arguments)
            if definition:
                definition._handler.keywords(call.sent)
        except (ValueError, Permanent) as error:
            return await self._for_model(ModelBehaviorError(f"Invalid JSON input: {error}"))
        call.is_flagged = await self._needs_approval()
        try:
            if definition:
                return await call_definition(call, definition, call.sent)
            if _SUB_AGENT in vars(self._tool):
                return await self._sub_agent(await admit(call, call.sent))
            return await call_tool(call, call.sent, self._body, self._defaults())
        except REFUSALS as error:
            if error.step != call.id:
                raise
            return refusal(error)
        except StepFailed as failure:
            if failure.step != call.id or failure.type != _INVALID_ARGUMENTS:
                raise
            return await self._for_model(ModelBehaviorError(failure.message))

    def _defaults(self) -> Json:
        fields = self._tool.params_json_schema.get("properties", {}).items()
        omitted = ((name, field) for name, field in fields if name not in self._call.sent)
        return {name: field["default"] for name, field in omitted if "default" in field}

    async def _needs_approval(self) -> bool:
        policy, args = self._tool.needs_approval, self._call.sent
        if not callable(policy):
            return bool(policy)
        # The policy would judge other values than the tool gets after defaults and conversions.
        schema = self._tool.params_json_schema
        if schema.get("properties", {}).keys() - args.keys():
            return True
        if not jsonschema.Draft202012Validator(schema).is_valid(args):
            return True
        verdict: Any = policy(self._context, copy.deepcopy(args), self._context.tool_call_id)
        return bool(await verdict if inspect.isawaitable(verdict) else verdict)

    async def _invoke(self, args: Json) -> Any:
        """Raises the exceptions that the SDK would turn into messages."""
        tool = set_function_tool_failure_error_function(copy.copy(self._tool), None)
        if self._call.has_effect:
            tool.timeout_behavior = "raise_exception"
        text = self._arguments if args == self._call.sent else json.dumps(args)
        self._context.tool_arguments = text
        return await invoke_function_tool(function_tool=tool, context=self._context, arguments=text)

    async def _body(self, args: Json) -> Any:
        try:
            result = await self._invoke(args)
        except StandfastError:
            raise
        except Exception as error:
            if isinstance(error, ModelBehaviorError) and str(error).startswith("Invalid JSON"):
                raise renamed(Declined, _INVALID_ARGUMENTS)(str(error)) from error
            if self._call.has_effect or "retry" in self._call.options:
                raise
            return await self._for_model(error)
        try:
            return encode(result, "result")
        except CodecError:
            return str(result)  # The SDK sends such a value to the model in the same way.

    async def _sub_agent(self, args: Json) -> Any:
        with inside(self._call):
            run = AgentRun(self._call.name, args, self._run.model_step, self._run.tool_steps)
            token = active.set(run)
            try:
                return await self._invoke(args)
            except agents.AgentsException as error:
                if isinstance(cause := error.__cause__, StandfastError):
                    raise cause from cause.__cause__
                return await self._for_model(error)
            finally:
                active.reset(token)
                run.end()

    async def _for_model(self, error: Exception) -> str:
        """Applies the tool's `failure_error_function`, and raises if it has none."""
        message = await maybe_invoke_function_tool_failure_error_function(
            function_tool=self._tool, context=self._context, error=error
        )
        if message is None:
            raise error
        return message


def _parse(arguments: str) -> Json:
    parsed = encode(json.loads(arguments or "{}"), "arguments")
    if not isinstance(parsed, dict):
        raise ValueError("expected an object")
    return parsed
