"""The functions of the SDK that it does not export, and for which it has no public hook.

A tool turns its exceptions into messages before any hook sees them, but a step with an effect must
know that it failed. `RunConfig.tool_error_formatter` misses MCP tools, sub-agents and tools with
their own handler. A tool's origin is public only on the run's items, not on the tool.
"""

from __future__ import annotations

import copy
from typing import Any

import agents
from agents import FunctionTool, RunContextWrapper, ToolOriginType

try:
    from agents.tool import (
        get_function_tool_origin,
        maybe_invoke_function_tool_failure_error_function,
        set_function_tool_failure_error_function,
    )
except ImportError as error:
    raise ImportError(
        f"this release of Standfast does not support openai-agents {agents.__version__}; "
        "upgrade Standfast, or install an earlier openai-agents"
    ) from error


def runs_agent(tool: FunctionTool) -> bool:
    return _origin(tool) is ToolOriginType.AGENT_AS_TOOL


def is_mcp(tool: FunctionTool) -> bool:
    return _origin(tool) is ToolOriginType.MCP


def _origin(tool: FunctionTool) -> ToolOriginType | None:
    origin = get_function_tool_origin(tool)
    return origin.type if origin else None


def raising(tool: FunctionTool) -> FunctionTool:
    """Returns a copy without a `failure_error_function`."""
    return set_function_tool_failure_error_function(copy.copy(tool), None)


async def failure_message(
    tool: FunctionTool, context: RunContextWrapper[Any], error: Exception
) -> str:
    """Applies the tool's `failure_error_function`, and raises if it has none."""
    message = await maybe_invoke_function_tool_failure_error_function(
        function_tool=tool, context=context, error=error
    )
    if message is None:
        raise error
    return message
