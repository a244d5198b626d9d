"""Runs a tool call as a step whose input is its arguments and whose output is its result."""

from __future__ import annotations

import asyncio
import copy
import functools
import inspect
import json
import re
from collections.abc import Callable
from typing import Any

import agents
import jsonschema
from agents import FunctionTool, ModelBehaviorError, Tool, ToolErrorFormatterArgs, ToolTimeoutError
from agents.tool_context import ToolContext
from typing_extensions import Unpack

from .._agents.covers import running_on
from .._agents.failures import (
    REFUSALS,
    Declined,
    classified,
    refusal,
    renamed,
    restored,
    stored_failure,
)
from .._agents.openai_hook import is_implicit
from .._agents.results import pack_result, split_details, unpack_result, with_details
from .._agents.runs import (
    ToolCall,
    admit,
    admitted,
    approved_copy,
    approved_values,
    call_definition,
    call_tool,
    check_nested,
    check_outside_task,
    check_step_options,
    inside,
    kept_in_task,
    options_by_name,
)
from .._codec import encode
from .._floor import overridden
from .._functions.context import CalledInStep, execution_for
from .._functions.steps import guards, needs_approval, step_fields
from .._own_data.log import discard_changes
from .._own_data.variables import held_attribute
from .._sensitive import tool_options
from .._worker.state import current
from ..definitions import Step, Task
from ..errors import CodecError, Permanent, StandfastError, StepFailed, UsageError
from ..types import Json, StepOptions
from ._internals import failure_message, is_mcp, raising, runs_agent
from ._local_tools import durable_local_tool
from ._runs import AgentRun, active, current_run, resolved

_OPTIONS = "_standfast_options"
_DEFINITION = "_standfast_definition"
_INVALID_ARGUMENTS = "InvalidArguments"
_IN_TASK = "standfast.in_task"
"""Marks a call that runs in the task's code. Its output is then its approved arguments."""


def step_options(**options: Unpack[StepOptions]) -> Callable[[FunctionTool], FunctionTool]:
    """Sets a tool's step options, such as `effect` and `undo`. Put it above `@function_tool`."""

    def decorate(tool: FunctionTool) -> FunctionTool:
        if not isinstance(tool, FunctionTool):
            raise TypeError("`step_options` takes a FunctionTool; put it above @function_tool")
        check_step_options(f"tool {tool.name}", options)
        is_implicit.clear()
        copied = copy.copy(tool)
        function = getattr(tool, "__wrapped__", None)
        vars(copied)[_OPTIONS] = tool_options(tool.name, options, function)
        return copied

    return decorate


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


def note_sensitive_fields(run: AgentRun, first: agents.Agent[Any]) -> None:
    """Includes disabled tools and those of handoffs, because the history may have their calls."""
    found = [first]
    for agent in found:
        targets = (it for it in agent.handoffs if isinstance(it, agents.Agent))
        found += [it for it in targets if all(it is not known for known in found)]
        for tool in agent.tools:
            if isinstance(tool, FunctionTool):
                _note_tool(run, tool)


def _note_tool(run: AgentRun, tool: FunctionTool) -> None:
    run.note_tool(vars(tool).get(_OPTIONS), vars(tool).get(_DEFINITION))
    run.note_tool(run.tool_steps.get(tool.qualified_name), getattr(tool, "__wrapped__", None))


def durable_tool(tool: Tool) -> Tool:
    if not (run := current_run()):
        return _within_step(tool) if isinstance(tool, FunctionTool) else tool
    if isinstance(tool, agents.ComputerTool):
        raise UsageError("a replay would repeat a ComputerTool; run its agent in an @app.step")
    if not isinstance(tool, FunctionTool):
        return durable_local_tool(tool)
    _note_tool(run, tool)

    async def invoke(context: ToolContext[Any], arguments: str) -> Any:
        latest = current_run() or run  # A resumed run may have kept this copy.
        latest.check_substitutes()
        result = await _Invocation(latest, tool, context, arguments).result()
        if latest.transcript and not tool.tool_output_guardrails:
            latest.transcript.add_result(context.tool_call_id, result)
        return result

    # The timeout applies to the step instead, and by default so does the approval.
    own = copy.copy(tool)
    own.on_invoke_tool, own.timeout_seconds = invoke, None
    if not run.interrupts:
        own.needs_approval = False
    elif callable(tool.needs_approval):
        own.needs_approval = functools.partial(_needs_approval, tool)
    return own


async def _needs_approval(tool: FunctionTool, context: Any, args: Json, call_id: str) -> bool:
    if not callable(policy := tool.needs_approval):
        return bool(policy)
    # The policy would judge other values than the tool gets after defaults and conversions.
    schema = tool.params_json_schema
    if schema.get("properties", {}).keys() - args.keys():
        return True
    if not jsonschema.Draft202012Validator(schema).is_valid(args):
        return True
    return bool(await resolved(policy(context, copy.deepcopy(args), call_id)))


def refused_outside_task(tool: Tool) -> Tool:
    if isinstance(tool, FunctionTool) and guards(step_fields(vars(tool).get(_OPTIONS, {}))):
        return _within_step(tool)
    return tool


def _within_step(tool: FunctionTool) -> FunctionTool:
    """Refuses guards that need a step of their own, and keeps Standfast's errors from the model."""

    async def invoke(context: ToolContext[Any], arguments: str) -> Any:
        call = ToolCall("", tool.name, {}, vars(tool).get(_OPTIONS, {}))
        check_outside_task(f"tool {tool.name}", call.options)
        if problem := check_nested(f"tool {tool.name}", call.options):
            raise UsageError(problem)
        is_covered = getattr(current.get(), "claim", {}).get("effect")
        if needs_approval(call.fields()) or (call.has_effect and not is_covered):
            raise UsageError(
                f"the approval or effect of tool {tool.name} cannot apply, because its agent runs "
                "inside a step; run the agent in the task, or with `agent.as_tool(…)`"
            )
        try:
            return await raising(tool).on_invoke_tool(context, arguments)
        except StandfastError:
            raise
        except Exception as error:
            return await _for_model(tool, context, error)

    if callable(tool.needs_approval) and _OPTIONS not in vars(tool):
        return tool  # The SDK validates the arguments for the policy only with its own invoker.
    own = copy.copy(tool)
    own.on_invoke_tool = invoke
    return own


async def _for_model(tool: FunctionTool, context: ToolContext[Any], error: Exception) -> str:
    # A tool that was built by hand has no error handling.
    is_handled = raising(tool).on_invoke_tool != tool.on_invoke_tool
    if not is_handled or inspect.ismethod(tool.on_invoke_tool):
        raise error
    return await failure_message(tool, context, error)


class _Invocation:
    def __init__(
        self, run: AgentRun, tool: FunctionTool, context: ToolContext[Any], arguments: str
    ) -> None:
        self._run, self._tool, self._context, self._arguments = run, tool, context, arguments
        self._noted, self._execution = dict(vars(context)), execution_for(tool.name)
        self._timeout: ToolTimeoutError | None = None
        named = options_by_name(run.tool_steps, tool.qualified_name)
        options = overridden(vars(tool).get(_OPTIONS, {}), named)
        id = run.tool_id(tool.name, context.tool_call_id)
        self._call = ToolCall(id, tool.qualified_name, {}, options, context=context.context)
        function = getattr(tool, "__wrapped__", None)
        self._call.code = function or tool.on_invoke_tool
        self._call.is_blocking = bool(function) and not inspect.iscoroutinefunction(function)

    async def result(self) -> Any:
        call, definition = self._call, vars(self._tool).get(_DEFINITION)
        try:
            call.sent = _parse(self._arguments)
            if definition:
                definition._handler.keywords(call.sent)
        except (ValueError, Permanent) as error:
            return await self._invalid(error)
        if not self._run.interrupts:
            id = self._context.tool_call_id
            call.is_flagged = await _needs_approval(self._tool, self._context, call.sent, id)
            self._run.order.note(id, call.is_flagged)
        try:
            if definition:
                return await call_definition(call, definition, call.sent)
            if runs_agent(self._tool):
                return await self._sub_agent(await admit(call, call.sent))
            self._declare_context()
            if kept := kept_in_task(call):
                async with admitted(kept, call.sent) as (approved, own):
                    with running_on(own, self._context, "context"):
                        return await self._in_task(approved)
            output, details = split_details(await call_tool(call, call.sent, self._body))
            if details.get(_IN_TASK):
                with running_on(approved_copy(call, details), self._context, "context"):
                    return await self._in_task(output)
        except REFUSALS as error:
            if error.step != call.id:
                raise
            return await self._refusal(refusal(error))
        except StepFailed as failure:
            if failure.step == call.id and failure.type == _INVALID_ARGUMENTS:
                return await self._for_model(ModelBehaviorError(failure.message))
            original = restored(failure) or failure
            raise original from original.__cause__
        vars(self._context).update(details)
        return unpack_result(output)

    async def _invalid(self, error: Exception) -> Any:
        if isinstance(error, json.JSONDecodeError) and hasattr(self._tool, "__wrapped__"):
            # The SDK reports this in its own words, without calling the function.
            return await self._tool.on_invoke_tool(self._context, self._arguments)
        invalid = ModelBehaviorError(f"Invalid JSON input for tool {self._tool.name}: {error}")
        return await failure_message(self._tool, self._context, invalid)

    async def _refusal(self, message: str) -> str:
        context = self._context
        if not (context.run_config and (formatter := context.run_config.tool_error_formatter)):
            return message
        call = self._call.name, context.tool_call_id
        own = formatter(
            ToolErrorFormatterArgs("approval_rejected", "function", *call, message, context)
        )
        own = await own if inspect.isawaitable(own) else own
        return own if isinstance(own, str) else message

    def _declare_context(self) -> None:
        call, tool = self._call, self._tool
        call.schema, receives = tool.params_json_schema, True
        if is_mcp(tool):
            resolver = held_attribute(call.code, "tool_meta_resolver")
            call.wrappers, receives = [resolver], bool(resolver)
        elif call.code is not tool.on_invoke_tool:
            first = list(inspect.signature(call.code).parameters)[:1]
            receives = any(name not in call.schema.get("properties", {}) for name in first)
        call.received = {"context": call.context} if receives else {}

    async def _invoke(self, args: Json) -> Any:
        """Raises the exceptions that the SDK would turn into messages."""
        text = self._arguments if args == self._call.sent else json.dumps(args)
        self._context.tool_arguments = text
        work = raising(self._tool).on_invoke_tool(self._context, text)
        if (seconds := self._tool.timeout_seconds) is None:
            return await work
        task = asyncio.ensure_future(work)
        try:
            return await asyncio.wait_for(task, seconds)
        except asyncio.TimeoutError as error:
            if not task.cancelled():
                raise
            self._timeout = ToolTimeoutError(self._tool.name, seconds)
            raise self._timeout from error

    async def _body(self, args: Json) -> Any:
        try:
            with running_on(self._call.copy, self._context, "context"):
                result = await self._invoke(args)
        except CalledInStep:
            if not (self._run.is_implicit and self._call.can_run_in_task):
                raise
            discard_changes(self._execution, self._call.id)
            return with_details(args, {_IN_TASK: True, **approved_values(self._call)})
        except StandfastError:
            raise
        except Exception as error:
            result = await self._handle(error)
        try:
            stored = pack_result(result)
        except CodecError:
            stored = str(result)  # The SDK sends such a value to the model in the same way.
        return with_details(stored, self._details())

    async def _handle(self, error: Exception) -> str:
        """Returns a message for the model, or raises the error with which the step fails."""
        if _is_about_arguments(error, self._tool):
            raise renamed(Declined, _INVALID_ARGUMENTS)(str(error)) from error
        is_result = error is self._timeout and self._tool.timeout_behavior == "error_as_result"
        if self._call.has_effect or ("retry" in self._call.options and not is_result):
            raise error
        with classified(lambda unhandled: stored_failure(unhandled, permanent=True)):
            return await self._for_model(error)

    def _details(self) -> Json:
        """Returns what the SDK has noted in the tool's context, such as an MCP server's data.

        A flag exempts an error message from the tool's output schema.
        """
        kinds = (dict, bool) if self._tool.output_json_schema else dict
        noted = vars(self._context).items()
        new = {k: v for k, v in noted if isinstance(v, kinds) and v is not self._noted.get(k)}
        details: Json = encode(new, "context", lossy=True)
        return details

    async def _in_task(self, args: Json) -> Any:
        with inside(self._call):
            try:
                return await self._invoke(args)
            except UsageError:
                raise
            except Exception as error:
                return await self._for_model(error)

    async def _sub_agent(self, args: Json) -> Any:
        with inside(self._call):
            steps = self._run.model_step, self._run.tool_steps
            run = AgentRun(self._call.name, args, *steps, interrupts=self._run.interrupts)
            run.is_implicit = self._run.is_implicit
            run.is_sub_agent, token = True, active.set(run)
            try:
                return await self._invoke(args)
            except StandfastError:
                raise
            except Exception as error:
                return await self._for_model(error)
            finally:
                active.reset(token)
                run.end()
                resumes = self._call.is_flagged + run.order.resumes
                self._run.order.note(self._context.tool_call_id, resumes)

    async def _for_model(self, error: Exception) -> str:
        if error is not self._timeout:
            return await _for_model(self._tool, self._context, error)
        if self._tool.timeout_behavior == "raise_exception":
            raise error
        explain = self._tool.timeout_error_function
        message = explain(self._context, error) if explain else str(error)
        return await message if inspect.isawaitable(message) else message


def _is_about_arguments(error: Exception, tool: FunctionTool) -> bool:
    """Whether the SDK refused the arguments before it called the tool. It has no class for that."""
    name = ".*" if is_mcp(tool) else re.escape(tool.name)  # An agent inside a tool has others.
    prefix = rf"Invalid JSON input for tool {name}(:|$)"
    return isinstance(error, ModelBehaviorError) and bool(re.match(prefix, str(error)))


def _parse(arguments: str) -> Json:
    parsed = encode(json.loads(arguments or "{}"), "arguments")
    if not isinstance(parsed, dict):
        raise ValueError("expected an object")
    return parsed
