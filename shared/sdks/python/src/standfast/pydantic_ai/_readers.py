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
    ToolCallPart,
    WrapperToolset,
)
from pydantic_ai.toolsets import DynamicToolset

from .._agents.bindings import whole_context, with_context
from .._agents.objects import is_application
from .._agents.runs import ToolCall
from ._guards import METADATA_KEY, ToolSteps
from ._runs import run_of
from ._toolsets import Fixed, is_mcp, leaves_of

_CTX_POSITION = 2
"""In `call_tool(name, tool_args, ctx, tool)`."""


def with_code(call: ToolCall, ctx: RunContext[Any], tool: Any, name: str) -> ToolCall:
    """Without `tool`, as for a dynamic toolset, only the innermost toolset counts."""
    if tool is None:
        route = [_leaf(ctx, call.name)]
    else:
        source = getattr(tool, "source", tool.toolset)  # A relay runs the wrappers too.
        route = list(_route(source, getattr(tool, "original", tool), name))
    data, (leaf, name) = {"deps": ctx.deps, "metadata": ctx.metadata}, route[-1]
    methods = [it.call_tool for it, _ in route if is_application(it.call_tool.__module__)]
    readers = [with_context(it, _CTX_POSITION, **data) for it in methods]
    code, is_blocking = None, False
    if isinstance(leaf, FunctionToolset) and (declared := leaf.tools.get(name)):
        code, is_blocking = declared.function, not declared.function_schema.is_async
        readers.append(with_context(code, **data) if declared.takes_ctx else code)
    elif is_mcp(leaf):
        if code := leaf.process_tool_call:
            readers.append(with_context(code, **data))
    elif leaf.call_tool not in methods:
        readers.append(with_context(whole_context, **data))
        if isinstance(leaf, DynamicToolset):
            readers.append(with_context(leaf.toolset_func, **data))
    return replace(call, code=code, readers=readers, is_blocking=is_blocking)


def function_of(ctx: RunContext[Any], call: ToolCallPart) -> Any:
    return _function(ctx, call.tool_name)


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
