"""Runs a tool call as a step whose input is its arguments and whose output is its result."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from pydantic import ValidationError
from pydantic_ai import FunctionToolset, RunContext, ToolsetTool
from pydantic_core import to_jsonable_python

from .._agents.failures import Declined, renamed
from .._agents.runs import Run, ToolCall, call_definition, call_tool
from .._codec import encode
from ..definitions import Step, Task
from ..types import Json

OUTCOME_FIELD = "$pydantic_ai"
"""The only field of an output that is not a plain result, such as a request to retry."""

_NO_FILES: Json = {"content_file_digests": []}

_DECLINED = {
    "model_retry": "ModelRetry",
    "tool_failed": "ToolFailed",
    "approval_required": "ApprovalRequired",
}

_planned: ContextVar[Iterator[ToolCall] | None] = ContextVar("standfast.tool_call", default=None)


@contextlib.contextmanager
def executing(call: ToolCall | None) -> Iterator[None]:
    """Passes the name, options and approval of a call through the agent's toolsets."""

    def calls(first: ToolCall) -> Iterator[ToolCall]:
        yield first
        while True:  # A wrapper toolset may call its tool again.
            yield replace(first, id="")

    token = _planned.set(calls(call) if call else None)
    try:
        yield
    finally:
        _planned.reset(token)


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
    run: Run, params: Any, invoke: Callable[[Any], Awaitable[Json]], *, is_remote: bool
) -> Json:
    """Returns the outcome in the encoding of Pydantic AI, as `invoke` does."""
    args, tool = shown_args(params.tool_args), getattr(params, "tool", None)
    planned = _planned.get()
    call = next(planned) if planned else ToolCall("", params.name, args, {})
    call.id = call.id or run.tool_id(call.name, "")

    async def body(approved: Json) -> Any:
        given = approved_args(params.tool_args, approved, params.ctx, tool)
        outcome = await invoke(replace(params, tool_args=given))
        if call.has_effect:
            _check_effect(outcome, is_remote)
        result = outcome.get("result")
        if _NO_FILES | outcome == _plain(result) and not _is_wrapped(result):
            return result
        return {OUTCOME_FIELD: outcome}

    if definition := _definition(tool, params.name):
        return _plain(await call_definition(call, definition, params.tool_args))
    output = await call_tool(call, args, body)
    wrapped: Json | None = output[OUTCOME_FIELD] if _is_wrapped(output) else None
    return wrapped or _plain(output)


def _plain(result: Any) -> Json:
    return {"kind": "tool_return", "result": result, **_NO_FILES}


def _is_wrapped(output: Any) -> bool:
    return isinstance(output, dict) and OUTCOME_FIELD in output


def _definition(tool: ToolsetTool[Any] | None, name: str) -> Step[..., Any] | Task[..., Any] | None:
    if tool and isinstance(tool.toolset, FunctionToolset) and name in tool.toolset.tools:
        if isinstance(function := tool.toolset.tools[name].function, (Step, Task)):
            return function
    return None


def _check_effect(outcome: Json, is_remote: bool) -> None:
    """Keeps a failure from being recorded as the receipt of an effect."""
    kind, message = outcome["kind"], outcome.get("message", "")
    # Pydantic AI reports timeouts and the errors of MCP servers as requests to retry.
    if kind == "validation_error" or (message and (is_remote or message.startswith("Timed out"))):
        raise RuntimeError(message or f"the tool raised a ValidationError for {outcome['title']}")
    if kind in _DECLINED:
        raise renamed(Declined, _DECLINED[kind])(message or "the tool asks for an approval")
