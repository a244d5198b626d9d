"""Runs the executors of shell, patch and custom tools as steps."""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import functools
import inspect
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from agents import ApplyPatchTool, CustomTool, LocalShellTool, RunContextWrapper, ShellTool, Tool

from .._agents.covers import running_on
from .._agents.failures import REFUSALS, Declined, refusal, restored, stored_failure
from .._agents.results import pack_result, split_details, unpack_result, with_details
from .._agents.runs import ToolCall, call_tool, options_by_name
from .._codec import encode
from .._functions.context import execution_for
from .._worker.state import Returned
from ..errors import CodecError, StandfastError, StepFailed, UsageError
from ..types import Json
from ._runs import current_run, resolved, task_state


def durable_local_tool(tool: Tool) -> Tool:
    """Always returns the same copy, because the SDK checks that when it resumes a run."""
    is_local_shell = isinstance(tool, (ShellTool, LocalShellTool)) and tool.executor is not None
    if not (is_local_shell or isinstance(tool, (ApplyPatchTool, CustomTool))):
        return tool
    if isinstance(getattr(tool, "_standfast", None), _LocalTool):
        return tool
    copies = task_state().tools
    if id(tool) not in copies or copies[id(tool)].fields != vars(tool):
        copies[id(tool)] = _LocalTool(tool)
    own: Tool = copies[id(tool)].copy
    return own


@dataclasses.dataclass
class _Request:
    function: Callable[..., Any]
    wrapper: RunContextWrapper[Any]
    call_id: str
    #: The value that the tool's approval policy judges.
    subject: Any
    args: Json
    #: Returns the function's arguments for `args`, or for the approver's version of them, and
    #: for a copy of `wrapper`.
    arguments: Callable[[Json, Any], tuple[Any, ...]]


class _LocalTool:
    def __init__(self, tool: Any) -> None:
        self._tool, self.fields, self.copy = tool, dict(vars(tool)), copy.copy(tool)
        self.copy._standfast, self.copy.needs_approval = self, self._interrupts
        if isinstance(tool, CustomTool):
            self.copy.on_invoke_tool = self._custom
        elif isinstance(tool, ApplyPatchTool):
            methods = ("create_file", "update_file", "delete_file")
            self.copy.editor = SimpleNamespace(**dict.fromkeys(methods, self._patch))
        else:
            self.copy.executor = self._shell

    async def _custom(self, context: Any, input: str) -> Any:
        call = self._tool.on_invoke_tool, context, context.tool_call_id, input
        return await self._run(
            _Request(*call, {"input": input}, lambda it, own: (own, it["input"]))
        )

    async def _patch(self, operation: Any) -> Any:
        def arguments(args: Json, wrapper: Any) -> tuple[Any]:
            if args["type"] != operation.type:
                raise ValueError("`type` cannot be changed")
            return (_replaced(operation, **args | {"ctx_wrapper": wrapper}),)

        args = {name: getattr(operation, name) for name in ("type", "path", "diff", "move_to")}
        call = getattr(self._tool.editor, operation.type), operation.ctx_wrapper, operation.call_id
        return await self._run(_Request(*call, operation, args, arguments))

    async def _shell(self, request: Any) -> Any:
        def arguments(args: Json, wrapper: Any) -> tuple[Any]:
            action = _replaced(data.action, **args)
            return (_replaced(request, ctx_wrapper=wrapper, data=_replaced(data, action=action)),)

        data = request.data
        call = self._tool.executor, request.ctx_wrapper, data.call_id, data.action
        return await self._run(_Request(*call, encode(vars(data.action), "action"), arguments))

    def _application_decides(self) -> bool:
        run = current_run()
        return bool(not run or run.interrupts or getattr(self._tool, "on_approval", None))

    async def _interrupts(self, *call: Any) -> bool:
        return self._application_decides() and await self._needs_approval(*call)

    async def _needs_approval(self, *call: Any) -> bool:
        policy = getattr(self._tool, "needs_approval", False)
        return bool(await resolved(policy(*call)) if callable(policy) else policy)

    async def _run(self, request: _Request) -> Any:
        try:
            output, details = split_details(await self._step(request))
            result = unpack_result(output)
        except REFUSALS as error:
            result, details = refusal(error), {"failed": True}
        except Exception as error:
            if isinstance(self._tool, LocalShellTool):
                original = (restored(error) if isinstance(error, StepFailed) else None) or error
                raise original from original.__cause__
            # The SDK would pass the exception to the model, and continue.
            execution = execution_for(self._tool.name)
            execution.finish(Returned(error=error))
            await execution.halt()
        if details and not isinstance(self._tool, LocalShellTool):
            raise RuntimeError(result)
        return result

    async def _step(self, request: _Request) -> Any:
        name, function, id = self._tool.name, request.function, request.call_id
        if not (run := current_run()):
            raise UsageError(f"tool {name} was prepared in the task, so its agent must run there")
        options = options_by_name(run.tool_steps, name)
        call = ToolCall(run.tool_id(name, id), name, request.args, options)
        call.context, call.code = request.wrapper.context, function
        call.received = {"context": call.context}
        call.is_blocking = not any(
            map(inspect.iscoroutinefunction, (function, type(function).__call__))
        )
        if not self._application_decides():
            call.is_flagged = await self._needs_approval(request.wrapper, request.subject, id)
        run.order.note(id, call.is_flagged)
        return await call_tool(call, request.args, functools.partial(self._body, call, request))

    async def _body(self, call: ToolCall, request: _Request, args: Json) -> Any:
        wrapper = copy.copy(request.wrapper) if call.copy else request.wrapper
        try:
            work = functools.partial(request.function, *request.arguments(args, wrapper))
        except (LookupError, TypeError, ValueError) as error:
            raise Declined(f"the approved arguments do not fit the tool: {error!r}") from None
        try:
            with running_on(call.copy, wrapper, "context"):
                result = await resolved(
                    await asyncio.to_thread(work) if call.is_blocking else work()
                )
        except Exception as error:
            if isinstance(error, StandfastError) or call.has_effect or "retry" in call.options:
                raise
            if isinstance(self._tool, LocalShellTool):
                raise stored_failure(error, permanent=True) from error
            return with_details(str(error) or type(error).__name__, {"failed": True})
        try:
            return pack_result(result)
        except CodecError:
            if isinstance(self._tool, CustomTool):
                return str(result)
            raise


def _replaced(record: Any, /, **fields: Any) -> Any:
    own = copy.copy(record)
    for name, value in fields.items():
        if isinstance(getattr(record, name, None), list) and not isinstance(value, list):
            raise TypeError(f"`{name}` must be a list")
        if not hasattr(record, name):
            raise KeyError(name)
        setattr(own, name, value)
    return own
