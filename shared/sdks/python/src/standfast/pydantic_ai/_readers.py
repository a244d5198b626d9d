"""Finds the application's code that a tool's step runs, below any toolsets that wrap it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from pydantic_ai import (
    CombinedToolset,
    FunctionToolset,
    PrefixedToolset,
    RenamedToolset,
    RunContext,
    WrapperToolset,
)
from pydantic_ai.toolsets import DynamicToolset

from .._agents.runs import ToolCall
from ._guards import METADATA_KEY, ToolSteps
from ._runs import run_of
from ._toolsets import Fixed, is_mcp, leaves_of


def with_code(call: ToolCall, ctx: RunContext[Any], tool: Any, name: str) -> ToolCall:
    """Without `tool`, as for a dynamic toolset, only the innermost toolset counts."""
    if tool is None:
        route = [_leaf(ctx, call.name)]
    else:
        source = getattr(tool, "source", tool.toolset)  # A relay runs the wrappers too.
        route = list(_route(source, getattr(tool, "original", tool), name))
    leaf, own_name = route[-1]
    wrappers = [it.call_tool for it, _ in route if not _is_built_in(it)]
    code, is_blocking, takes_ctx = None, False, True
    if isinstance(leaf, FunctionToolset) and (declared := leaf.tools.get(own_name)):
        code, is_blocking = declared.function, not declared.function_schema.is_async
        takes_ctx = declared.takes_ctx
    elif is_mcp(leaf):
        code, takes_ctx = leaf.process_tool_call, bool(leaf.process_tool_call)
    elif isinstance(leaf, DynamicToolset):
        wrappers.append(leaf.toolset_func)
    received = {"deps": ctx.deps, "metadata": ctx.metadata} if takes_ctx or wrappers else {}
    offered = tool or (ctx.tool_manager and (ctx.tool_manager.tools or {}).get(call.name))
    schema = offered.tool_def.parameters_json_schema if offered else None
    own = replace(call, code=code, wrappers=wrappers, is_blocking=is_blocking)
    return replace(own, received=received, schema=schema)


def _is_built_in(toolset: Any) -> bool:
    return bool(toolset.call_tool.__module__.startswith(("pydantic_ai.", "standfast.")))


def note_sensitive_fields(ctx: RunContext[Any], tool_steps: ToolSteps) -> None:
    """Includes the tools that this request omits, because the history may have their calls."""
    run, manager = run_of(ctx), ctx.tool_manager
    for options in tool_steps.values():
        run.note_tool(options)
    for leaf in leaves_of(ctx.agent) if ctx.agent else ():
        for own in leaf.tools.values() if isinstance(leaf, FunctionToolset) else ():
            run.note_tool((own.metadata or {}).get(METADATA_KEY), own.function)
    for name, tool in (manager.tools or {}).items() if manager else ():
        for given in (tool.tool_def.metadata or {}).get(METADATA_KEY), tool_steps.get(name):
            run.note_tool(given, _function(ctx, name))


def _function(ctx: RunContext[Any], name: str) -> Any:
    leaf, name = _leaf(ctx, name)
    declared = leaf.tools.get(name) if isinstance(leaf, FunctionToolset) else None
    return declared and declared.function


def _leaf(ctx: RunContext[Any], name: str) -> tuple[Any, str]:
    manager = ctx.tool_manager
    assert manager and manager.tools
    return list(_route(manager.toolset, manager.tools.get(name), name))[-1]


def _route(toolset: Any, tool: Any, name: str) -> Iterator[tuple[Any, str]]:
    """Yields each toolset that a call passes through, and the tool's name there."""
    yield toolset, name
    if isinstance(toolset, PrefixedToolset):
        name = name.removeprefix(f"{toolset.prefix}_")
    elif isinstance(toolset, RenamedToolset):
        name = toolset.name_map.get(name, name)
    if isinstance(toolset, WrapperToolset):
        yield from _route(toolset.wrapped, tool, name)
    elif isinstance(toolset, CombinedToolset) and hasattr(tool, "source_tool"):
        yield from _route(tool.source_toolset, tool.source_tool, name)
    elif isinstance(toolset, DynamicToolset) and isinstance(toolset.toolset_func, Fixed):
        yield from _route(toolset.toolset_func.toolset, tool, name)
