"""Makes steps of the tools that Pydantic AI would leave in the task's own code.

It only records the toolsets of its own classes that have an `id` and were passed to `Agent`. The
calls of all others are relayed through one such toolset.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any

from pydantic_ai import AbstractToolset, FunctionToolset, RunContext, ToolsetTool, WrapperToolset

from .._agents.covers import Copy, running_on
from .._agents.runs import ToolCall
from .._functions.context import CalledInStep, execution_for
from .._worker.state import setting
from ..errors import UsageError
from ._deferrals import checking_deferral

RELAY_ID = "standfast.relay"


@dataclass
class _Route:
    relay: AbstractToolset[Any]
    run_id: str | None
    #: Whether the tool has called other tools of its run, which must be steps of their own.
    has_nested_calls: bool = False


_route: ContextVar[_Route | None] = ContextVar("standfast.relay", default=None)
approved_context: ContextVar[Copy | None] = ContextVar("standfast.approved", default=None)
"""The copy on which the current tool has to run, if that is in the task's code."""


class NeedsTask(UsageError):
    """A custom toolset makes durable calls of its own, so it has to run in the task's code."""

    def __init__(self, name: str, arguments: dict[str, Any], copy: Copy | None = None) -> None:
        super().__init__(f"tool {name} makes durable calls, so put its options on their steps")
        self.arguments = arguments
        #: The approved context, on which it has to run.
        self.copy = copy


@dataclass(kw_only=True)
class RelayedTool(ToolsetTool[Any]):
    source: AbstractToolset[Any]
    original: ToolsetTool[Any]
    route: _Route


class Relay(FunctionToolset[Any]):
    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        assert isinstance(tool, RelayedTool)
        try:
            with checking_deferral(name):
                return await tool.source.call_tool(name, tool_args, ctx, tool.original)
        except CalledInStep as error:
            if isinstance(tool.toolset, FunctionToolset):
                raise
            raise NeedsTask(name, tool_args) from error
        finally:
            if tool.route.has_nested_calls:
                raise NeedsTask(name, tool_args)


class RelayingToolset(WrapperToolset[Any]):
    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        route, copy = _route.get(), approved_context.get()
        if route:
            relayed = RelayedTool(
                toolset=tool.toolset,
                tool_def=tool.tool_def,
                max_retries=tool.max_retries,
                args_validator=tool.args_validator,
                source=self.wrapped,
                original=tool,
                route=route,
            )
            try:
                return await route.relay.call_tool(name, tool_args, ctx, relayed)
            except NeedsTask as needed:
                tool_args, copy = needed.arguments, needed.copy
        with running_on(copy, ctx, "deps", "metadata"):
            return await self.wrapped.call_tool(name, tool_args, ctx, tool)


def refuse_nested_call(ctx: RunContext[Any], name: str) -> None:
    """Moves a relayed tool to the task's code if it calls another tool of its run."""
    if (route := _route.get()) and route.run_id == ctx.run_id:
        route.has_nested_calls = True
        raise NeedsTask(name, {})


def relaying(relay: AbstractToolset[Any] | None, ctx: RunContext[Any]) -> setting[Any]:
    return setting(_route, _Route(relay, ctx.run_id) if relay else None)


def relayed_call(call: ToolCall) -> ToolCall | None:
    """Returns `None` if an earlier release recorded the call's arguments instead of its result.

    The two kinds of record have different fingerprints.
    """
    record = execution_for(call.name).replay.records.get(call.id)
    if record and record.fingerprint == call.fingerprint:
        return None
    return replace(call, sent={RELAY_ID: call.sent})
