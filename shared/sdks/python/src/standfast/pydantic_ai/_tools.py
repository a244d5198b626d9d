"""Runs a tool call as a step whose input is its arguments and whose output is its result."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from pydantic import ValidationError
from pydantic_ai import FunctionToolset, RunContext, Tool, ToolsetTool, WrapperToolset
from pydantic_ai.durable_exec import ResultCodec
from pydantic_core import to_jsonable_python

from .._agents.covers import running_on
from .._agents.failures import Declined, renamed
from .._agents.runs import ToolCall, approved_copy, approved_values, call_definition, call_tool
from .._codec import encode
from .._functions.context import CalledInStep, execution_for
from .._own_data.log import discard_changes
from .._own_data.objects import is_application
from .._own_data.ownership import workers_objects
from .._worker.state import setting
from ..definitions import Step, Task
from ..types import Json
from ._deferrals import with_deferral_check
from ._outcomes import OUTCOME_FIELD, load, noting_invalid_inputs, returning, store
from ._readers import with_code
from ._relay import NeedsTask, RelayedTool
from ._runs import AgentRun

_IN_TASK = "in_task"
"""The outcome of a call that runs in the task's code. It has the approved arguments."""

_DECLINED = {
    "model_retry": "ModelRetry",
    "tool_failed": "ToolFailed",
    "approval_required": "ApprovalRequired",
}

_planned: ContextVar[Iterator[ToolCall] | None] = ContextVar("standfast.tool_call", default=None)
kept_call: ContextVar[bool] = ContextVar("standfast.kept_call", default=False)
"""Whether the current tool runs in the task's code. See `kept_in_task`."""


@contextlib.contextmanager
def executing(call: ToolCall | None, *, is_kept: bool) -> Iterator[None]:
    """Passes the name, options and approval of a call through the agent's toolsets."""

    def calls(first: ToolCall) -> Iterator[ToolCall]:
        yield first
        while True:  # A wrapper toolset may call its tool again.
            yield replace(first, id="")

    with setting(_planned, calls(call) if call else None), setting(kept_call, is_kept):
        yield


def shown_args(args: dict[str, Any]) -> Json:
    shown: Json = encode(to_jsonable_python(args, bytes_mode="base64", fallback=repr), "arguments")
    return shown


def approved_args(
    args: dict[str, Any], approved: Json, ctx: RunContext[Any], tool: ToolsetTool[Any] | None
) -> dict[str, Any]:
    """Applies an approver's changes. Unchanged values are kept, because JSON hides secrets."""
    shown = shown_args(args)
    if approved == shown:
        return args
    try:
        validator, context = tool and tool.args_validator, ctx.validation_context
        valid = validator.validate_python(approved, context=context) if validator else approved
    except ValidationError as error:
        raise Declined(f"the approved arguments do not fit the tool: {error}") from None
    kept = {name for name in args.keys() & approved.keys() if approved[name] == shown[name]}
    return {name: args[name] if name in kept else value for name, value in valid.items()}


async def run_tool(
    run: AgentRun,
    params: Any,
    invoke: Callable[[Any], Awaitable[Any]],
    in_task: Callable[[Any], Awaitable[Any]],
    codec: ResultCodec[Any],
    *,
    is_remote: bool,
) -> Any:
    """Returns Pydantic AI's record of the outcome, as `invoke` does."""
    args, tool, ctx = shown_args(params.tool_args), getattr(params, "tool", None), params.ctx
    planned = _planned.get()
    call = next(planned) if planned else ToolCall("", params.name, args, {})
    call.id = call.id or run.tool_id(call.name, "")
    if definition := _definition(tool, params.name):
        return returning(await call_definition(call, definition, params.tool_args), codec)

    execution, step = execution_for(call.name), _as_step(call, ctx, tool, params.name)

    async def body(approved: Json) -> Any:
        given = approved_args(params.tool_args, approved, ctx, tool)
        notes: Json = {}
        noting: Json = {}
        if hasattr(tool, "call_func"):
            noting["tool"] = with_deferral_check(noting_invalid_inputs(tool, notes))
        try:
            with run.changes.watch(ctx, notes) as own:
                with running_on(step.copy, own, "deps", "metadata"):
                    outcome = await invoke(replace(params, tool_args=given, ctx=own, **noting))
        except (NeedsTask, CalledInStep) as error:
            if not (call.can_run_in_task and (call.may_move or isinstance(error, NeedsTask))):
                raise
            discard_changes(execution, call.id)
            return {OUTCOME_FIELD: {_IN_TASK: approved, **approved_values(step)}}
        if call.has_effect:
            _check_effect(vars(outcome), is_remote)
        return store(outcome, codec, notes)

    output = await call_tool(step, args, body)
    if isinstance(output, dict) and list(output) == [OUTCOME_FIELD]:
        if (approved := output[OUTCOME_FIELD].get(_IN_TASK)) is not None:
            given = approved_args(params.tool_args, approved, ctx, tool)
            copy = approved_copy(step, output[OUTCOME_FIELD])
            if isinstance(tool, RelayedTool):  # `RelayingToolset` calls it.
                raise NeedsTask(call.name, given, copy)
            with running_on(copy, ctx, "deps", "metadata"):
                return await in_task(replace(params, tool_args=given))
    return load(output, codec, ctx)


def _as_step(
    call: ToolCall, ctx: RunContext[Any], tool: ToolsetTool[Any] | None, name: str
) -> ToolCall:
    # The server holds a step with an uncertain effect in any case.
    options = {"raise_on_failure": True, **call.options}
    call = replace(call, options=options, context=_state(ctx, tool), metadata=ctx.metadata)
    return with_code(call, ctx, tool, name)


def _state(ctx: RunContext[Any], tool: ToolsetTool[Any] | None) -> Any:
    """Returns `deps`, with the attributes of a custom toolset unless other tasks share that."""
    toolset = tool.toolset if tool else None
    while isinstance(toolset, WrapperToolset) and not is_application(type(toolset).__module__):
        toolset = toolset.wrapped
    if not toolset or not is_application(type(toolset).__module__):
        return ctx.deps
    shared = workers_objects(execution_for("agent"))
    return (
        ctx.deps if id(toolset) in shared or id(ctx.deps) in shared else [ctx.deps, vars(toolset)]
    )


def _declared(tool: ToolsetTool[Any] | None, name: str) -> Tool[Any] | None:
    toolset = tool.toolset if tool else None
    return toolset.tools.get(name) if isinstance(toolset, FunctionToolset) else None


def _definition(tool: ToolsetTool[Any] | None, name: str) -> Step[..., Any] | Task[..., Any] | None:
    function = getattr(_declared(tool, name), "function", None)
    return function if isinstance(function, (Step, Task)) else None


def _check_effect(outcome: Json, is_remote: bool) -> None:
    """Keeps a failure from being recorded as the receipt of an effect."""
    kind, message = outcome["kind"], outcome.get("message", "")
    # Pydantic AI reports timeouts and the errors of MCP servers as requests to retry.
    if kind == "validation_error" or (message and (is_remote or message.startswith("Timed out"))):
        raise RuntimeError(message or f"the tool raised a ValidationError for {outcome['title']}")
    if kind in _DECLINED:
        raise renamed(Declined, _DECLINED[kind])(message or "the tool asks for an approval")
